"""Machine nemesis: injects faults into one machine at a time, concurrently with the process faults.

The journal must accept writes throughout. After each fault, the machine and the services must recover.
"""

import itertools
import random
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import trio
from trio.to_thread import run_sync

from cluster import keys, offers
from cluster.feed import Feed
from cluster.keys import DEFAULT_CLUSTER
from cluster.state import ClusterState
from journal.client import Journal
from journal.errors import JournalError
from schedulers.run_task import define_command
from tests.chaos.background import Background
from tests.chaos.invariants import Broken, are_services_at_full_count
from tests.chaos.kills import SCHEDULERS, ProcessNemesis
from tests.chaos.machines import probes
from tests.chaos.machines.cluster import MachineCluster, programs_of
from tests.chaos.machines.outages import GRACE_S, Fault, Outage
from tests.chaos.machines.probes import GREEDY, WITNESS

RECOVERY_S = 120.0
PUT_EVERY_S = 0.5
LEASE_S = 10.0
"""The agents' lease TTL. After it, schedulers wait a grace period before they replace an agent's tasks."""
CALM_S = (3.0, 12.0)
"""The minimum and maximum pause between machine faults. Journal nodes may be killed at random only during
this pause, or while the faulty machine runs no node."""
OFF_S = (1.0, 15.0)
SHORT_CUT_S = (3.0, GRACE_S / 2)
LONG_CUT_S = LEASE_S + GRACE_S + 5
FULL_S = (10.0, 20.0)
LEFT_BYTES = (0, 0, 32 << 20)
"""The choices for the free space that a full-disk fault leaves."""


def schedule(
    rng: random.Random, servers: Sequence[int], machines: Sequence[int]
) -> Iterator[tuple[Fault, int]]:
    """Yield (fault, machine) pairs forever, in rounds that contain each fault once. Every other round targets
    only ``servers``, the machines that run a journal node."""
    for victims in itertools.cycle((servers, machines)):
        yield from ((fault, rng.choice(victims)) for fault in rng.sample(list(Fault), len(Fault)))


