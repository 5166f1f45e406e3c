"""A cluster for the job scheduler, on virtual time: the real fold and controllers, and scripted agents.

Every commit is checked against what must always hold.
"""

from collections import Counter
from dataclasses import replace
from math import inf

from cluster import keys, offers
from cluster.fit.demands import JOB_DIRECTORIES
from cluster.records import (
    ContainerDefinition,
    ContainerInstance,
    DesiredStatus,
    LastStatus,
    QueuedRun,
    TaskDefinition,
    TaskStatus,
    attributes,
    resources,
)
from cluster.records.containers import ResourceRequirement
from cluster.records.jobs import Attempt, Cancellation, Dependency, Job, Step
from cluster.records.shares import UNLIMITED, Share
from journal.offers import Delete, Offer, Put, prefix_range
from schedulers.job.why import waiting
from scripts.replay.virtual import Copy, VirtualCluster

C = "prod"
SLOT = 1024


class World(VirtualCluster):
    def __init__(self, *slots, seed=0, memory=1 << 20):
        """``slots``: of each machine, which are named m0, m1, …"""
        super().__init__(C, seed, 1_000_000.0)
        self.written = 0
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

    def apply(self, commit):
        before = {team: dict(used) for team, used in self.state.used(C).items()}
        super().apply(commit)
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
        self.register(name, record)
        return name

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

    def submit(self, name, *steps, job_id="", **fields):
        self.now += 0.001
        job = Job(name=name, steps=steps, submitted_at=self.now, **fields)
        assert job.problem() is None, job.problem()
        self.must(offers.submit_job(C, job_id or name, job))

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
        self.report(task, replace(self.exit_status(task.task, code), **fields))

    def forget(self, task):
        task = self.state.task(C, task.id)
        job = task.task.job.job if task.task.job and task.instance not in self.old_agents else ""
        where = C, task.instance, task.id
        return self.offer(
            offers.forget(*where, task.desired.revision, task.status, task.observed.revision, job=job)
        )

    def report(self, view, status):
        super().report(
            view, status, replace(view.task, team="") if view.instance in self.old_agents else None
        )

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
                    self.report(task, TaskStatus(last_status=LastStatus.RUNNING, started_at=self.now))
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
