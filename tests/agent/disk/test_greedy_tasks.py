"""A journal, an agent and Docker on one small file system, and tasks that write without end."""

import json
import os
import shutil
import threading
import time
from contextlib import ExitStack
from functools import cache

import pytest

from agent.disk.created import TEMPORARY
from journal.sync import connect
from tests.dockerd import IMAGE, dockerd
from tests.harness.sets import long
from tests.registry import registry
from tests.support.aws import client
from tests.support.small_disk import free_mib, is_taken, small_ext4
from tests.support.waiting import until
from tests.synod.cli.conftest import synod
from tests.volumes.world import local_cluster

__all__ = ["synod"]
pytestmark = pytest.mark.system

BLOCK = "dd if=/dev/zero bs=1048576 count={} 2>/dev/null"
APPEND = f"echo began; while :; do {BLOCK.format(2)}; sleep 0.06; done >> big"
FILES = "n=0; while :; do for m in $(seq 100); do echo > $n.$m; done; n=$((n+1)); sleep 0.07; done"
OWN, CONTAINER = {"working_directory": ""}, {"image": IMAGE}


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    disk = tmp_path_factory.mktemp("greedy") / "disk"
    with ExitStack() as stack:
        stack.enter_context(small_ext4(disk, 400, 8000))
        engine = stack.enter_context(dockerd(options=("--data-root", str(disk / "docker"))))
        cluster = stack.enter_context(local_cluster(disk, [], "off"))
        cluster.start_agent(1, docker_socket=str(engine.socket), runtime="process,docker")
        cluster.wait_agents(120)
        yield Machine(cluster, disk, stack.enter_context(connect(cluster.endpoints, **cluster.terms)))


class Machine:
    def __init__(self, cluster, disk, journal):
        self.cluster, self.disk, self.journal = cluster, disk, journal
        self.ecs = client(cluster)
        self.job = disk / "project" / "job.json"
        self.job.parent.mkdir()
        self.fill("used", left_mib=275)

    def fill(self, name, *, left_mib):
        with (self.disk / name).open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, (free_mib(self.disk) - left_mib) << 20)
        return self.disk / name

    def logged(self, program, event):
        (log,) = self.cluster.folder.glob(f"*/{program}.log")
        return log.read_text().count(f"event='{event}'")

    def until_recorded(self, holds):
        """Asking costs a command. Ask again after a commit, or a second: a retry becomes due without one."""
        at = cache(lambda _revision, _second: holds())
        until(lambda: at(self.journal.revision(), int(time.monotonic())))

    def attempts(self):
        return self.synod("job", "attempts", "job", "--json").out

    def run_bystander(self):
        main = {"name": "main", "image": "x", "memory": 16, "command": ["sleep", "600"]}
        self.ecs.register_task_definition(family="f", containerDefinitions=[main])
        return self.ecs.run_task(taskDefinition="f", overrides={"ephemeralStorage": {"sizeInGiB": 21}})

    def submit(self, command, **step):
        self.job.write_text(json.dumps({"tasks": {"main": {"command": command, **step}}}))
        done = self.synod("job", "run", str(self.job))
        assert done.code == 0, done

    def fails(self, command, **step):
        """Run a job until it has failed, and return the reason. The journal takes writes all the while."""
        evicted, full = self.logged("agent-1", "task.evicted"), self.logged("node-1", "disk.full")
        self.submit(command, **step)
        until(lambda: self.logged("agent-1", "task.evicted") > evicted)
        self.until_recorded(lambda: "FAILED" in self.attempts())
        assert is_taken(self.journal, b"probe") and self.logged("node-1", "disk.full") == full
        return self.attempts()

    def is_short(self):
        return "delete files or enlarge it" in self.synod("status", "--json").out


@pytest.fixture
def machine(running, synod, monkeypatch):
    monkeypatch.setenv("SYNOD_DIR", str(running.cluster.folder))
    running.synod = synod
    yield running
    until(lambda: is_taken(running.journal, b"probe") and not running.is_short())


@pytest.mark.parametrize("runtime", [long(OWN), CONTAINER], ids=["process", "container"])
def test_a_task_is_stopped_at_its_limit(machine, runtime):
    reason = machine.fails(f"{BLOCK.format(3)} > big; sleep 600", disk="2M", **runtime)
    assert "DiskLimitError: the task wrote" in reason and "its limit is 2 MiB" in reason


