"""Rows of ``aged-etcd``: readers catch up with a backlog that was written one offer at a time.

That is the dearest backlog for Synod, since each change has a slot of its own. Our nodes are restarted before
each row, and each serves one round, so nothing is cached. etcd has no such cache, and keeps running.
The last rows read a log whose summaries were deleted, as an earlier release has none, and built again.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
import trio

from journal.offers import prefix_range
from journal.rpc.etcd.keys import PREFIX
from journal.rpc.pb import etcd_pb2 as pb
from journal.rpc.pb import journal_pb2
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import SUMMARY, family_end
from scripts.bench import etcd
from scripts.bench.aged.member import COST_MAX, TIMEOUT_S, Member, cpu_ms
from scripts.bench.nodes import idle
from scripts.bench.results import Result

OFFERS_MAX = 20_000
SHORT_DIVISOR = 10
"""The short backlog is the last 1/N of the long one."""
GROUPS = 100
"""The changes go to this many groups of keys in turn."""
REWRITES = 5
CROWD_RESTARTS = 3
"""For more rounds of the long rows with several readers, where etcd's cost varies threefold."""
VALUE_BYTES = 256
ALL, HUNDREDTH = b"backlog/", b"backlog/99"


class Reader(NamedTuple):
    name: str
    prefixes: Sequence[bytes]
    """One for each reader. Watches share a stream."""
    is_tail: bool = False
    """Ours is a tail, and etcd's a watch."""
    prev_kv: bool = False


TENTHS = [b"%b%d" % (ALL, digit) for digit in range(10)]
READERS = (
    Reader("a watch", [ALL]),
    Reader("a watch with prev_kv", [ALL], prev_kv=True),
    Reader("a tail", [ALL], is_tail=True),
    Reader("a watch of 10 %", TENTHS[-1:]),
    Reader("a tail of 10 %", TENTHS[-1:], is_tail=True),
    Reader("a watch of 1 %", [HUNDREDTH]),
    Reader("a tail of 1 %", [HUNDREDTH], is_tail=True),
    Reader("ten watches of 10 %", TENTHS),
    Reader("ten tails of 10 %", TENTHS, is_tail=True),
)
AFTER_UPGRADE = [reader for reader in READERS if reader.prefixes == [HUNDREDTH]]


async def backlog_rows(
    sides: list[list[Member]], offers: int, restart: Callable[[bool], Awaitable[None]]
) -> list[Result]:
    """``sides``: our members, then etcd's if it is measured. ``restart`` restarts ours, and is told whether
    they keep their summaries."""
    offers = max(min(offers, OFFERS_MAX) // GROUPS, 1) * GROUPS
    short = max(offers // SHORT_DIVISOR // GROUPS, 1) * GROUPS
    keys = [b"%b%02d/%06d" % (ALL, number % GROUPS, number) for number in range(offers)]
    rewritten = keys[: max(offers // REWRITES // GROUPS, 1) * GROUPS]
    puts = [pb.PutRequest(key=rewritten[n % len(rewritten)], value=bytes(VALUE_BYTES)) for n in range(offers)]
    deletions = [pb.DeleteRangeRequest(key=key) for key in keys]
    for member, *_ in sides:
        await member.put_all(keys, bytes(VALUE_BYTES))
        # The dear case: with few keys in its range, a watch could find its changes in their records.
        await member.put_all((b"%b/quiet/%06d" % (HUNDREDTH, number) for number in range(offers)), b"")

    async def row(title: str, reader: Reader, ends: list[int], changed: list[bytes]) -> Result:
        result = Result("aged-etcd", title, "ms CPU", COST_MAX, more_is_better=False, load="grpcio")
        for _ in range(CROWD_RESTARTS if len(reader.prefixes) > 1 and len(changed) == OFFERS_MAX else 1):
            await restart(True)
            for members, end, rounds in zip(sides, ends, (result.ours, result.peer), strict=False):
                wanted = reader if members is sides[0] else reader._replace(is_tail=False)
                rounds += [await _catch_up(member, wanted, end, changed) for member in members]
        return result

    results, backlogs = [], []
    for what, method, requests in (("puts", etcd.PUT, puts), ("deletions", etcd.DELETE_RANGE, deletions)):
        ends = [await trio.to_thread.run_sync(_write, members[0], method, requests) for members in sides]
        backlogs.append((ends, changed := [request.key for request in requests]))
        for reader in READERS:
            for count in sorted({short, offers}):
                title = f"{count:,} lone {what}, to {reader.name}"
                results.append(await row(title, reader, ends, changed[-count:]))
    await restart(False)
    await idle(sides[0][0].pids)
    for reader in AFTER_UPGRADE:
        title = f"{offers:,} lone puts, summarized later, to {reader.name}"
        results.append(await row(title, reader, *backlogs[0]))
    return results


def delete_summaries(folder: Path) -> None:
    """Delete the summaries in the directory of a node that is stopped."""
    with closing(LevelDBStorage(folder, create=False)) as storage:
        keys = [key for key, _raw in storage.iterate(SUMMARY, family_end(SUMMARY))]
        storage.write_now([(key, None) for key in keys], sync=True)


def _write(member: Member, method: str, requests: Iterable[Any]) -> int:
    for request in requests:
        member.call(method, request)
    return member.revision()


async def _catch_up(member: Member, reader: Reader, end: int, keys: list[bytes]) -> float:
    """Return the CPU time for reading the revisions up to ``end`` that changed ``keys``, one each."""

    def receive(keys: list[bytes]) -> None:
        expected = [[key for key in keys if key.startswith(prefix)] for prefix in reader.prefixes]
        with ExitStack() as stack:
            if reader.is_tail:
                tails = [_tail(member, prefix, end - len(keys), stack) for prefix in reader.prefixes]
                received = [[*islice(tail, len(own))] for tail, own in zip(tails, expected, strict=True)]
            else:
                changed = [*islice(_watch(member, reader, end - len(keys), stack), sum(map(len, expected)))]
                received = [[key for key in changed if key.startswith(prefix)] for prefix in reader.prefixes]
        if received != expected:
            raise RuntimeError(f"{reader.name} at {member.endpoint} got other keys than were changed")

    await trio.to_thread.run_sync(member.revision)
    await trio.to_thread.run_sync(receive, keys[-1:])  # connects, and has the node import what it needs
    return await cpu_ms(member, lambda: receive(keys))


def _watch(member: Member, reader: Reader, after: int, stack: ExitStack) -> Iterator[bytes]:
    creates = [
        pb.WatchCreateRequest(key=start, range_end=end, start_revision=after + 1, prev_kv=reader.prev_kv)
        for start, end in map(prefix_range, reader.prefixes)
    ]
    return member.watch(creates, stack)


def _tail(member: Member, prefix: bytes, after: int, stack: ExitStack) -> Iterator[bytes]:
    """Open a tail until ``stack`` ends; return the keys of its changes."""
    tail: Any = member.channel.unary_stream(
        "/synod.journal.v1.Journal/Tail",
        journal_pb2.TailRequest.SerializeToString,
        journal_pb2.TailMessage.FromString,
    )
    request = journal_pb2.TailRequest(after=after, prefixes=[PREFIX + prefix], packed=True)
    messages = tail(request, timeout=TIMEOUT_S)
    stack.callback(messages.cancel)
    commits = (commit for message in messages if message.packed for commit in msgpack.unpackb(message.packed))
    return (key.removeprefix(PREFIX) for *_, changes in commits for key, _value, _lease in changes)
