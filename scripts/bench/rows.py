"""The benchmarks, one function per row. Each alternates between the peer and Synod, round after round."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import trio

from journal import sync
from journal.client import LOCAL, Journal, connect
from journal.connection import LINEARIZABLE
from journal.offers import Offer, Put
from journal.rpc.methods import GET, SUBMIT_ONCE
from journal.rpc.pb import journal_pb2 as pb
from scripts.bench import etcd, failover, fill, h2load, tls
from scripts.bench.aged.beside_etcd import aged_etcd
from scripts.bench.aged.beside_new import aged
from scripts.bench.api import api
from scripts.bench.bench import (
    BULK_INFLIGHT,
    BULK_MESSAGE_OFFERS,
    GET_KEY,
    SCAN_KEYS,
    SCAN_VALUE_BYTES,
    Bench,
    Row,
)
from scripts.bench.growth import growth
from scripts.bench.loads import WARM_UP_S, Level, measure
from scripts.bench.machine import UNARY, echo_server
from scripts.bench.mixed import mixed
from scripts.bench.placement import placement
from scripts.bench.restart import restart
from scripts.bench.results import Result, percentiles
from scripts.bench.secure import secure
from scripts.bench.tails import followed, tail
from scripts.bench.transact import transact
from scripts.bench.transports import transports

ETCD_CONCURRENCIES = (64, 256, 512, 1_024)


async def bulk(bench: Bench) -> list[Result]:
    """One client process, 100 offers a message, against etcd's best over its concurrencies."""
    result = Result(
        "bulk",
        f"{BULK_MESSAGE_OFFERS} offers a message, {BULK_INFLIGHT:,} in flight",
        "offers/s",
        3.4,
        load="wire / h2load",
    )
    for _ in range(bench.rounds):
        if bench.etcd is not None:
            result.peer.append(max([(await bench.etcd_puts(n)).per_s for n in ETCD_CONCURRENCIES]))
        level = await bench.wire_level(BULK_INFLIGHT, BULK_MESSAGE_OFFERS)
        result.ours.append(level.rate)
        result.details["cpu_us_an_offer"] = {name: round(used, 1) for name, used in level.cpu_us().items()}
        result.details["cores"] = {name: round(used, 2) for name, used in level.cpu.items()}
    return [result]


async def concurrent(bench: Bench) -> list[Result]:
    """Concurrent offer() calls of one client, against etcd with as many in flight."""
    results = []
    for inflight, goal in ((64, 2.0), (512, 1.5)):
        result = Result(
            "concurrent", f"{inflight} offer() calls in flight", "offers/s", goal, load="client / h2load"
        )
        for _ in range(bench.rounds):
            if bench.etcd is not None:
                result.peer.append((await bench.etcd_puts(inflight)).per_s)
            level = await bench.client_level(inflight)
            result.ours.append(level.rate)
            result.details["latency_ms"] = percentiles(level.latencies_ms)
        results.append(result)
    return results


async def lone(bench: Bench) -> list[Result]:
    """One write at a time, by each kind of client. etcd is driven from C; and also from Python, as the
    program that uses ``journal.sync`` would drive it."""

    def row(what: str, load: str, goal: float = 1.5) -> Result:
        return Result("lone", what, "ms", goal, more_is_better=False, load=load)

    median = row("one offer at a time, p50", "client / h2load")
    slowest = row("one offer at a time, p99", "client / h2load", 2.0)
    blocking = row("one put at a time by journal.sync, p50", "sync / h2load")
    in_python = row("the same, beside etcd from Python", "sync / grpcio")
    by_etcd_api = row("one Put at a time by etcd's API, p50", "h2load")
    for _ in range(bench.rounds):
        if bench.etcd is not None:
            theirs = percentiles((await bench.etcd_puts(1)).latencies_ms)
            for result in (median, blocking, by_etcd_api):
                result.peer.append(theirs["p50"])
            slowest.peer.append(theirs["p99"])
            in_python.peer.append(await trio.to_thread.run_sync(_grpcio_put_ms, bench))
        level = await bench.client_level(1)
        median.ours.append(percentiles(level.latencies_ms)["p50"])
        slowest.ours.append(percentiles(level.latencies_ms)["p99"])
        median.details["cpu_us_an_offer"] = {name: round(used) for name, used in level.cpu_us().items()}
        blocking.ours.append(await trio.to_thread.run_sync(_sync_put_ms, bench))
        in_python.ours.append(blocking.ours[-1])
        puts = await _writes(bench, etcd.PUT, etcd.put(GET_KEY, bench.value), 1)
        by_etcd_api.ours.append(percentiles(puts.latencies_ms)["p50"])
    return [median, slowest, blocking, *([in_python] if bench.etcd is not None else []), by_etcd_api]


