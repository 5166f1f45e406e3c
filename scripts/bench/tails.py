"""The row ``tail``: the latency from a commit to its tail readers, and the cost of thousands of tails.

``followed``: 100 tails of everything, on the followers, while a writer has 5,000 offers a second committed in
messages of 100. A delivery ends when the reader's process has it. It is measured from the *commit*, when the
writer has its answer (a reader may have it sooner), and from the *offer*, when that was sent, which holds the
commit's own latency as well. etcd's watches are measured on the same load; there a message is a transaction
of 100 puts, because 5,000 single puts a second for 100 watches are half a million messages a second, which
neither it nor any reader here can handle.

``filtered``: the row ``bulk`` with 5,000 tails on one follower, each over a prefix of its own, and without
them both before and after: a cluster takes less the more was written to it, and its first seconds, which are
not counted, are its best. The bulk's keys are under none of them; in all cases a second writer commits
something for one of 100 tails a hundred times a second, which shows how soon it is with them.
"""

import time
from typing import Any

import psutil
import trio

from journal.connection import LINEARIZABLE
from journal.rpc.client.connector import new_connector
from scripts.bench.loads import Cores, Level, leader_connection
from scripts.bench.nodes import check_nodes, settled
from scripts.bench.results import Result, percentiles
from scripts.bench.streams import Child, Readers, Writer, child
lazy from scripts.bench.bench import Bench

TAILS = 100
OFFERS_PER_S = 5_000
MESSAGE_OFFERS = 100
DELIVERY_MS_MAX = 25.0
FILTERED_TAILS = 5_000
FILTERED_CONNECTIONS = 50
FILTERED_PER_S = 100
FILTERED_SHARE_MIN = 0.8
"""Of bulk throughput, with all those tails."""
MEMORY_MB_MAX = 1024.0
WATCHED = "watched/"


async def tail(bench: Bench) -> list[Result]:
    """Both parts. Nothing of them is scaled down: ``bench.seconds`` says how long each is measured."""
    await settled(bench.cluster)  # from the rows before
    return [*await followed(bench), *await filtered(bench)]


# -- 100 tails of everything -----------------------------------------------------------------


async def followed(bench: Bench) -> list[Result]:
    what = f"{TAILS} tails on followers, {OFFERS_PER_S:,} offers/s"
    load = "raw streams"
    bound = Result(
        "tail", f"{what}: commit to delivery, p99", "ms", 1.0, more_is_better=False, peer_name="bound"
    )
    beside = {
        (span, p): Result(
            "tail", f"{what}: {span} to delivery, {p}", "ms", None, more_is_better=False, load=load
        )
        for span, p in (("commit", "p99"), ("offer", "p99"), ("offer", "p50"))
    }
    beside["commit", "p99"].goal = 1.0
    beside["offer", "p50"].goal = 1.5
    if bench.etcd is not None:  # not counted, of either side: the rows before have killed and started nodes
        await _etcd_round(bench)
    await _our_round(bench)
    for _ in range(bench.rounds):
        if bench.etcd is not None:
            theirs = await _etcd_round(bench)
            for (span, p), result in beside.items():
                result.peer.append(theirs[f"since_{span}_ms"][p])
                result.details["etcd"] = theirs
        ours = await _our_round(bench)
        bound.ours.append(ours["since_commit_ms"]["p99"])
        bound.peer.append(DELIVERY_MS_MAX)
        bound.details.update(ours)
        for (span, p), result in beside.items():
            result.ours.append(ours[f"since_{span}_ms"][p])
    return [bound, *beside.values()]


