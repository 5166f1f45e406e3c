"""The case ``aged-etcd``: what a past costs etcd's clients, in the CPU time of all three servers.

Both sides are new clusters, and get the same requests from the same client.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import trio

from journal.rpc.pb import etcd_pb2 as pb
from scripts.bench import etcd, tls
from scripts.bench.aged.backlog import backlog_rows, delete_summaries
from scripts.bench.aged.member import COST_MAX, Member, cpu_ms
from scripts.bench.aged.operations import FIRST_IN_LINE
from scripts.bench.bench import Bench
from scripts.bench.etcd import Etcd
from scripts.bench.results import Result

KEYS_MAX = 50_000
"""Of the list, of the changes that the watches have missed, and of the lock's past holders."""
VALUE_BYTES = 1_000
PAGE_KEYS = 500
WATCHES = 200
REWRITES = 5
"""The changes of each key, for the watch that receives them all."""
LINE_KEYS = 5_000
"""Waiters that one DeleteRange removes."""
LINE_READS = 200


async def aged_etcd(bench: Bench) -> list[Result]:
    keys = min(KEYS_MAX, bench.deletions // 4)
    async with bench.another("aged-synod", bench.cluster.tls) as ours:
        with ExitStack() as stack:

            def members(endpoints: list[str], identity: Path | None, pids: Collection[int]) -> list[Member]:
                channels = [stack.enter_context(tls.channel(endpoint, identity)) for endpoint in endpoints]
                return [
                    Member(at, identity, channel, pids)
                    for at, channel in zip(endpoints, channels, strict=True)
                ]

            async def restart(keeps_summaries: bool) -> None:
                await trio.to_thread.run_sync(ours.cluster.stop)
                for node in () if keeps_summaries else ours.cluster.nodes:
                    await trio.to_thread.run_sync(delete_summaries, ours.cluster.node_folder(node))
                for step in (ours.cluster.start, ours.cluster.wait_ready):
                    await trio.to_thread.run_sync(step)
                for member in sides[0]:
                    member.pids = ours.cluster.running().values()

            sides = [members(ours.cluster.endpoints, ours.identity, ours.cluster.running().values())]
            followers = [sides[0][ours.cluster.endpoints.index(await ours.follower_endpoint())]]
            if bench.etcd is not None:
                peer = Etcd(bench.folder / "aged-etcd", has_tls=bench.identity is not None)
                stack.callback(peer.stop)
                await trio.to_thread.run_sync(peer.start)
                sides.append(members(peer.endpoints, peer.identity, peer.pids.values()))
                followers.append(sides[1][await trio.to_thread.run_sync(peer.leader) - 1])
            return [
                *await _measure(bench, followers, keys),
                *await backlog_rows(sides, bench.deletions // 10, restart),
            ]


async def _measure(bench: Bench, members: list[Member], keys: int) -> list[Result]:
    """``members``: ours, then etcd's if it is measured."""

    async def row(
        what: str,
        load: Callable[[Member], None],
        times: int = 1,
        prepare: Callable[[Member], Awaitable[None]] | None = None,
    ) -> Result:
        result = Result("aged-etcd", what, "ms CPU", COST_MAX, more_is_better=False, load="grpcio")
        for member, rounds in list(zip(members, (result.ours, result.peer), strict=False)) * bench.rounds:
            if prepare is not None:
                await prepare(member)
            rounds.append(await cpu_ms(member, partial(load, member), times))
        return result

    for member in members:
        await member.put_all([b"start"], b"")
        member.start = await trio.to_thread.run_sync(member.revision)
        await member.put_all((b"list/%06d" % number for number in range(keys)), bytes(VALUE_BYTES))
        await member.put_all(map(_watched, range(WATCHES)), b"new")
    resume = f"{WATCHES} watches of quiet keys resume after {keys:,} changes"
    results = [
        await row(f"{resume}, on one stream", partial(_resume, streams=1)),
        await row(f"{resume}, on a stream each", partial(_resume, streams=WATCHES)),
        await row(f"a list of {keys:,} keys of 1 kB, in pages of {PAGE_KEYS}", partial(_list, keys=keys)),
        await row(
            f"one watch receives {keys:,} changes of 1 kB that no other has read",
            partial(_receive, events=keys // REWRITES * REWRITES),
            prepare=partial(_rewrite, keys=keys // REWRITES),
        ),
    ]
    for member in members:
        await _use_lock(member, keys)
    return [
        *results,
        await row(f"the first key in a lock's line, after {keys:,} holders", _first, LINE_READS),
    ]


def _watched(number: int) -> bytes:
    return b"config/%d" % number


def _resume(member: Member, streams: int) -> None:
    """Resume all watches, and wait until each has had its one event."""
    with ExitStack() as stack:
        waiting: list[tuple[Iterator[bytes], set[bytes]]] = []
        for stream in range(streams):
            keys = set(map(_watched, range(stream, WATCHES, streams)))
            creates = [pb.WatchCreateRequest(key=key, start_revision=member.start) for key in sorted(keys)]
            waiting.append((member.watch(creates, stack), keys))
        for changed, keys in waiting:
            while keys:
                keys.discard(next(changed))


async def _rewrite(member: Member, keys: int) -> None:
    member.start = await trio.to_thread.run_sync(member.revision) + 1
    for _ in range(REWRITES):
        await member.put_all((b"list/%06d" % number for number in range(keys)), bytes(VALUE_BYTES))


def _receive(member: Member, events: int) -> None:
    create = pb.WatchCreateRequest(key=b"list/", range_end=b"list0", start_revision=member.start)
    with ExitStack() as stack:
        changed = member.watch([create], stack)
        for _ in range(events):
            next(changed)


def _list(member: Member, keys: int) -> None:
    """Read all pages at the revision of the first, as kube-apiserver does."""
    request, count = pb.RangeRequest(key=b"list/", range_end=b"list0", limit=PAGE_KEYS), 0
    while True:
        page = member.range(request)
        count += len(page.kvs)
        if not page.more:
            break
        request.key, request.revision = page.kvs[-1].key + b"\0", request.revision or page.header.revision
    if count != keys:
        raise RuntimeError(f"expected {keys} keys from {member.endpoint}, got {count}")


async def _use_lock(member: Member, holders: int) -> None:
    """Have so many keys pass through the lock's line, leave one in it, and call Compact."""
    line = pb.DeleteRangeRequest(key=b"lock/", range_end=b"lock0")
    for first in range(0, holders, LINE_KEYS):
        await member.put_all((b"lock/%x" % n for n in range(first, min(holders, first + LINE_KEYS))), b"")
        await trio.to_thread.run_sync(member.call, etcd.DELETE_RANGE, line)
    await member.put_all([b"lock/mine"], b"")
    compact = pb.CompactionRequest(revision=await trio.to_thread.run_sync(member.revision))
    await trio.to_thread.run_sync(member.call, "/etcdserverpb.KV/Compact", compact)


def _first(member: Member) -> None:
    if (keys := [record.key for record in member.range(FIRST_IN_LINE).kvs]) != [b"lock/mine"]:
        raise RuntimeError(f"expected the lock's holder from {member.endpoint}, got {keys}")
