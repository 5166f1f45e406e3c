"""``Simulation``: what a user's scenario gets for one seed."""

import inspect
import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from typing import Any

import trio

from journal.client import ClientConfig, Journal, connect
from journal.commits import commits
from journal.connection import Connector
from journal.space import Folded
from journal.types import Slot
from synod.history.calls import record_calls
from synod.testing.sim import faults
from synod.testing.sim.clients import Process
from synod.testing.sim.clock import EPOCH_S
from synod.testing.sim.edge import SimConnector
from synod.testing.sim.machine import Life
from synod.testing.sim.observer import Observer
from synod.testing.sim.recorder import MemoryRecorder
from synod.testing.sim.settings import Settings
from synod.testing.sim.world import World
lazy from cluster import keys, offers, records
lazy from cluster.feed import follow
lazy from schedulers.sdk import Scheduler

_SCENARIO_PLACE = -1_000_000
_NODE_FAULTS: dict[str, faults.Fault] = {
    "partition_s": faults.partition,
    "clog_s": faults.clog,
    "crash_s": faults.crash,
    "power_s": faults.power,
    "sync_error_s": faults.sync_error,
    "slow_disk_s": faults.slow_disk,
    "pause_node_s": faults.pause_node,
    "clock_jump_s": faults.clock_jump,
    "transfer_s": faults.transfer,
    "stop_s": faults.stop,
}


def draw(seed: int, nodes: int) -> Settings:
    """Draw which faults a seed has, and how often. The nodes have their default limits and timers."""
    rng = random.Random(f"synod-sim/user/{seed}")

    def sometimes(*values: float) -> float:
        return rng.choice(values) if rng.random() < 0.3 else 0.0

    impossible = ("partition_s", "clog_s") if nodes == 1 else ()
    intervals = {name: sometimes(3.0, 10.0) for name in _NODE_FAULTS if name not in impossible}
    return Settings(
        seed=seed,
        nodes=nodes,
        storm_s=60.0,
        election_timeout_s=1.0,
        latency_s=rng.choice((0.001, 0.01)),
        disk_s=rng.choice((0.0003, 0.005)),
        loss=sometimes(0.01, 0.05),
        repeat=sometimes(0.05),
        reorder=sometimes(0.05),
        edge_loss=sometimes(0.01, 0.05),
        edge_late=sometimes(0.01, 0.05),
        edge_repeat=sometimes(0.05),
        **intervals,  # type: ignore[arg-type]
    )


class CommitRecorder(Observer):
    """Adds each commit to the history, when the first node folds it."""

    def __init__(self, recorder: MemoryRecorder) -> None:
        super().__init__()
        self._recorder = recorder

    def folded(self, life: Life, slot: Slot, entry: bytes, folded: Folded) -> None:
        if folded.revision > self._recorder.revision:
            for commit in commits(slot, entry, folded.outcome):
                self._recorder.folded(commit)


