"""The job scheduler as a policy. Its offers, and those of the agents, pass through the journal's own fold."""

from __future__ import annotations

import random
import time
from collections import Counter
from math import inf

from cluster import keys, offers
from cluster.controller import Context
from cluster.keys import Kind, Parsed
from cluster.records import (
    Alive,
    ContainerDefinition,
    ContainerInstance,
    ContainerStatus,
    DesiredStatus,
    LastStatus,
    QueuedRun,
    StopCode,
    TaskDefinition,
    TaskStatus,
    resources,
)
from cluster.records.jobs import Job, JobState, Step
from cluster.records.shares import Share
from cluster.state import ClusterState
from journal.commits import commits
from journal.entries import pack_offers
from journal.limits import Limits
from journal.offers import Offer, Put, pack_batch, pack_offer
from journal.space import Space
from journal.storage.memory import MemoryStorage
from journal.types import Revision, Slot
from schedulers.job.controller import JobController
from scripts.replay.simulation import Attempt, Broken, Simulation
from scripts.replay.trace import MACHINE, Array

CLUSTER = "replay"
EPOCH_S = float(1 << 20)
"""The scheduler's clock at the trace's second 0."""
ROUNDS_AT_ONCE_MAX = 10_000
"""More without time passing: it never settles."""
_LIMITS = Limits()