def _sync_put_ms(bench: Bench) -> float:
    with sync.connect(bench.cluster.endpoints, cluster=bench.cluster.cluster_id) as journal:
        return _median_ms(partial(journal.put, GET_KEY, bench.value), bench.seconds)


def _grpcio_put_ms(bench: Bench) -> float:
    assert bench.etcd is not None
    with tls.channel(bench.etcd.endpoints[bench.etcd.leader()], bench.etcd.identity) as channel:
        put: Any = channel.unary_unary(etcd.PUT)
        return _median_ms(lambda: put(etcd.put(GET_KEY, bench.value), timeout=10), bench.seconds)


def _median_ms(call: Callable[[], object], seconds: float) -> float:
    """Repeat a blocking call for ``seconds`` after a warm-up, and return its median time."""
    latencies_ms: list[float] = []
    warm = time.perf_counter() + WARM_UP_S
    while (began := time.perf_counter()) < warm + seconds or not latencies_ms:
        call()
        if began >= warm:
            latencies_ms.append((time.perf_counter() - began) * 1000)
    return percentiles(latencies_ms)["p50"]


def submit_once(value: bytes) -> bytes:
    """Return a SubmitRequest that any client could send: typed, one put, no identity."""
    put = pb.Mutation(put=pb.Put(key=GET_KEY, value=value))
    return pb.SubmitRequest(batch=pb.Batch(offers=[pb.Offer(mutations=[put])])).SerializeToString()


async def unary(bench: Bench) -> list[Result]:
    """Any plain gRPC client: unary calls by h2load, against etcd and against a bare echo."""
    results, request = [], submit_once(bench.value)
    echo_identity = tls.self_signed(bench.folder / "echo") if bench.identity else None
    for inflight in (32, 256):
        what = f"SubmitOnce by h2load, {inflight} in flight"
        against_etcd = Result("unary", what, "offers/s", 1.0, load="h2load")
        against_echo = Result("unary", what, "offers/s", 0.5, peer_name="bare echo", load="h2load")
        forwarded = Result(
            "unary", f"the same at a follower of each, {inflight} in flight", "offers/s", 0.8, load="h2load"
        )
        async with echo_server(echo_identity) as echo:
            for _ in range(bench.rounds):
                for result, at_leader in ((against_etcd, True), (forwarded, False)):
                    if bench.etcd is not None:
                        result.peer.append((await bench.etcd_puts(inflight, at_leader=at_leader)).per_s)
                    ours = await _writes(bench, SUBMIT_ONCE.path, request, inflight, at_leader=at_leader)
                    result.ours.append(ours.per_s)
                    result.details["latency_ms"] = percentiles(ours.latencies_ms)
                bare = await h2load.run(
                    echo, echo_identity, UNARY, bytes(300), inflight=inflight, seconds=bench.seconds
                )
                against_echo.peer.append(bare.per_s)
                against_echo.ours.append(against_etcd.ours[-1])
        results += [against_etcd, against_echo, forwarded]
    return results


