"""The job scheduler as a policy: the simulation's machines are its agents."""

import time
from collections import Counter

from cluster import keys, offers
from cluster.fit.demands import RELAYS
from cluster.keys import Kind
from cluster.records import (
    ContainerDefinition,
    ContainerInstance,
    DesiredStatus,
    QueuedRun,
    TaskDefinition,
    attributes,
    resources,
)
from cluster.records.jobs import Job, JobState, Step
from cluster.records.shares import Share
from cluster.state import TaskView
from journal.commits import Commit
from journal.offers import Offer, Put
from scripts.replay.relays import Relays
from scripts.replay.simulation import Attempt, Broken, Simulation
from scripts.replay.trace import MACHINE, Array
from scripts.replay.virtual import Copy, VirtualCluster

CLUSTER = "replay"
EPOCH_S = float(1 << 20)
"""The scheduler's clock at the trace's second 0."""
ROUNDS_AT_ONCE_MAX = 10_000
"""More without time passing: it never settles."""


class Real(VirtualCluster):
    def __init__(self, simulation: Simulation, seed: int, *, preemptible: bool = True) -> None:
        super().__init__(CLUSTER, seed, EPOCH_S)
        self.rounds_s: list[float] = []
        """The CPU time of each round, with that of following the commits that led to it."""
        self.holds: Counter[str] = Counter()
        """How many were ``taken`` and ``used``, as ``preempting taken`` or ``waiting used``."""
        self.longest_preempting_s = 0.0
        """Of the holds for which tasks were stopped."""
        self._simulation, self._preemptible = simulation, preemptible
        self._arrays = {array.name: array for array in simulation.scenario.arrays}
        self._attempts: dict[str, Attempt] = {}
        self._tasks: dict[Attempt, str] = {}
        self._held: dict[tuple[str, str], tuple[str, Array]] = {}
        self.relays = Relays(self, self._start)
        record = ContainerInstance(
            registered_resources=resources(MACHINE, MACHINE), attributes=attributes({RELAYS: ""})
        )
        for machine in map(str, range(simulation.scenario.machines)):
            self.register(machine, record)
        for name, team in simulation.scenario.teams.items():
            share = Share(
                weight=float(team.weight),
                guaranteed=team.guaranteed._asdict() if team.guaranteed else {},
                maximum=team.maximum._asdict() if team.maximum else {},
                priority_max=team.ceiling,
            )
            self.must(offers.set_share(self.state, CLUSTER, name, share))
        self._scheduler = Copy(self)

    def submitted(self, array: Array) -> None:
        self.now = EPOCH_S + self._simulation.now
        (cpu, memory), main = array.size, ContainerDefinition(name="main")
        definition = TaskDefinition(
            family=array.name, revision=1, container_definitions=(main,), cpu=cpu, memory=memory
        )
        self.must(Offer((Put(keys.task_definition(definition.name), definition.pack()),)))
        run = QueuedRun(task_definition=definition.name, count=len(array.durations_s))
        step = Step(name="tasks", run=run, preemptible=self._preemptible)
        job = Job(
            name=array.name, steps=(step,), team=array.team, priority=array.priority, submitted_at=self.now
        )
        self.must(offers.submit_job(CLUSTER, array.name, job))

    def exited(self, attempt: Attempt) -> None:
        self.now = EPOCH_S + self._simulation.now
        view = self.state.task(CLUSTER, self._tasks.pop(attempt))
        assert view is not None
        del self._attempts[view.id]
        if self.relays.has(view.id):
            self.relays.exited(view.id, self.exit_status(view.task, 0))
        else:
            self.report(view, self.exit_status(view.task, 0))

    def decide(self) -> float:
        self.now, scheduler = EPOCH_S + self._simulation.now, self._scheduler
        for _ in range(ROUNDS_AT_ONCE_MAX):
            self.relays.tend()
            if scheduler.wake_at > self.now:
                return min(scheduler.wake_at, self.relays.wake_at) - EPOCH_S
            began = time.process_time()
            scheduler.follow()
            decided = scheduler.decide()
            self.rounds_s.append(time.process_time() - began)
            scheduler.submit(decided)
            if self.rejected:  # there is one scheduler, and it is never behind
                raise Broken(f"at {self._simulation.now:.0f} s, an offer was rejected: {self.rejected[0]}")
        raise Broken(f"at {self._simulation.now:.0f} s, the scheduler never settles")

    def check_end(self) -> None:
        """Raise ``Broken`` unless the journal agrees that all is done."""
        for name in self.state.jobs(CLUSTER):
            if (view := self.state.job(CLUSTER, name)) and view.state is not JobState.SUCCEEDED:
                raise Broken(f"job {self._arrays[name].job} is {view.state} though its tasks have finished")
        if self._held or self.state.charges(CLUSTER):
            raise Broken("holds or charges are left though every task has finished")
        if any(self.state.used(CLUSTER).values()):
            raise Broken("room is claimed though every task has finished")

    def apply(self, commit: Commit) -> None:
        before = (at.record for holds in self.state.room_held(CLUSTER).values() for at in holds.values())
        ages_s = (self.now - hold.taken_at for hold in before if hold.preempts)
        self.longest_preempting_s = max([self.longest_preempting_s, *ages_s])
        super().apply(commit)
        changed = [parsed for change in commit.changes if (parsed := keys.parse(change.key))]
        started = {self._follow(it.task) for it in changed if it.kind is Kind.TASK}
        if any(it.kind is Kind.HOLD for it in changed):
            self._note_holds(started)

    def _follow(self, task: str) -> Array | None:
        """Do what an agent would; return the array of a task that this starts."""
        view = self.state.task(CLUSTER, task)
        if view is None:  # handed back
            return None
        if attempt := self._attempts.get(task):
            if view.task.desired_status is DesiredStatus.STOPPED and attempt.preempted_s is None:
                self._simulation.preempt(attempt)
        elif not self.relays.has(task):
            if not view.task.claim_of:
                return self._start(view)
            self.relays.add(view)
        return None

    def _start(self, view: TaskView) -> Array:
        assert view.task.job is not None
        array = self._arrays[view.task.job.job]
        attempt = self._simulation.start(array, view.task.job.index, int(view.instance))
        self._attempts[view.id], self._tasks[attempt] = attempt, view.id
        return array

    def _note_holds(self, started: set[Array | None]) -> None:
        held = {
            (machine, name): (
                "preempting" if at.record.preempts else "waiting",
                self._arrays[at.record.claimant.split("/")[1]],
            )
            for machine, holds in self.state.room_held(CLUSTER).items()
            for name, at in holds.items()
        }
        self.holds.update(f"{kind} taken" for key, (kind, _) in held.items() if key not in self._held)
        released = (each for key, each in self._held.items() if key not in held)
        self.holds.update(f"{kind} used" for kind, array in released if array in started)
        self._held, self._simulation.held = held, {array for _, array in held.values()}
        self._simulation.held_machines = {int(machine) for machine, _ in held}
