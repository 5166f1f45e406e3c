"""The case ``aged``: a journal with a past, beside a new one with the same live keys, in alternating rounds.

First, with its history retained, come the single operations, a snapshot, a node's start, and then the other
cases with rounds a third as long. These write so much that the new journal is new no longer, so it is
replaced before the aged one is compacted, and all but the other cases are measured again.
"""

import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import grpc
import httpx
import psutil
import trio

from journal.client import ClientConfig, Journal, connect
from journal.connection import LINEARIZABLE
from journal.errors import JournalError
from journal.offers import Offer, Put, prefix_range
from scripts.bench import tls
from scripts.bench.aged import past
from scripts.bench.aged.operations import OPERATIONS, Clients, Operation
from scripts.bench.bench import SCAN_KEYS, SCAN_VALUE_BYTES, Bench, Row
from scripts.bench.loads import cpu_s
from scripts.bench.nodes import check_nodes, settled
from scripts.bench.restart import restarted, start_s
from scripts.bench.results import Result, reason_of
from scripts.bench.tails import allocated_mb

COST_MAX = 1.5
"""The goal: of the aged journal's cost to the new one's."""
LIVE = frozenset(b"%sscan/%06d" % (api, number) for api in (b"", b"etcd/") for number in range(SCAN_KEYS))
OWN_KEYS = b"synod/"
"""The prefix of the keys that a journal creates by itself."""
COMPACTION_S_MAX = 900.0
IDLE_S_MIN = 2.0
"""Over a shorter time, one periodic task would dominate the figure."""


class Side(NamedTuple):
    bench: Bench
    revision: int
    """The journal's revision when the past had ended."""


async def aged(cases: Sequence[Row], bench: Bench) -> list[Result]:
    """Measure everything. Of the rows of ``cases``, those count that would be measured beside etcd."""
    bench = replace(bench, etcd=None)
    async with bench.another("aged", bench.cluster.tls) as old:
        async with _journal(old) as journal:
            with bench.console.status(f"aged: {bench.deletions:,} keys come and go"):
                await past.age(old, journal, bench.deletions)
        async with bench.another("new", bench.cluster.tls) as new:
            results = await _operations("", await _prepared(new), await _prepared(old))
            for case in cases:
                results += await _case(case, new, old)
        try:
            results += await _compacted(bench, old)
        except Exception as error:
            results.append(replace(_row("after compaction", ""), failure=reason_of(error)))
    for result in results:
        result.details["deletions"] = bench.deletions
    return results


async def _compacted(bench: Bench, old: Bench) -> list[Result]:
    await _prepared(old)
    with bench.console.status("aged: the history is compacted"):
        await _compact(old)
    async with bench.another("new-again", bench.cluster.tls) as new:
        return await _operations("compacted: ", await _prepared(new), await _prepared(old))


@asynccontextmanager
async def _journal(bench: Bench) -> AsyncIterator[Journal]:
    config = ClientConfig(timeout_s=past.PATIENCE_S)
    with bench.cluster.as_operator():
        async with connect(
            bench.cluster.endpoints, cluster=bench.cluster.cluster_id, config=config
        ) as journal:
            yield journal


async def _prepared(bench: Bench) -> Side:
    """Make ``LIVE`` the journal's live keys."""
    async with _journal(bench) as journal:
        keys = {key for key, _record in (await journal.scan(b"", b"")).items if not key.startswith(OWN_KEYS)}
        await past.delete(journal, sorted(keys - LIVE))
        await past.commit(
            journal, [Offer((Put(key, bytes(SCAN_VALUE_BYTES)),)) for key in sorted(LIVE - keys)]
        )
        revision = await journal.revision()
        await past.move_on(journal)
        return Side(bench, revision)


async def _compact(bench: Bench) -> None:
    """Compact all history, and wait until every node has deleted it."""
    async with _journal(bench) as journal:
        await journal.compact(await journal.revision())
    await trio.to_thread.run_sync(check_nodes, bench.cluster)
    scheme = "https" if bench.identity else "http"
    with trio.fail_after(COMPACTION_S_MAX):
        async with httpx.AsyncClient(verify=tls.context(bench.identity) or False, trust_env=False) as client:
            for plan in bench.cluster.plans():
                url = f"{scheme}://{plan.http}/metrics"
                while "\nsynod_compacting 1" in (await client.get(url)).raise_for_status().text:  # noqa: ASYNC110
                    await trio.sleep(past.POLL_S)


def _row(what: str, unit: str, goal: float | None = COST_MAX) -> Result:
    return Result("aged", what, unit, goal, more_is_better=False, peer_name="new")