async def _writes(
    bench: Bench, method: str, request: bytes, inflight: int, *, at_leader: bool = True
) -> h2load.Load:
    """Let h2load write. Raises ``LoadFailed`` where offers were not accepted: it sees that calls were
    answered, and not with which status."""
    endpoint = await (bench.leader_endpoint() if at_leader else bench.follower_endpoint())
    async with connect(bench.cluster.endpoints, cluster=bench.cluster.cluster_id) as journal:
        before = await journal.revision()
        load = await bench.our_load(endpoint, method, request, inflight)
        accepted = await journal.revision() - before
    if accepted < load.per_s * bench.seconds:
        raise h2load.LoadFailed(f"{method} at {endpoint}: {accepted} accepted of {load.per_s:.0f} a second")
    return load


async def etcd_api(bench: Bench) -> list[Result]:
    """The same program, with the same requests of etcd's API, against both."""
    inflight, put, get = 32, etcd.put(GET_KEY, bench.value), etcd.range_of(GET_KEY)
    puts = Result("etcd-api", f"Put by h2load, {inflight} in flight", "puts/s", 0.8, load="h2load")
    gets = Result(
        "etcd-api", f"linearizable Range of one key, {inflight} in flight", "reads/s", 1.0, load="h2load"
    )
    for _ in range(bench.rounds):
        if bench.etcd is not None:
            puts.peer.append((await bench.etcd_puts(inflight)).per_s)
            gets.peer.append((await bench.etcd_load(etcd.RANGE, get, inflight)).per_s)
        puts.ours.append((await _writes(bench, etcd.PUT, put, inflight)).per_s)
        endpoint = await bench.leader_endpoint()
        response = await trio.to_thread.run_sync(etcd.call, endpoint, bench.identity, etcd.RANGE, get)
        if bench.value not in response:
            raise h2load.LoadFailed(f"{etcd.RANGE} at {endpoint} does not return what was put")
        gets.ours.append((await bench.our_load(endpoint, etcd.RANGE, get, inflight)).per_s)
    return [puts, gets]


async def read(bench: Bench) -> list[Result]:
    """Linearizable and local Get, a Scan, and what a replica in the client's memory does."""
    inflight = 64
    linearizable = Result(
        "read", "linearizable Get by the client, 64 in flight", "reads/s", 0.5, load="client / h2load"
    )
    unary_get = Result("read", "linearizable Get by h2load, 64 in flight", "reads/s", None, load="h2load")
    local = Result("read", "local Get by the client, 64 in flight", "reads/s", 0.5, load="client / h2load")
    scan = Result("read", f"Scan of {SCAN_KEYS:,} keys", "scans/s", 1.0, load="client / h2load")
    ranged = Result("read", "the same by a Range of etcd's API", "scans/s", None, load="h2load")
    whole = etcd.range_of(b"scan/", end=b"scan0")
    memory = Result("read", "a replica's get, in the client's memory", "reads/s", None)
    async with connect(bench.cluster.endpoints, cluster=bench.cluster.cluster_id) as journal:
        await _fill(journal, b"scan/", SCAN_KEYS)
        await journal.put(GET_KEY, bench.value)
        await _fill_by_etcd_api(bench, await bench.leader_endpoint(), bench.identity, whole)
        if bench.etcd is not None:
            await _fill_by_etcd_api(bench, bench.etcd.endpoints[0], bench.etcd.identity, whole)
        for _ in range(bench.rounds):
            if bench.etcd is not None:
                by_get = await bench.etcd_load(etcd.RANGE, etcd.range_of(GET_KEY), inflight)
                stale = etcd.range_of(GET_KEY, serializable=True)
                linearizable.peer.append(by_get.per_s)
                unary_get.peer.append(by_get.per_s)
                local.peer.append((await bench.etcd_load(etcd.RANGE, stale, inflight)).per_s)
                scan.peer.append((await bench.etcd_load(etcd.RANGE, whole, 1)).per_s)
                ranged.peer.append(scan.peer[-1])
            for result, consistency in ((linearizable, LINEARIZABLE), (local, LOCAL)):
                level = Level("get", inflight, 1)

                async def get(_worker: int) -> tuple[int, int]:
                    await journal.get(GET_KEY, consistency=consistency)  # noqa: B023
                    return 1, 0

                await measure(level, inflight, get, bench.seconds, {})
                result.ours.append(level.rate)
            request = pb.GetRequest(keys=[GET_KEY], consistency=pb.CONSISTENCY_LINEARIZABLE)
            endpoint = await bench.leader_endpoint()
            by_h2load = await bench.our_load(endpoint, GET.path, request.SerializeToString(), inflight)
            unary_get.ours.append(by_h2load.per_s)
            level = Level("scan", 1, 1)

            async def scan_all(_worker: int) -> tuple[int, int]:
                found = await journal.scan(b"scan/", b"scan0")
                looked_at = sum(len(record.value) for _key, record in found.items)
                return looked_at // (SCAN_KEYS * SCAN_VALUE_BYTES), 0

            await measure(level, 1, scan_all, bench.seconds, {})
            scan.ours.append(level.rate)
            ranged.ours.append((await bench.our_load(endpoint, etcd.RANGE, whole, 1)).per_s)
            async with journal.replica(b"scan/") as replica:
                keys = [b"scan/%06d" % n for n in range(SCAN_KEYS)]
                began = trio.current_time()
                for key in keys:
                    replica.get(key)
                memory.ours.append(len(keys) / (trio.current_time() - began))
    return [linearizable, unary_get, local, scan, ranged, memory]


