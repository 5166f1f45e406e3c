"""A cluster with one schedule, on virtual time."""

from cluster import keys, offers
from cluster.offers.schedules import put_schedule
from cluster.records import ContainerDefinition, QueuedRun, Schedule, TaskDefinition
from cluster.records.jobs import JobState, JobStatus
from cluster.state import ClusterState
from cluster.syntax.time_zones import zone_of
from journal.offers import Delete, Offer, Put
from schedulers.schedule.decide import decide
from scripts.replay.virtual import VirtualCluster

CLUSTER = "c"
JOB = TaskDefinition(
    family="job", revision=1, cpu=1, memory=1, container_definitions=(ContainerDefinition(name="main"),)
)


class Copy:
    """A scheduler that has heard so much of the journal."""

    def __init__(self):
        self.state, self.heard = ClusterState(), 0

    def hear(self, world, count=None):
        for commit in world.commits[self.heard : None if count is None else self.heard + count]:
            self.state.apply(commit)
            self.heard += 1


class World(VirtualCluster):
    def __init__(self, copies=1, **schedule):
        super().__init__(CLUSTER, seed=0, now=0.0)
        self.must(offers.create_cluster(CLUSTER))
        self.must(offers.register_task_definition(JOB))
        self.copies = [Copy() for _ in range(copies)]
        self.started = []
        schedule = {"run": QueuedRun(task_definition="job", count=1), **schedule}
        self.must(put_schedule(CLUSTER, "s", Schedule(**schedule), 0))

    @property
    def view(self):
        return self.state.schedule(CLUSTER, "s")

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
        self.offer(step.offer)
        return None

    def settle(self, now):
        """Let all copies decide until there is nothing left to do; return when there is."""
        while True:
            for copy in self.copies:
                copy.hear(self)
            if None not in (wakes := [self.step(copy, now) for copy in self.copies]):
                return min(wakes)

    def jobs(self):
        views = (self.state.job(CLUSTER, name) for name in self.state.jobs(CLUSTER))
        return sorted(views, key=lambda view: view.job.submitted_at)

    def queue(self):
        waiting = (view for view in self.jobs() if view.state is JobState.WAITING)
        return {view.id: view.desired for view in waiting if not view.job.cancellation}

    def place(self, now, exit_code=None):
        """In the job scheduler's place: every waiting job ends with ``exit_code``, or (None) runs on."""
        for name, at in self.queue().items():
            self.started.append(at.record.submitted_at)
            status = JobStatus(state=JobState.RUNNING)
            if exit_code is not None:
                outcome = JobState.FAILED if exit_code else JobState.SUCCEEDED
                status = JobStatus(
                    state=outcome, ended_at=now, reason=f"exit code {exit_code}" * bool(exit_code)
                )
            self.must(Offer((Put(keys.job_status(CLUSTER, name), status.pack()),)))

    def forget(self):
        """Collect the jobs whose end is recorded."""
        open_jobs = {run.job for run in self.view.open_runs()}
        for view in self.jobs():
            if view.id not in open_jobs:
                own = keys.job(CLUSTER, view.id), keys.job_status(CLUSTER, view.id)
                self.must(Offer(tuple(map(Delete, own))))