@pytest.mark.parametrize(
    ("runtime", "command", "unit"),
    [(OWN, APPEND, "MiB"), long(CONTAINER, FILES, "inodes")],
    ids=["process-bytes", "container-inodes"],
)
def test_an_endless_writer_is_stopped_and_its_files_go(machine, runtime, command, unit):
    bystander = machine.run_bystander()["tasks"][0]["taskArn"]
    reason = machine.fails(command, **runtime)
    assert "DiskPressureError" in reason and f"{unit} free, and the task held" in reason
    until(lambda: not machine.is_short())
    assert machine.ecs.stop_task(task=bystander)["task"]["lastStatus"] == "RUNNING"
    if runtime is OWN:
        assert "began" in machine.synod("job", "logs", "job").out


@pytest.mark.long
def test_files_in_its_real_directory_stay_and_temporary_ones_go(machine):
    big, temporary = machine.job.with_name("big"), machine.disk / "big"
    assert str(temporary).startswith(TEMPORARY)
    assert "it wrote to" in machine.fails(APPEND.replace(">> big", f"| tee {temporary} >> big"))
    until(lambda: not temporary.exists())
    big.unlink()


def test_a_task_that_makes_empty_files_in_its_real_directory_is_stopped(machine):
    touching = "mkdir out; for n in $(seq 999); do seq -f out/$n.%g 100 | xargs touch; sleep 0.1; done"
    machine.submit(touching)
    machine.until_recorded(lambda: "new files were filling it" in machine.attempts())
    assert "inodes free" in machine.attempts()
    shutil.rmtree(machine.job.with_name("out"))


@pytest.mark.long
def test_a_pinned_volume_stays(machine):
    jump = "fallocate -l 150000000 $SYNOD_VOLUME_DATA/big; sleep 600"
    assert "it wrote to" in machine.fails(jump, volumes={"data": {"pinned": True}})
    until(machine.is_short)
    assert "enlarge it" in str(machine.run_bystander()["failures"])
    (big,) = machine.cluster.agent_folder(1).glob("volumes/*/data/big")
    big.unlink()


@pytest.mark.parametrize(
    ("then", "step"),
    [long("sleep 600", {"attempts": 2, "timeout": "1s"}), ("true", {"count": 2, "parallel": 1})],
)
def test_the_successor_of_a_task_that_was_too_quick_to_be_killed_waits_until_its_file_is_deleted(
    machine, then, step
):
    big = machine.job.with_name("big")
    big.with_name("done").unlink(missing_ok=True)
    machine.submit(f"[ -e done ] || {{ touch done; fallocate -l 150000000 big; {then}; }}", **step)
    machine.until_recorded(lambda: "filled the disk of instance" in machine.synod("job", "show", "job").out)
    big.unlink()
    machine.until_recorded(lambda: machine.synod("job", "list", "--active", "--json").json["jobs"] == [])
    assert len(json.loads(machine.attempts())["attempts"]) == 2


def test_a_pull_is_cancelled_when_the_disk_fills(machine):
    with registry() as source:
        source.held = threading.Event()
        machine.submit("true", image=source.image("large"))
        until(source.asked.is_set)
        layer = machine.fill("layer", left_mib=120)
        machine.until_recorded(lambda: "was fetching its image" in machine.attempts())
    machine.synod("job", "cancel", "job")  # a failed start is tried again
    layer.unlink()


@pytest.mark.parametrize("runtime", [OWN, long(CONTAINER)], ids=["process", "container"])
def test_a_task_that_takes_the_last_byte_at_once_is_stopped_and_the_cluster_recovers(machine, runtime):
    machine.submit(f"fallocate -l 1073741824 big; {BLOCK.format(999)} >> big; sleep 600", **runtime)
    machine.until_recorded(lambda: "DiskPressureError" in machine.attempts())
    until(lambda: is_taken(machine.journal, b"probe"))


def test_a_job_is_cancelled_on_a_disk_that_somebody_else_has_filled(machine):
    machine.submit("sleep 600", **OWN)
    machine.until_recorded(lambda: "RUNNING" in machine.attempts())
    filler = machine.fill("filler", left_mib=30)
    until(lambda: not is_taken(machine.journal, b"probe"))
    machine.synod("job", "cancel", "job")
    machine.until_recorded(lambda: machine.synod("job", "list", "--active", "--json").json["jobs"] == [])
    assert "DiskPressureError" not in machine.attempts()
    filler.unlink()