async def _operations(phase: str, new: Side, old: Side) -> list[Result]:
    """Measure all but the other cases. An operation that is refused fails only its own row."""
    loads: list[tuple[Result, Callable[[Side], Awaitable[float]]]] = [
        (_row(f"{phase}{what}, p50", "ms"), partial(_median_ms, operation))
        for what, operation in OPERATIONS.items()
    ]
    loads += [
        # A snapshot includes the retained history, and memory that the caches once needed is not returned.
        (_row(f"{phase}a snapshot", "s", COST_MAX if phase else None), _snapshot_s),
        (_row(f"{phase}the leader's memory", "MB", None), _memory_mb),
        (_row(f"{phase}idle nodes' CPU time", "ms/s"), _idle_ms_per_s),
        (_row(f"{phase}a node is started until it serves", "s"), lambda side: start_s(side.bench)),
        (_row(f"{phase}its first scan of {SCAN_KEYS:,} keys", "ms"), _first_scan_ms),
    ]
    for side in (new, old):
        await trio.to_thread.run_sync(check_nodes, side.bench.cluster)
        await settled(side.bench.cluster)
    for result, load in loads:
        try:
            with new.bench.console.status(f"aged: {result.what}"):
                for side, rounds in [(new, result.peer), (old, result.ours)] * new.bench.rounds:
                    with side.bench.cluster.as_operator():
                        rounds.append(await load(side))
        except* (JournalError, grpc.RpcError) as errors:
            result.failure = reason_of(errors)
    return [result for result, _load in loads]


async def _median_ms(operation: Operation, side: Side) -> float:
    """Repeat ``operation`` for a tenth of a round. The first time, which connects, does not count."""
    bench, times_ms = side.bench, list[float]()
    with tls.channel(await bench.leader_endpoint(), bench.identity) as channel:
        async with _journal(bench) as journal:
            clients = Clients(journal, channel, side.revision)
            await operation(clients)
            end = time.perf_counter() + bench.seconds / 10
            while (began := time.perf_counter()) < end or not times_ms:
                await operation(clients)
                times_ms.append((time.perf_counter() - began) * 1000)
    return statistics.median(times_ms)


async def _first_scan_ms(side: Side) -> float:
    """Time a scan at a node that has just started, and so has none of the keys in its cache."""
    async with restarted(side.bench) as (connection, _seconds):
        began = time.perf_counter()
        start, end = prefix_range(b"scan/")
        page = await connection.scan(start, end, at=None, consistency=LINEARIZABLE, limit_keys=SCAN_KEYS)
        elapsed_ms = (time.perf_counter() - began) * 1000
    assert len(page.items) == SCAN_KEYS, len(page.items)
    return elapsed_ms


async def _snapshot_s(side: Side) -> float:
    async with _journal(side.bench) as journal:
        await journal.revision()
        began = time.perf_counter()
        async with aclosing(journal.snapshot()) as parts:
            async for _part in parts:
                pass
        return time.perf_counter() - began


async def _memory_mb(side: Side) -> float:
    leader = await trio.to_thread.run_sync(side.bench.cluster.leader)
    return allocated_mb(psutil.Process(side.bench.processes(leader)["leader"]))


async def _idle_ms_per_s(side: Side) -> float:
    pids, seconds = side.bench.cluster.running().values(), max(IDLE_S_MIN, side.bench.seconds / 3)
    await settled(side.bench.cluster)  # a node that has become quiet has LevelDB drop its garbage, once
    before = cpu_s(pids)
    await trio.sleep(seconds)
    return (cpu_s(pids) - before) * 1000 / seconds


async def _case(case: Row, new: Bench, old: Bench) -> list[Result]:
    """Run one round of another case on each side in turn, and join the rows of both."""
    joined: dict[str, Result] = {}
    for side in [new, old] * new.rounds:
        try:
            with side.cluster.as_operator():
                results = await case(replace(side, rounds=1, seconds=max(1, side.seconds / 3)))
        except Exception as error:
            return [replace(_row(case.__name__, ""), failure=reason_of(error))]
        await settled(side.cluster)
        for result in results:
            if result.peer_name == "etcd":
                what, goal = f"{result.row}: {result.what}", COST_MAX
                if result.more_is_better:
                    goal = round(1 / goal, 2)
                row = joined.setdefault(
                    what, Result("aged", what, result.unit, goal, result.more_is_better, "new")
                )
                row.load = result.load.partition(" / ")[0]
                (row.peer if side is new else row.ours).extend(result.ours)
    return list(joined.values())