class MachineNemesis(Background):
    """Injects machine faults in the background until ``stop``, which waits for the current fault to end."""

    def __init__(
        self, cluster: MachineCluster, kills: ProcessNemesis, file: Path, seed: int, outages: list[Outage]
    ) -> None:
        """``file`` is the log that jobs write to. Each fault is appended to ``outages``."""
        self.outages = outages
        self._machines, self._kills, self._file, self._rng = cluster, kills, file, random.Random(seed)
        self._current = ""
        super().__init__(cluster)

    async def _work(self, journal: Journal, feed: Feed) -> None:
        self._journal, self._feed, nodes = journal, feed, self._machines.nodes
        for fault, machine in schedule(self._rng, nodes, sorted(self._machines.disks)):
            if await self._sleep_or_stop(self._rng.uniform(*CALM_S)):
                return
            self._current = f"{fault} of machine {machine}"
            majority = [f"node-{node}" for node in nodes if machine in nodes]
            # Keep one scheduler up: a restarted scheduler would begin the grace period again.
            timekeeper = [f"scheduler-{machine % SCHEDULERS + 1}"] if fault is Fault.LONG_CUT else []
            self._kills.spare([*programs_of(machine), *majority, *timekeeper])
            await self._until("its programs do not run", lambda _state: self._kills.are_spared_up())
            if majority:
                await self._until_caught_up(nodes)
            await self._inject(fault, machine)
            self._kills.spare(())

    async def _inject(self, fault: Fault, machine: int) -> None:
        instance = self._machines.instance_of(machine) or ""
        command = probes.witness_command(str(self._file), str(self._file.parent))
        witness = await self._submit(WITNESS, machine, command)
        task = keys.attempt_task(witness, WITNESS, 0, 1)
        await self._until(f"job {witness} does not start", lambda state: _is_running(state, task))
        self._kills.note(fault, self._current)
        began = time.time()
        connections = await self._apply_fault(fault, machine, instance)
        await run_sync(self._machines.repair_links)
        await run_sync(self._machines.start_programs, machine)
        self._file.with_name(witness).touch()
        await self._until(f"job {witness} does not end", lambda state: _has_ended(state, witness))
        await self._until("the services do not come back", are_services_at_full_count)
        if machine in self._machines.nodes:
            await self._until_caught_up([machine])
        self.outages.append(Outage(fault, instance, began, time.time(), connections))
        self._kills.tell(f"machine {machine} has recovered after {time.time() - began:.1f} s")

    async def _apply_fault(self, fault: Fault, machine: int, instance: str) -> int:
        """Inject one fault; return the number of balancer connections that it cut."""
        machines = self._machines
        if fault is Fault.FULL_DISK:
            await self._fill_disk(machine)
            return 0
        if fault in probes.EVICTIONS:
            claim_mib = probes.CLAIM_MIB if fault is Fault.EXCEEDED_CLAIM else None
            job = await self._submit(GREEDY, machine, probes.GREEDY_COMMAND, claim_mib)
            await self._until(f"job {job} is not stopped", lambda state: _has_ended(state, job))
            self._require_running(programs_of(machine))
            return 0
        if fault is Fault.REBOOT and (left := await run_sync(machines.shut_down, machine)):
            raise Broken(f"{self._current}: {left[0]} has not stopped")
        connections = await run_sync(machines.cut_link, machine)
        if fault is Fault.SHORT_CUT:
            await self._write_for(self._rng.uniform(*SHORT_CUT_S))
        elif fault is Fault.LONG_CUT:
            await self._write_for(LONG_CUT_S)
            await self._until(
                "its tasks are not replaced",
                lambda state: are_services_at_full_count(state, without=instance),
            )
        else:
            await run_sync(machines.power_off, machine)
            await self._write_for(self._rng.uniform(*OFF_S))
            await run_sync(machines.power_on, machine)
        return connections

    async def _fill_disk(self, machine: int) -> None:
        disk, left_bytes = self._machines.disks[machine], self._rng.choice(LEFT_BYTES)
        await run_sync(disk.fill, left_bytes)
        await self._write_for(self._rng.uniform(*FULL_S))
        # As in ``synod.chaos.faults``, a node may exit if its disk is completely full.
        self._require_running(programs_of(machine) if left_bytes else [f"agent-{machine}"])
        await run_sync(disk.empty)

    def _require_running(self, programs: Sequence[str]) -> None:
        for name in programs:
            if (code := self._machines.exit_code(name)) is not None:
                raise Broken(f"{self._current}: {name} exited with code {code}")

    async def _submit(
        self, name: str, machine: int, command: Sequence[str], disk_mib: int | None = None
    ) -> str:
        definition = await define_command(
            self._journal, self._feed, command, wall=time.time, cpu=64, memory=64, family=name
        )
        job_id = probes.job_id(name, len(self.outages))
        job = probes.job_on(machine, name, definition.name, time.time(), disk_mib)
        await self._journal.offer(offers.submit_job(DEFAULT_CLUSTER, job_id, job))
        return job_id

    async def _until_caught_up(self, nodes: Sequence[int]) -> None:
        revision = self._feed.state.revision

        def have_caught_up(_state: ClusterState) -> bool:
            statuses = [view.said for view in self._machines.status() if view.node in nodes]
            return all(status is not None and status.revision > revision for status in statuses)

        await self._until("a node does not catch up", have_caught_up)

    async def _write_for(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._write_until(lambda _state: False)

    async def _until(self, problem: str, is_done: Callable[[ClusterState], bool]) -> None:
        with trio.move_on_after(RECOVERY_S):
            return await self._write_until(is_done)
        raise Broken(f"{self._current}: {problem} within {RECOVERY_S:g} s")

    async def _write_until(self, is_done: Callable[[ClusterState], bool]) -> None:
        while not is_done(self._feed.state):
            await require_write(self._journal, self._current)
            await trio.sleep(PUT_EVERY_S)


async def require_write(journal: Journal, fault: str) -> None:
    """Raise ``Broken`` unless the journal accepts a put. The put is shielded from cancellation, so a write
    that stalls during ``fault`` is not abandoned when the fault ends."""
    try:
        with trio.CancelScope(shield=True):
            await journal.put(b"chaos/write", b"1")
    except JournalError as error:
        raise Broken(f"{fault}: a write failed: {error}") from error


def _is_running(state: ClusterState, task: str) -> bool:
    view = state.task(DEFAULT_CLUSTER, task)
    return view is not None and view.last_status == "RUNNING"


def _has_ended(state: ClusterState, job: str) -> bool:
    view = state.job(DEFAULT_CLUSTER, job)
    return view is not None and view.state.has_ended
