"""The row ``mixed``: services, jobs, a Mesos framework and a scheduler of the SDK place tasks at once.

They share 5,000 simulated instances and one task definition, and each places as fast as it can. The real
``synod scheduler`` and ``synod mesos`` run. ``beside`` is a cell of the row ``placement``, in the same round.
Each side has new nodes, because ``synod scheduler`` follows every cluster of its journal.
"""

import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from cluster import offers
from cluster.feed import follow
from cluster.records import Task
from journal.client import Journal, connect
from scripts.bench import placement, tenants
from scripts.bench.loads import Cores
from scripts.bench.placement import DEFINITION, LEASE_TTL_S, READY_S, WORK, accepted, check, simulate
from scripts.bench.results import Result
from scripts.bench.scheduler import WARM_UP_S, Mode, prefixes_of
from scripts.bench.tenants import CLUSTER
from synod.local.dialects import wait_dialects
from synod.local.state import HOST, free_ports
lazy from scripts.bench.bench import Bench

GOAL = 0.8
PLAIN = WORK[1]
SERVICES, JOBS, FRAMEWORK, SDK = SOURCES = "services", "jobs", "a Mesos framework", "a scheduler of the SDK"


@dataclass(frozen=True, slots=True)
class Mixed:
    tasks_per_s: dict[str, float]
    """By source."""
    cores: dict[str, float]
    """By process."""


async def mixed(bench: Bench) -> list[Result]:
    """Tasks a second from all four together, beside plain placement."""
    total = Result("mixed", "four kinds of scheduler at once", "tasks/s", GOAL, peer_name="placement")
    cpu = Result(
        "mixed", "CPU a task, all processes", "µs", None, more_is_better=False, peer_name="placement"
    )
    parts = {source: Result("mixed", f"of these, {source}", "tasks/s", None) for source in SOURCES}
    for round_ in range(bench.rounds):
        async with _new_nodes(bench, f"plain-{round_}") as (side, journal):
            plain = await placement.measure(side, journal, PLAIN, Mode.ADJUST, 0)
        async with _new_nodes(bench, f"mixed-{round_}") as (side, journal):
            cell = await measure(side, journal)
        total.peer.append(plain.tasks_per_s)
        total.ours.append(together := sum(cell.tasks_per_s.values()))
        used_us = total.details["cpu_us_a_task"] = {
            "mixed": {name: round(used / (together or 1) * 1e6) for name, used in cell.cores.items()},
            "placement": plain.details()["cpu_us_a_task"],
        }
        cpu.ours.append(sum(used_us["mixed"].values()))
        cpu.peer.append(sum(used_us["placement"].values()))
        for source, rate in cell.tasks_per_s.items():
            parts[source].ours.append(rate)
    return [replace(result, tls="no") for result in (total, cpu, *parts.values())]


@asynccontextmanager
async def _new_nodes(bench: Bench, name: str) -> AsyncIterator[tuple[Bench, Journal]]:
    async with bench.another(name, "off") as side:
        with side.cluster.as_operator():
            async with connect(side.cluster.endpoints, cluster=side.cluster.cluster_id) as journal:
                await accepted(journal, [offers.register_task_definition(DEFINITION)])
                yield side, journal


async def measure(bench: Bench, journal: Journal) -> Mixed:
    """Count the tasks that the journal got in the measured time. Raises ``RuntimeError``."""
    async with journal.lease(LEASE_TTL_S) as lease:
        await simulate(journal, CLUSTER, placement.INSTANCES, lease.id)
        async with _programs(bench) as (master, sdk):
            processes = bench.processes(await trio.to_thread.run_sync(bench.cluster.leader))
            async with trio.open_nursery() as nursery:
                with trio.fail_after(READY_S):  # each has placed a task when it has started
                    await nursery.start(tenants.watch_sdk, sdk)
                    await nursery.start(tenants.drive_framework, master)
                    await nursery.start(tenants.submit, journal)
                await trio.sleep(WARM_UP_S)
                first, began = await journal.revision(), trio.current_time()
                cores = Cores({**processes, "sdk": sdk.pid})
                await trio.sleep(bench.seconds)
                last, seconds, used = await journal.revision(), trio.current_time() - began, cores.used()
                nursery.cancel_scope.cancel()
        await check(journal, CLUSTER)
    tasks = await placed(journal, first, last)
    return Mixed({source: tasks[source] / seconds for source in SOURCES}, used)


async def placed(journal: Journal, after: int, last: int) -> Counter[str]:
    """Count the tasks that were placed between two revisions, by source."""
    async with follow(journal, prefixes_of(CLUSTER)) as feed:
        tasks = (view.desired for view in feed.state.tasks(CLUSTER))
        return Counter(_source(at.record) for at in tasks if at and after < at.revision <= last)


def _source(task: Task) -> str:
    return SERVICES if task.service else JOBS if task.job else FRAMEWORK if task.framework else SDK


@asynccontextmanager
async def _programs(bench: Bench) -> AsyncIterator[tuple[str, trio.Process]]:
    """Run the scheduler, the master and the SDK's scheduler; give the master's address and the last."""
    cluster, master = bench.cluster, f"{HOST}:{free_ports(1)[0]}"
    cluster.set_extra("mesos", ["--listen", master])
    started = [*cluster.start_schedulers(1), *cluster.start_extras()]
    sdk = await trio.lowlevel.open_process(
        [sys.executable, "-m", tenants.__name__, ",".join(cluster.endpoints)],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
    )
    try:
        await trio.to_thread.run_sync(wait_dialects, cluster, READY_S)
        yield master, sdk
    finally:
        sdk.kill()
        with trio.CancelScope(shield=True):
            await sdk.wait()
            assert sdk.stdout is not None
            await sdk.stdout.aclose()
            await trio.to_thread.run_sync(lambda: cluster.stop(only=started, tasks=False))
