"""Real agents in a secure cluster. The test takes the job scheduler's part, and decides what runs where."""

import itertools
import json
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.records import (
    ContainerDefinition,
    LastStatus,
    NetworkMode,
    StopCode,
    Task,
    TaskDefinition,
    TaskStatus,
)
from cluster.records.clusters import QueuedRun
from cluster.records.jobs import Attempt, Dependency, Job, JobStatus, Outcome, Step, StepProgress
from cluster.records.tasks import JobTask, task_of
from journal import sync
from synod.local import LocalCluster
from synod.local.commands import overridden
from tests.dockerd import IMAGE
from tests.support.paced import until

CLUSTER = "default"
PLAIN, CONFINED, DOCKER = 1, 2, 3
_numbers = itertools.count(1)


class Machines(LocalCluster):
    """Each agent may have options of its own."""

    options: dict[str, tuple[str, ...]]
    agent_prefix: tuple[str, ...]

    def replace_agent(self, agent):
        """Start a new instance in the place of one that was removed."""
        shutil.rmtree(self.agent_folder(agent))
        with self._file.changing() as state:
            state.agent(agent).gone = False
        self.start_agent(agent)
        self.wait_agents(120)

    def _command(self, name, command):
        prefix = self.agent_prefix if name in self.options else ()
        own = self.options.get(name, ())
        command = [word for word in command if word != "--no-confine" or "--confine" not in own]
        return [*prefix, *super()._command(name, overridden(command, own))]


@contextmanager
def machines(
    options: dict[int, tuple[str, ...]], docker: dict[int, Path], agent_prefix=(), **plan
) -> Iterator[Machines]:
    folder = Path(tempfile.mkdtemp(prefix="synod-jobs-", dir="/tmp"))
    folder.chmod(0o711)  # other users do not get through pytest's directories
    LocalCluster.create(folder, nodes=1, agent_args=("--pull", "prefer-cached"), **plan)
    cluster = Machines(folder)
    cluster.agent_prefix = agent_prefix
    cluster.options = {f"agent-{number}": words for number, words in options.items()}
    try:
        cluster.start()
        cluster.wait_ready(120)
        for number in options:
            socket = str(docker[number]) if number in docker else None
            cluster.start_agent(number, attributes={"machine": str(number)}, docker_socket=socket)
        cluster.wait_agents(120)
        yield cluster
    finally:
        cluster.stop()
        shutil.rmtree(folder, ignore_errors=True)


def step(name: str, count: int = 1, after: tuple[str, ...] = (), each: bool = False, **fields) -> Step:
    run = QueuedRun(task_definition="any:1", count=count)
    needs = tuple(Dependency(step=other, each=each) for other in after)
    return Step(name=name, run=run, after=needs, directories=True, **fields)


class Driven:
    """One job."""

    def __init__(self, cluster: Machines, journal, *steps: Step) -> None:
        self.cluster, self.journal = cluster, journal
        self.id = f"job-{next(_numbers)}"
        self.job = Job(name="job", steps=steps)
        journal.put(keys.job(CLUSTER, self.id), self.job.pack())

    def instance(self, agent: int) -> str:
        return str(self.cluster.instance_of(agent))

    def start(self, agent: int, name: str, script: str, index: int = 0, number: int = 1, **fields) -> Attempt:
        container = ContainerDefinition(
            name="main", image=IMAGE, command=("sh", "-ec", script), stop_timeout=1, cpu=10, **fields
        )
        family = f"family-{next(_numbers)}"
        definition = TaskDefinition(
            family=family,
            revision=1,
            memory=64,
            network_mode=NetworkMode.HOST,
            container_definitions=(container,),
        )
        at = self.journal.offer(offers.register_task_definition(definition))
        after = self.job.step(name).after
        job = JobTask(
            job=self.id,
            step=name,
            index=index,
            attempt=number,
            directories=True,
            inputs=tuple(it.step for it in after if not it.each),
            paired_inputs=tuple(it.step for it in after if it.each),
        )
        task = replace(task_of(definition, created_at=time.time()), job=job)
        attempt = self.attempt(agent, name, index, number)
        self.journal.put(keys.open_attempt(CLUSTER, self.id, attempt.task), attempt.pack())
        self.journal.offer(offers.place(CLUSTER, attempt.instance, attempt.task, task, at=at))
        return attempt

    def attempt(self, agent: int, name: str, index: int = 0, number: int = 1, **fields) -> Attempt:
        task = keys.attempt_task(self.id, name, index, number)
        return Attempt(
            step=name, index=index, number=number, task=task, instance=self.instance(agent), **fields
        )

    def status(self, attempt: Attempt) -> TaskStatus | None:
        record = self.journal.get(keys.status(CLUSTER, attempt.instance, attempt.task))
        return record and TaskStatus.unpack(record.value)

    def stopped(self, attempt: Attempt) -> TaskStatus:
        return until(lambda: (it := self.status(attempt)) and it.last_status is LastStatus.STOPPED and it)

    def stop(self, attempt: Attempt) -> None:
        key = keys.task(CLUSTER, attempt.instance, attempt.task)
        task = Task.unpack(self.journal.get(key).value)
        self.journal.put(key, offers.stopped(task, code=StopCode.USER_INITIATED, reason="no", now=1.0).pack())

    def end(self, attempt: Attempt) -> TaskStatus:
        """Wait for a task's end, and record its outcome."""
        status = self.stopped(attempt)
        outcome = Outcome.SUCCEEDED if has_succeeded(status) else Outcome.FAILED
        sizes = {"output_bytes": status.output_bytes or 0, "checkpoint_bytes": status.checkpoint_bytes or 0}
        self.record(replace(attempt, outcome=outcome, **sizes))
        return status

    def record(self, attempt: Attempt) -> None:
        self.journal.put(
            keys.attempt(CLUSTER, self.id, attempt.step, attempt.index, attempt.number), attempt.pack()
        )
        self.journal.delete(keys.open_attempt(CLUSTER, self.id, attempt.task))
        self.journal.put(
            Kind.STEP.key(CLUSTER, self.id, attempt.step), StepProgress(highest_attempt=9).pack()
        )
        self.journal.put(keys.job_status(CLUSTER, self.id), JobStatus().pack())

    def run(self, *arguments, **options) -> TaskStatus:
        return self.end(self.start(*arguments, **options))

    def must(self, agent: int, *arguments, **options) -> TaskStatus:
        attempt = self.start(agent, *arguments, **options)
        status = self.end(attempt)
        log = self.task_folder(agent, attempt) / "main" / "log"
        assert has_succeeded(status), (json.dumps(status.to_map()), log.exists() and log.read_text())
        return status

    def task_folder(self, agent: int, attempt: Attempt) -> Path:
        return self.cluster.agent_folder(agent) / "tasks" / attempt.task

    def archives(self, agent: int) -> list[str]:
        root = self.cluster.agent_folder(agent) / "jobs" / self.id
        return sorted(str(path.relative_to(root)) for path in root.glob("*/*"))


def has_succeeded(status: TaskStatus) -> bool:
    exited = status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED
    return exited and status.exit_code == 0 and not status.containers[0].reason


def connected(cluster: Machines):
    return sync.connect(cluster.endpoints, **cluster.terms)
