"""A cluster with one schedule, on virtual time."""

from __future__ import annotations

from cluster import keys, offers
from cluster.offers.schedules import put_schedule
from cluster.records import (
    ContainerDefinition,
    ContainerStatus,
    LastStatus,
    QueuedRun,
    Schedule,
    TaskDefinition,
    TaskStatus,
    task_of,
)
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from schedulers.job.runs import task_id
from schedulers.schedule.decide import decide
from schedulers.schedule.zones import zone_of
from tests.cluster.naive import NaiveJournal, Refused

CLUSTER = "c"
JOB = TaskDefinition(
    family="job", revision=1, cpu=1, memory=1, container_definitions=(ContainerDefinition(name="main"),)
)


class Copy:
    """A scheduler that has heard so much of the journal."""

    def __init__(self):
        self.state, self.heard = ClusterState(), 0

    def hear(self, journal, count=None):
        for commit in journal.commits[self.heard : None if count is None else self.heard + count]:
            self.state.apply(commit)
            self.heard += 1


class World:
    def __init__(self, copies=1, **schedule):
        self.journal = NaiveJournal()
        self.journal.offer(offers.create_cluster(CLUSTER))
        self.journal.offer(offers.register_task_definition(JOB))
        self.copies = [Copy() for _ in range(copies)]
        self.started = []
        schedule = {"run": QueuedRun(task_definition="job", count=1), **schedule}
        self.journal.offer(put_schedule(CLUSTER, "s", Schedule(**schedule), 0))

    @property
    def view(self):
        self.copies[0].hear(self.journal)
        return self.copies[0].state.schedule(CLUSTER, "s")

    def runs(self):
        return {name: (at.record.state, at.record.reason) for name, at in self.view.runs.items()}

    def step(self, copy, now):
        """Let a copy decide from what it has heard; return when it is to be woken, None after an offer."""
        view = copy.state.schedule(CLUSTER, "s")
        if view is None:
            return float("inf")
        step = decide(view, copy.state, now, zone_of)
        if step.offer is None:
            return float("inf") if step.wake_at is None else step.wake_at
        try:
            self.journal.offer(step.offer)
        except Refused:
            pass
        return None

    def settle(self, now):
        """Let all copies decide until there is nothing left to do; return when there is."""
        while True:
            for copy in self.copies:
                copy.hear(self.journal)
            if None not in (wakes := [self.step(copy, now) for copy in self.copies]):
                return min(wakes)

    def queue(self):
        self.copies[0].hear(self.journal)
        return dict(self.copies[0].state.queue(CLUSTER))

    def place(self, now, exit_code=None):
        """Give every queued run its task, which ends at once with ``exit_code``, or (None) runs on."""
        for name, at in self.queue().items():
            self.started.append(at.record.submitted_at)
            key = "i", task_id(name, 0)
            status = LastStatus.RUNNING if exit_code is None else LastStatus.STOPPED
            container = ContainerStatus(name="main", last_status=status, exit_code=exit_code)
            told = TaskStatus(last_status=status, containers=(container,), stopped_at=now)
            task = Put(keys.task(CLUSTER, *key), task_of(JOB, created_at=now).pack())
            report = Put(keys.status(CLUSTER, *key), told.pack())
            self.journal.offer(Offer((Delete(keys.queued(CLUSTER, name)), task, report)))

    def forget(self):
        """Delete the records of all tasks, as agents do after some hours."""
        self.copies[0].hear(self.journal)
        for task in self.copies[0].state.tasks(CLUSTER):
            key = task.instance, task.id
            self.journal.offer(Offer((Delete(keys.task(CLUSTER, *key)), Delete(keys.status(CLUSTER, *key)))))