async def _our_round(bench: Bench) -> dict[str, Any]:
    leader = await trio.to_thread.run_sync(bench.cluster.leader)
    assert leader is not None
    nodes = bench.cluster.nodes
    followers = [bench.cluster.direct_endpoint(node) for node in nodes if node != leader]
    base = await _revision(bench)
    return await _deliveries(
        Readers("synod", followers, TAILS, TAILS // 2, after=base, identity=bench.identity),
        _writer(bench, "synod", bench.cluster.direct_endpoint(leader), base),
        bench.processes(leader),
    )


async def _etcd_round(bench: Bench) -> dict[str, Any]:
    assert bench.etcd is not None
    leader = await trio.to_thread.run_sync(bench.etcd.leader)
    endpoints = bench.etcd.endpoints
    followers = [endpoint for number, endpoint in enumerate(endpoints) if number != leader]
    return await _deliveries(
        Readers("etcd", followers, TAILS, TAILS // 2, identity=bench.etcd.identity),
        _writer(bench, "etcd", endpoints[leader], 0),
        bench.etcd.pids,
    )


def _writer(bench: Bench, kind: str, endpoint: str, base: int) -> Writer:
    identity = bench.etcd.identity if kind == "etcd" and bench.etcd else bench.identity
    return Writer(
        kind, endpoint, OFFERS_PER_S, MESSAGE_OFFERS, bench.seconds, len(bench.value), [], base, identity
    )


async def _deliveries(readers: Readers, writer: Writer, pids: dict[str, int]) -> dict[str, Any]:
    """Measure one round. Raises ``RuntimeError`` where not every message of the writer came to every tail."""
    async with child(readers) as reading:
        await _all_open(reading)
        cores = Cores({**pids, "readers": reading.pid})
        await reading.tell("record")
        async with child(writer) as writing:
            wrote = await writing.hears()
        used = {name: round(share, 2) for name, share in cores.used().items()}
        expected = readers.count * wrote["offers"] // writer.a_message
        heard = await reading.tell(f"stop {expected}")
    deliveries = _checked(heard, expected)
    committed: dict[int, int] = dict(wrote["acknowledged"])
    return {
        **heard,
        "since_commit_ms": percentiles([(had - committed[sent]) / 1e6 for sent, had in deliveries]),
        "since_offer_ms": percentiles([(had - sent) / 1e6 for sent, had in deliveries]),
        "offers_per_s": round(wrote["per_s"]),
        "behind": wrote["behind"],
        "acknowledged_ms": percentiles([(answered - sent) / 1e6 for sent, answered in committed.items()]),
        "cores": used,
    }


def _checked(heard: dict[str, Any], expected: int) -> list[tuple[int, int]]:
    """Take the deliveries out of what readers heard. Raises ``RuntimeError`` where one is missing."""
    deliveries: list[tuple[int, int]] = heard.pop("deliveries")
    if heard["gaps"] or heard["ended"] or len(deliveries) != expected:
        raise RuntimeError(f"{len(deliveries)} of {expected} deliveries: {heard}")
    return deliveries


# -- 5,000 filtered tails -----------------------------------------------------------------------


async def filtered(bench: Bench) -> list[Result]:
    many = f"{FILTERED_TAILS:,} filtered tails on one follower"
    cost = Result(
        "tail", f"bulk beside {many}", "offers/s", FILTERED_SHARE_MIN, peer_name="without the tails"
    )
    memory = Result("tail", f"{many}: that node's memory", "MB", 1.0, more_is_better=False, peer_name="bound")
    await _bulk_and_few(bench, await _revision(bench))  # a new cluster is quicker than it will be
    for _ in range(bench.rounds):
        before, _wrote = await _bulk_and_few(bench, await _revision(bench))
        leader = await trio.to_thread.run_sync(bench.cluster.leader)
        number = next(node for node in bench.cluster.nodes if node != leader)
        base = await _revision(bench)
        endpoints = [bench.cluster.direct_endpoint(number)]
        readers = Readers(
            "synod", endpoints, FILTERED_TAILS, FILTERED_CONNECTIONS, WATCHED, base, bench.identity
        )
        async with child(readers) as reading:
            await _all_open(reading)
            await reading.tell("record")
            pid = bench.cluster.pid(number)
            assert pid is not None
            most_mb = allocated_mb(psutil.Process(pid))
            level, wrote = await _bulk_and_few(bench, base)
            most_mb = max(most_mb, allocated_mb(psutil.Process(pid)))
            await trio.to_thread.run_sync(check_nodes, bench.cluster)  # a follower may be behind after it
            heard = await reading.tell(f"stop {wrote['offers']}")
        deliveries = _checked(heard, wrote["offers"])
        await trio.to_thread.run_sync(_wait_left, bench, number)
        after, _wrote = await _bulk_and_few(bench, await _revision(bench))
        cost.peer.append((before.rate + after.rate) / 2)
        cost.ours.append(level.rate)
        cost.details["delivery"] = heard
        cost.details["since_offer_ms"] = percentiles([(had - sent) / 1e6 for sent, had in deliveries])
        cost.details["cores"] = {name: round(used, 2) for name, used in level.cpu.items()}
        memory.ours.append(most_mb)
        memory.peer.append(MEMORY_MB_MAX)
    return [cost, memory]


async def _bulk_and_few(bench: Bench, base: int) -> tuple[Level, dict[str, Any]]:
    """Measure the bulk beside the writer of what the tails are to hear; return both."""
    from scripts.bench.bench import BULK_INFLIGHT, BULK_MESSAGE_OFFERS

    leader = await bench.leader_endpoint()
    some = [f"{WATCHED}{number * 37 % FILTERED_TAILS}/" for number in range(FILTERED_PER_S)]
    writer = Writer("synod", leader, FILTERED_PER_S, 1, bench.seconds, 64, some, base, bench.identity)
    async with child(writer) as writing:
        level = await bench.wire_level(BULK_INFLIGHT, BULK_MESSAGE_OFFERS)
        return level, await writing.hears()


def allocated_mb(process: psutil.Process) -> float:
    """Return what a process has allocated: without the files that LevelDB maps, which the kernel may drop."""
    info = process.memory_info()
    return float(info.rss - info.shared) / 1e6


async def _all_open(reading: Child) -> None:
    said = await reading.hears()
    if said["ended"]:
        raise RuntimeError(f"tails ended as soon as they were opened: {said}")


def _wait_left(bench: Bench, number: int) -> None:
    """Wait until the node has no tails any more."""
    deadline = time.monotonic() + 20
    while any(view.node == number and view.said and view.said.tails for view in bench.cluster.status()):
        if time.monotonic() > deadline:
            raise RuntimeError("a follower still has tails 20 s after their readers ended")
        time.sleep(0.1)


async def _revision(bench: Bench) -> int:
    """Return the journal's revision, once all nodes stand there."""
    await trio.to_thread.run_sync(check_nodes, bench.cluster)
    connector = new_connector(cluster=bench.cluster.cluster_id)
    connection = await leader_connection(connector, bench.cluster.endpoints)
    try:
        return (await connection.get([], at=None, consistency=LINEARIZABLE)).revision
    finally:
        await connection.aclose()
        await connector.aclose()