class Simulation:
    """A new cluster, which has faults only during ``run``."""

    journal: Journal
    """The scenario's own client, to prepare and check the keys."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._numbers = itertools.count(1)
        self._is_running = False
        self._unawaited_runs = 0

    def run[T](self, *clients: Callable[[Journal], Awaitable[T]]) -> Coroutine[Any, Any, list[T]]:
        """Run each function as a process with a journal of its own, under faults; return their results.

        The faults end after 60 virtual seconds, or when this returns or is cancelled.
        """
        self._unawaited_runs += 1
        return self._run(clients)

    async def _run[T](self, clients: tuple[Callable[[Journal], Awaitable[T]], ...]) -> list[T]:
        self._unawaited_runs -= 1
        if self._is_running:
            raise RuntimeError("sim.run is already running: pass all concurrent clients to one call")
        if not clients or not all(map(callable, clients)):
            raise TypeError(f"expected async functions that take a journal, got {clients!r}")
        processes = [Process(self._world, next(self._numbers)) for _ in clients]
        results: dict[Process, T] = {}

        async def run_client(process: Process, client: Callable[[Journal], Awaitable[T]]) -> None:
            with process.freezer.enclosing():
                async with self._connect(process.name, process) as journal:
                    results[process] = await _call_async(client, journal)

        self._is_running = self._world.is_storm = self._world.network.is_faulty = True
        try:
            async with trio.open_nursery() as storm:
                storm.start_soon(self._storm, processes)
                async with trio.open_nursery() as nursery:
                    for process, client in zip(processes, clients, strict=True):
                        nursery.start_soon(run_client, process, client)
                storm.cancel_scope.cancel()
        finally:
            self._is_running = False
        return [results[process] for process in processes]

    @asynccontextmanager
    async def open_scheduler(self, name: str, journal: Journal) -> AsyncIterator[Scheduler]:
        """Like ``schedulers.sdk.open_scheduler``, on a client's journal, virtual time and seeded ids."""
        rng = self._world.rng(f"scheduler/{next(self._numbers)}")
        async with follow(journal, lazy=True) as feed:
            yield Scheduler(name, journal, feed, rng=rng, wall=lambda: EPOCH_S + trio.current_time())

    async def add_instance(
        self, name: str, *, cpu: int = 1024, memory: int = 1024, attributes: Mapping[str, str] | None = None
    ) -> None:
        """Register a connected instance in the default cluster. It has no agent: its tasks stay PENDING."""
        cluster = keys.DEFAULT_CLUSTER
        if await self.journal.get(keys.cluster(cluster)) is None:
            await self.journal.offer(offers.create_cluster(cluster))
        instance = records.ContainerInstance(
            registered_resources=records.resources(cpu, memory),
            attributes=records.attributes(attributes or {}),
        )
        revision = await self.journal.offer(offers.register_instance(cluster, name, instance))
        alive = records.Alive(incarnation=name)
        await self.journal.offer(
            offers.connect(
                cluster, name, alive, lease=0, ttl_ms=0, registration=revision, at=revision, grant=False
            )
        )

    async def _storm(self, processes: list[Process]) -> None:
        world = self._world
        try:
            with trio.move_on_after(world.options.storm_s):
                async with trio.open_nursery() as nursery:
                    for name, fault in _NODE_FAULTS.items():
                        if mean_s := getattr(world.options, name):
                            nursery.start_soon(faults.inject_repeatedly, world, name, fault, mean_s)
                    await trio.sleep_forever()
        finally:
            for process in processes:
                process.freezer.thaw()
            world.heal()

    @asynccontextmanager
    async def _connect(
        self, name: str, connector: Connector, config: ClientConfig | None = None
    ) -> AsyncIterator[Journal]:
        world = self._world
        endpoints = [host.endpoint for host in world.hosts.values()]
        rng = world.rng(f"{name}/journal")
        async with connect(endpoints, connector=connector, config=config, rng=rng) as journal:
            # A compaction need not wait: each commit is recorded as it is folded.
            record_calls(journal, world.recorder, name, trio.lowlevel.checkpoint)
            yield journal


async def play(world: World, scenario: Callable[[Simulation], Awaitable[object]]) -> None:
    """Run ``scenario`` on a healthy cluster."""
    world.is_storm = world.network.is_faulty = False
    simulation = Simulation(world)
    connector, patient = SimConnector(world, _SCENARIO_PLACE), ClientConfig(timeout_s=60.0)
    async with simulation._connect("scenario", connector, patient) as simulation.journal:
        await simulation.journal.revision()
        await _call_async(scenario, simulation)
    if simulation._unawaited_runs:  # or the test would pass without its clients
        raise RuntimeError("sim.run ran nothing: write `await sim.run(...)`")


def _call_async[T](function: Callable[[Any], Awaitable[T]], argument: object) -> Awaitable[T]:
    if not inspect.isawaitable(result := function(argument)):
        raise TypeError(f"expected an async function, got {getattr(function, '__name__', function)}")
    return result