async def _fill(journal: Journal, prefix: bytes, count: int) -> None:
    offers = [Offer((Put(prefix + b"%06d" % n, bytes(SCAN_VALUE_BYTES)),)) for n in range(count)]
    for begin in range(0, count, 1_000):
        await journal.offer_many(offers[begin : begin + 1_000])


async def _fill_by_etcd_api(bench: Bench, endpoint: str, identity: Path | None, whole: bytes) -> None:
    """Put the keys that are read, and check the Range ``whole``: h2load takes any response for a success."""
    keys = [b"scan/%06d" % number for number in range(SCAN_KEYS)]
    await fill.put_all(endpoint, identity, keys, bytes(SCAN_VALUE_BYTES))
    await fill.put_all(endpoint, identity, [GET_KEY], bench.value)
    response = await trio.to_thread.run_sync(etcd.call, endpoint, identity, etcd.RANGE, whole)
    if len(response) < SCAN_KEYS * SCAN_VALUE_BYTES:
        raise h2load.LoadFailed(f"{etcd.RANGE} at {endpoint} does not return what was put")


async def failing_over(bench: Bench) -> list[Result]:
    """SIGKILL of the leader under load: the longest time without an acknowledged offer."""
    result = Result(
        "failover",
        "longest gap when the leader is killed",
        "s",
        0.35,
        more_is_better=False,
        load="client / grpcio",
    )
    for _ in range(max(3, bench.rounds)):
        if bench.etcd is not None:
            result.peer.append(await failover.of_etcd(bench.etcd, bench.value))
        result.ours.append(await failover.of_synod(bench.cluster, bench.value))
    return [result]


ROWS: dict[str, Row] = {
    "bulk": bulk,
    "concurrent": concurrent,
    "lone": lone,
    "transact": transact,
    "secure": secure,
    "transports": transports,
    "unary": unary,
    "etcd-api": etcd_api,
    "read": read,
    "failover": failing_over,
    "tail": tail,
    "growth": growth,
    "restart": restart,
    "placement": placement,
    "mixed": mixed,
    "api": api,
    "aged": partial(aged, (read, etcd_api, lone, unary, concurrent, followed, bulk)),
    "aged-etcd": aged_etcd,
}


def chosen(names: Sequence[str]) -> list[tuple[str, Row]]:
    """Return the rows of these names (none: all); ``aged`` includes ``aged-etcd``. Raises ``ValueError``."""
    unknown = [name for name in names if name not in ROWS]
    if unknown:
        raise ValueError(f"no row {', '.join(unknown)}; there are {', '.join(ROWS)}")
    return [
        (name, row) for name, row in ROWS.items() if not names or {name, name.partition("-")[0]} & {*names}
    ]
