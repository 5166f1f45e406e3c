"""The row ``transports``: grpcio against the built-in HTTP/2, in each place where either can be the default.

Only one side changes at a time. The goals are the rule for defaults: grpcio may cost at most a tenth.
"""

import os
import sys
from collections.abc import Awaitable, Callable
from unittest.mock import patch

import trio

from journal.client import connect
from journal.util.transports import BUILTIN, GRPCIO, TRANSPORT_VARIABLE
from scripts.bench.bench import GET_KEY, Bench
from scripts.bench.loads import Level, measure
from scripts.bench.nodes import settled
from scripts.bench.results import Result, percentiles

INFLIGHT = 64
COMMAND_RUNS = 5


async def _lone_ms(bench: Bench) -> float:
    return percentiles((await bench.client_level(1)).latencies_ms)["p50"]


async def _offers_per_s(bench: Bench) -> float:
    return (await bench.client_level(INFLIGHT)).rate


async def _reads_per_s(bench: Bench) -> float:
    level = Level("get", INFLIGHT, 1)
    async with connect(bench.cluster.endpoints, cluster=bench.cluster.cluster_id) as journal:

        async def get(_worker: int) -> tuple[int, int]:
            await journal.get(GET_KEY)
            return 1, 0

        await measure(level, INFLIGHT, get, bench.seconds, {})
    return level.rate


async def _command_ms(bench: Bench) -> float:
    command = [sys.executable, "-m", "synod", "put", "bench/command", "v", "--dir", str(bench.cluster.folder)]
    began = trio.current_time()
    for _ in range(COMMAND_RUNS):
        await trio.run_process(command, capture_stdout=True)
    return (trio.current_time() - began) * 1_000 / COMMAND_RUNS


LOADS: list[tuple[str, str, Callable[[Bench], Awaitable[float]]]] = [
    ("one offer at a time, p50", "ms", _lone_ms),
    (f"{INFLIGHT} offer() calls in flight", "offers/s", _offers_per_s),
    (f"linearizable Get, {INFLIGHT} in flight", "reads/s", _reads_per_s),
]


async def transports(bench: Bench) -> list[Result]:
    """Two new clusters, in turns."""
    results = []
    async with (
        bench.another("on-builtin", bench.cluster.tls, transport=BUILTIN) as on_builtin,
        bench.another("on-grpcio", bench.cluster.tls, transport=GRPCIO) as on_grpcio,
    ):
        cases = [("nodes", on_grpcio, BUILTIN, *load) for load in LOADS]
        cases += [("client", on_builtin, GRPCIO, *load) for load in LOADS]
        cases.append(("command", on_builtin, GRPCIO, "synod put", "ms", _command_ms))
        for place, nodes, client, work, unit, load in cases:
            is_rate = unit != "ms"
            what, goal = f"{place} on grpcio: {work}", 0.9 if is_rate else 1.1
            results.append(result := Result("transports", what, unit, goal, is_rate, BUILTIN))
            turns = [(on_builtin, BUILTIN, result.peer), (nodes, client, result.ours)] * bench.rounds
            for side, transport, rounds in turns:
                with side.cluster.as_operator(), patch.dict(os.environ, {TRANSPORT_VARIABLE: transport}):
                    rounds.append(await load(side))
                    await settled(side.cluster)
    return results