class Real:
    def __init__(self, simulation: Simulation, seed: int, *, preemptible: bool = True) -> None:
        self.rounds_s: list[float] = []
        """The CPU time of each round, with that of noting the changes that led to it."""
        self.holds: Counter[str] = Counter()
        """How many were ``taken`` and ``used``, as ``preempting taken`` or ``waiting used``."""
        self._simulation, self._rng, self._preemptible = simulation, random.Random(seed), preemptible
        self._space, self._state, self._controller = Space(MemoryStorage()), ClusterState(), JobController()
        self._arrays = {array.name: array for array in simulation.scenario.arrays}
        self._attempts: dict[str, Attempt] = {}
        self._tasks: dict[Attempt, str] = {}
        self._held: dict[tuple[str, str], tuple[str, Array]] = {}
        self._changed: list[Parsed] = []
        self._wake_s = 0.0
        for machine in map(str, range(simulation.scenario.machines)):
            record = ContainerInstance(registered_resources=resources(MACHINE, MACHINE))
            self._commit(offers.register_instance(CLUSTER, machine, record))
            self._commit(Offer((Put(keys.alive(CLUSTER, machine), Alive(incarnation="1").pack()),)))
        for name, team in simulation.scenario.teams.items():
            share = Share(
                weight=float(team.weight),
                guaranteed=team.guaranteed._asdict() if team.guaranteed else {},
                maximum=team.maximum._asdict() if team.maximum else {},
                priority_max=team.ceiling,
            )
            self._commit(offers.set_share(self._state, CLUSTER, name, share))

    @property
    def _now(self) -> float:
        return EPOCH_S + self._simulation.now

    def submitted(self, array: Array) -> None:
        (cpu, memory), main = array.size, ContainerDefinition(name="main")
        definition = TaskDefinition(
            family=array.name, revision=1, container_definitions=(main,), cpu=cpu, memory=memory
        )
        self._commit(Offer((Put(keys.task_definition(definition.name), definition.pack()),)))
        run = QueuedRun(task_definition=definition.name, count=len(array.durations_s))
        step = Step(name="tasks", run=run, preemptible=self._preemptible)
        job = Job(
            name=array.name, steps=(step,), team=array.team, priority=array.priority, submitted_at=self._now
        )
        self._commit(offers.submit_job(CLUSTER, array.name, job))

    def exited(self, attempt: Attempt) -> None:
        view = self._state.task(CLUSTER, self._tasks.pop(attempt))
        assert view is not None and view.desired is not None
        del self._attempts[view.id]
        status = TaskStatus(
            last_status=LastStatus.STOPPED,
            containers=(ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=0),),
            stop_code=view.task.stop_code or StopCode.ESSENTIAL_CONTAINER_EXITED,
            stopped_reason=view.task.stopped_reason,
            started_at=view.task.created_at,
            stopped_at=self._now,
        )
        where = CLUSTER, view.instance, view.id
        self._commit(
            offers.report(
                *where, view.task, view.desired.revision, status, before=None, before_revision=Revision(0)
            )
        )

    def decide(self) -> float:
        controller, context = self._controller, Context(self._state, self._now, self._rng, self._now)
        for _ in range(ROUNDS_AT_ONCE_MAX):
            began = time.process_time()
            changed, self._changed = [it for it in self._changed if it.kind in controller.kinds], []
            is_due = [key for each in changed for key in controller.keys_for(context, each)]
            if not is_due and self._simulation.now < self._wake_s:
                return self._wake_s
            result = controller.reconcile(context, (CLUSTER,))
            self.rounds_s.append(time.process_time() - began)
            self._wake_s = inf if result.wake_at is None else result.wake_at - EPOCH_S
            for name, part in result.parts.items():
                if isinstance(part, Exception):
                    raise part
                self._commit(part)
                result.on_accepted(name)
        raise Broken(f"at {self._simulation.now:.0f} s, the scheduler never settles")

    def check_end(self) -> None:
        """Raise ``Broken`` unless the journal agrees that all is done."""
        for name in self._state.jobs(CLUSTER):
            if (view := self._state.job(CLUSTER, name)) and view.state is not JobState.SUCCEEDED:
                raise Broken(f"job {self._arrays[name].job} is {view.state} though its tasks have finished")
        if self._held or self._state.charges(CLUSTER):
            raise Broken("holds or charges are left though every task has finished")

    def _commit(self, offer: Offer) -> None:
        """There is one scheduler, and it is never behind, so no offer has a reason to be rejected."""
        packed = pack_offer(1, offer)
        operations = sum(map(len, (offer.mutations, offer.reads, offer.ranges, offer.expect)))
        if operations > _LIMITS.offer_operations_max or len(packed) > _LIMITS.offer_bytes_max:
            raise Broken(f"at {self._simulation.now:.0f} s, offer {offer.label!r} is too large")
        slot, entry = Slot(self._space.applied + 1), pack_offers(0, [pack_batch(b"", 0, 0, [packed])])
        folded = self._space.fold(slot, entry)
        if not isinstance(verdict := folded.verdicts[0][0], int):
            raise Broken(f"at {self._simulation.now:.0f} s, offer {offer.label!r} was rejected: {verdict}")
        for commit in commits(slot, entry, folded.outcome):
            self._state.apply(commit)
            changed = [parsed for change in commit.changes if (parsed := keys.parse(change.key))]
            self._changed += changed
            started = {self._follow(it.task) for it in changed if it.kind is Kind.TASK}
            if any(it.kind is Kind.HOLD for it in changed):
                self._note_holds(started)

    def _follow(self, task: str) -> Array | None:
        """Do what an agent would; return the array of a task that this starts."""
        view = self._state.task(CLUSTER, task)
        assert view is not None and view.task.job is not None
        if view.task.desired_status is DesiredStatus.STOPPED:
            self._simulation.preempt(self._attempts[task])
            return None
        array = self._arrays[view.task.job.job]
        attempt = self._simulation.start(array, view.task.job.index, int(view.instance))
        self._attempts[task], self._tasks[attempt] = attempt, task
        return array

    def _note_holds(self, started: set[Array | None]) -> None:
        held = {
            (machine, name): (
                "preempting" if at.record.preempts else "waiting",
                self._arrays[at.record.claimant.split("/")[1]],
            )
            for machine, holds in self._state.room_held(CLUSTER).items()
            for name, at in holds.items()
        }
        self.holds.update(f"{kind} taken" for key, (kind, _) in held.items() if key not in self._held)
        released = (each for key, each in self._held.items() if key not in held)
        self.holds.update(f"{kind} used" for kind, array in released if array in started)
        self._held, self._simulation.held = held, {array for _, array in held.values()}
        self._simulation.held_machines = {int(machine) for machine, _ in held}
