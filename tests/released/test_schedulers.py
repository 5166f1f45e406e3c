"""Schedulers of the second release and of this one take turns with the same schedules."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.records import ContainerDefinition, QueuedRun, RunState, Schedule, ScheduledRun, TaskDefinition
from journal import sync
from schedulers.job.runs import job_of_run
from synod.local import LocalCluster
from tests.released.conftest import HERE, READY_S
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@contextmanager
def scheduler(cluster, source):
    command = [sys.executable, "-m", "synod", "scheduler", "--endpoints", ",".join(cluster.endpoints)]
    with subprocess.Popen(command, cwd=source, env={**os.environ, "PYTHONPATH": str(source)}) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


def test_each_run_happens_once_and_ends_as_it_did(second, tmp_path):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, agents=1, schedulers=0)
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        journal, ran = stack.enter_context(sync.connect(cluster.endpoints)), tmp_path / "ran"
        script = f"echo >>{ran}; until test -e {tmp_path}/go; do sleep 0.1; done"
        main = ContainerDefinition(name="main", command=("sh", "-c", script))
        definition = TaskDefinition(family="f", revision=1, cpu=1, memory=16, container_definitions=(main,))
        journal.offer(offers.register_task_definition(definition))
        run, began = QueuedRun(task_definition="f", count=1), int(time.time()) - 86_400
        once = Schedule(expression="rate(1 day)", run=run, created_at=began, changed_at=began)
        ran.touch()

        def start(name, count):
            journal.offer(offers.put_schedule("default", name, once, 0))
            until(lambda: len(ran.read_text()) == count)

        def run_of(name):
            at = journal.get(keys.scheduled_run("default", name, keys.due_name(began + 86_400)))
            return at and ScheduledRun.unpack(at.value)

        with scheduler(cluster, HERE.parents[1]):
            start("new", 1)
        of_job = replace(once, run=None, job=job_of_run(run, "j"))
        journal.offer(offers.put_schedule("default", "job", of_job, 0))
        with scheduler(cluster, second.source()):
            start("old", 2)
            assert run_of("old").queued and run_of("new").state is RunState.STARTED and not run_of("job")
            with scheduler(cluster, HERE.parents[1]):
                start("either", 4)
                (tmp_path / "go").touch()
                names = "new", "old", "job", "either"
                until(lambda: all(run_of(name).state is not RunState.STARTED for name in names))
        assert {run_of(name).state for name in names} == {RunState.SUCCEEDED} and len(ran.read_text()) == 4
