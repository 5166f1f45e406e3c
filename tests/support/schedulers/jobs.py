"""A cluster for the job scheduler, on virtual time: the real fold and controllers, and scripted agents.

Every commit is checked against what must always hold.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace
from math import inf

from cluster import keys, offers
from cluster.controller import Context
from cluster.demands import JOB_DIRECTORIES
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
    attributes,
    resources,
)
from cluster.records.containers import ResourceRequirement
from cluster.records.jobs import Attempt, Cancellation, Dependency, Job, Step
from cluster.records.shares import UNLIMITED, Share
from cluster.state import ClusterState
from journal.commits import commits
from journal.entries import pack_offers
from journal.limits import Limits
from journal.offers import Delete, Offer, Put, pack_batch, pack_offer, prefix_range
from journal.space import Space
from journal.storage.memory import MemoryStorage
from schedulers.job.controller import JobController
from schedulers.job.quotas import QuotaController
from schedulers.job.why import waiting
from tests.support.controllers import concerned

C = "prod"
SLOT = 1024
GRACE_S = 60.0


class Copy:
    """One scheduler process. It hears of commits when it ``follow``s, so it can lag."""

    def __init__(self, world):
        self.world, self.state, self.heard = world, world.state.fork(), len(world.commits)
        self.controllers = [JobController(grace_s=GRACE_S), QuotaController()]
        self.due, self.timers = [set(), set()], [{}, {}]
        for controller, due in zip(self.controllers, self.due, strict=True):
            due.update(controller.keys(self.context()))

    def context(self):
        return Context(self.state, self.world.now, self.world.rng, self.world.now)

    def follow(self):
        for commit in self.world.commits[self.heard :]:
            self.state.apply(commit)
            for controller, due in zip(self.controllers, self.due, strict=True):
                due.update(concerned(controller, self.context(), [each.key for each in commit.changes]))
        self.heard = len(self.world.commits)

    def decide(self):
        """Return the offers of one round."""
        found = []
        for controller, due, timers in zip(self.controllers, self.due, self.timers, strict=True):
            for key in sorted(due | {key for key, at in timers.items() if at <= self.world.now}):
                result = controller.reconcile(self.context(), key)
                timers[key] = inf if result.wake_at is None else result.wake_at
                for name, part in [*(("", each) for each in result.offers), *result.parts.items()]:
                    if isinstance(part, Exception):
                        raise part
                    found.append((part, lambda result=result, name=name: result.on_accepted(name)))
                (due.add if result.offers or result.parts else due.discard)(key)
        return found

    def submit(self, found):
        for offer, accepted in found:
            if isinstance(self.world.offer(offer), int):
                accepted()

    @property
    def wake_at(self):
        if any(self.due) or self.heard < len(self.world.commits):
            return self.world.now
        return min((at for timers in self.timers for at in timers.values()), default=inf)


class World:
    def __init__(self, *slots, seed=0, memory=1 << 20):
        """``slots``: of each machine, which are named m0, m1, …"""
        self.space, self.state, self.commits = Space(MemoryStorage()), ClusterState(), []
        self.now, self.rng = 1_000_000.0, random.Random(seed)
        self.rejected, self.written = [], 0
        self.started, self.stopped = [], []
        """Tasks in the order in which they were placed, and in which a scheduler asked them to stop."""
        self.script = lambda _task: (inf, 0)
        """Returns how long a task runs, and its exit code or the fields of its status."""
        self.stop_s, self.old_agents = 0.0, set()
        self._ends, self._stop_asked, self._machines = {}, {}, 0
        for each in slots:
            self.machine(each, memory)
        self.copies = [Copy(self)]

    # -- the journal ------------------------------------------------------------------------

    def offer(self, offer):
        packed, limits = pack_offer(1, offer), Limits()
        assert (
            sum(map(len, (offer.mutations, offer.reads, offer.ranges, offer.expect)))
            <= limits.offer_operations_max
        )
        assert len(packed) <= limits.offer_bytes_max
        slot, entry = self.space.applied + 1, pack_offers(0, [pack_batch(b"", 0, 0, [packed])])
        folded = self.space.fold(slot, entry)
        for commit in commits(slot, entry, folded.outcome):
            self._apply(commit)
        verdict = folded.verdicts[0][0]
        if not isinstance(verdict, int):
            self.rejected.append((offer.label, verdict))
        return verdict

    def must(self, offer):
        assert isinstance(verdict := self.offer(offer), int), verdict

    def _apply(self, commit):
        before = {team: dict(used) for team, used in self.state.used(C).items()}
        self.state.apply(commit)
        self.commits.append(commit)
        self.written += sum(len(each.key) + len(each.value or b"") for each in commit.changes)
        parsed = [each for change in commit.changes if (each := keys.parse(change.key))]
        for task in [self.state.task(C, each.task) for each in parsed if each.kind is keys.Kind.TASK]:
            if task and task.task.desired_status is DesiredStatus.RUNNING:
                assert task.id not in self._ends, "placed twice"
                self._ends[task.id] = None
                self.started.append(task)
            elif task and task.id not in self._stop_asked:
                self._stop_asked[task.id] = self.now
                self.stopped.append(task)
        for instance in {each.instance for each in parsed if each.kind is keys.Kind.CAPACITY}:
            view, claimed = self.state.instance(C, instance), self.state.claimed(C, instance)
            assert claimed.cpu + view.capacity.record.cpu == view.record.cpu
            tasks = [each.task for each in self.state.live_tasks(C, instance)]
            assert sum(each.cpu for each in tasks) <= view.record.cpu, "oversubscribed"
            assert sum(each.memory for each in tasks) <= view.record.memory, "oversubscribed"
        for team, at in self.state.shares(C).items():
            for name, used in self.state.used(C).get(team, {}).items():
                most = max(at.record.maximum.get(name, UNLIMITED), before.get(team, {}).get(name, 0))
                assert used <= most, f"team {team} is over its maximum of {name}"

    def scan(self, prefix):
        items, _ = self.space.scan(*prefix_range(prefix), None, limit_keys=100_000, limit_bytes=2**30)
        return {key: record.value for key, record in items if record.value is not None}

    # -- people -----------------------------------------------------------------------------

    def machine(self, slots, memory=1 << 20, gpus=0):
        name, self._machines = f"m{self._machines}", self._machines + 1
        has = resources(slots * SLOT, memory, named={"GPU": gpus} if gpus else {})
        record = ContainerInstance(
            registered_resources=has, attributes=attributes({JOB_DIRECTORIES.attribute: ""})
        )
        self.must(offers.register_instance(C, name, record))
        self.connect(name)
        return name

    def connect(self, name):
        self.must(Offer((Put(keys.alive(C, name), Alive(incarnation="a").pack()),)))

    def disconnect(self, name):
        self.must(Offer((Delete(keys.alive(C, name)),)))

    def share(self, team, **fields):
        self.must(offers.set_share(self.state, C, team, Share(**fields)))

    def define(self, slots=1, memory=1, gpus=0):
        family = f"d-{int(slots * SLOT)}-{memory}-{gpus}"
        if self.state.definition(family) is None:
            needs = (ResourceRequirement(type="GPU", value=str(gpus)),) if gpus else ()
            main = ContainerDefinition(name="main", resource_requirements=needs)
            size = {"cpu": int(slots * SLOT), "memory": memory}
            record = TaskDefinition(family=family, revision=1, container_definitions=(main,), **size)
            self.must(Offer((Put(keys.task_definition(record.name), record.pack()),)))
        return f"{family}:1"

    def step(self, name="s", count=1, *, slots=1, memory=1, gpus=0, after=(), priority=0, run=(), **fields):
        definition = self.define(slots, memory, gpus)
        tasks = QueuedRun(task_definition=definition, count=count, priority=priority, **dict(run))
        after = tuple(Dependency(step=each) if isinstance(each, str) else each for each in after)
        return Step(name=name, run=tasks, after=after, **fields)

    def submit(self, name, *steps, **fields):
        self.now += 0.001
        job = Job(name=name, steps=steps, submitted_at=self.now, **fields)
        assert job.problem() is None, job.problem()
        self.must(offers.submit_job(C, name, job))

    def cancel(self, name, **fields):
        self.must(offers.cancel_job(self.job(name), Cancellation(reason="Cancelled by a test", **fields)))

    def restart(self):
        self.copies = [Copy(self) for _ in self.copies]

    # -- what they see ------------------------------------------------------------------------

    def job(self, name):
        return self.state.job(C, name)

    def running(self, job=None):
        tasks = (task for name in self.state.instance_ids(C) for task in self.state.live_tasks(C, name))
        return [
            it for it in tasks if not it.task.abandoned and job in (None, it.task.job and it.task.job.job)
        ]

    def by_team(self):
        return dict(Counter(each.task.team for each in self.running()))

    def starts(self, job=None, step=None):
        links = (each.task.job for each in self.started if each.task.job)
        return [each for each in links if job in (None, each.job) and step in (None, each.step)]

    def attempts(self, job):
        return [Attempt.unpack(value) for value in self.scan(keys.Kind.ATTEMPT.key(C, job)).values()]

    def outcomes(self, job, step=None):
        return [str(each.outcome) for each in self.attempts(job) if step in (None, each.step)]

    def holds(self):
        return [(name, at.record) for name, holds in self.state.room_held(C).items() for at in holds.values()]

    def why(self, job):
        return "; ".join(each.reason for each in waiting(self.state, C, self.now) if each.job == job)

    def charged(self, team):
        """Return the tasks that a team's quota counts."""
        most = self.state.shares(C)[team].record.maximum.get("tasks", UNLIMITED)
        return most - self.state.quota(C, team).record.left("tasks")

    # -- agents -----------------------------------------------------------------------------

    def finish(self, task, end=0):
        """Report that a task has stopped, with an exit code or these fields."""
        task = self.state.task(C, task.id)
        code, fields = (end, {}) if isinstance(end, int) else (end.get("exit_code"), dict(end))
        fields.pop("exit_code", None)
        status = TaskStatus(
            last_status=LastStatus.STOPPED,
            containers=(ContainerStatus(name="main", last_status=LastStatus.STOPPED, exit_code=code),),
            stop_code=task.task.stop_code or StopCode.ESSENTIAL_CONTAINER_EXITED,
            stopped_reason=task.task.stopped_reason or "Essential container in task exited",
            started_at=None if code is None else task.task.created_at,
            stopped_at=self.now,
        )
        self._report(task, replace(status, **fields))

    def forget(self, task):
        task = self.state.task(C, task.id)
        job = task.task.job.job if task.task.job and task.instance not in self.old_agents else ""
        where = C, task.instance, task.id
        return self.offer(
            offers.forget(*where, task.desired.revision, task.status, task.observed.revision, job=job)
        )

    def _report(self, view, status):
        task = replace(view.task, team="") if view.instance in self.old_agents else view.task
        before = {"before": view.status, "before_revision": view.observed.revision if view.observed else 0}
        self.must(offers.report(C, view.instance, view.id, task, view.desired.revision, status, **before))

    def act(self):
        """Let the connected agents do what is due; return when something is due next."""
        due = inf
        for name in self.state.instance_ids(C):
            for task in self.state.live_tasks(C, name) if self.state.instance(C, name).connected else ():
                if self._ends[task.id] is None:
                    seconds, end = self.script(task)
                    self._ends[task.id] = self.now + seconds, end
                at, end = self._ends[task.id]
                if task.id in self._stop_asked and self._stop_asked[task.id] + self.stop_s < at:
                    at, end = self._stop_asked[task.id] + self.stop_s, 0  # it exits 0 on SIGTERM
                if at <= self.now:
                    self.finish(task, end)
                    continue
                due = min(due, at)
                if task.status is None:
                    self._report(task, TaskStatus(last_status=LastStatus.RUNNING, started_at=self.now))
        return due

    def run(self, seconds=0.0, until=lambda: False):
        """Let time pass. Copies decide on the same revision, so they collide."""
        end = self.now + seconds
        for _ in range(5_000):
            due = self.act()
            for copy in self.copies:
                copy.follow()
            for copy, found in [(copy, copy.decide()) for copy in self.copies]:
                copy.submit(found)
            due = min([due, *(copy.wake_at for copy in self.copies)])
            if until():
                return
            if due > end:
                self.now = end
                return
            self.now = max(self.now, due)
        raise AssertionError(f"it never settles: {self.rejected[-3:]} {self.commits[-1]}")

    def complete(self, job, within_s=100_000.0):
        """Run until a job has ended; return its state."""
        self.run(within_s, until=lambda: self.job(job).state.has_ended)
        return str(self.job(job).state)
