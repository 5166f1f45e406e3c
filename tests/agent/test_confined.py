"""A confined agent beside a node, started as `synod init` says; and confined containers."""

import errno
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import structlog
import trio

from agent.decide.model import Phase
from agent.host import task_inputs as given
from agent.host.confine import Tenants, prepare
from agent.host.folder import AgentFolder, FolderError
from agent.options import AgentOptions
from agent.process import passwd
from agent.process.accounts import FIRST, family_id
from agent.process.runtime import run_beside
from cluster import offers
from cluster.containers.confinement import Confinement
from cluster.feed import follow
from cluster.ops import find_task
from cluster.records import (
    ContainerDefinition,
    ContainerInstance,
    DockerVolume,
    HostVolume,
    MountPoint,
    TaskDefinition,
    Volume,
    resources,
    task_of,
)
from cluster.records.definitions import PINNED
from cluster.state import TaskView
from cluster.status.machines import nodes_beside
from journal.client import connect
from synod.local.commands import overridden
from synod.local.state import free_ports
from tests.dockerd import Dockerd
from tests.support.agent import docker as in_docker
from tests.support.agent.processes import Machine, ended, local_task, machine, started
from tests.support.waiting import DEADLINE_S, until
from tests.synod.cli.conftest import FAST, Done, synod_alone

pytestmark = pytest.mark.system


__all__ = ["machine"]


class Shared:
    """One machine with a node and an agent, in a directory that anybody may pass through, as /var/lib."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.chmod(0o755)
        self.endpoint = f"127.0.0.1:{free_ports(1)[0]}"
        words = ("--cluster", "c", "--members", f"1={self.endpoint}", "--dir", str(folder / "node"))
        told = synod_alone("init", *words, "--json").json
        self.operator = Path(told["operator"])
        self.target = ("--endpoints", self.endpoint, "--identity", told["operator"])
        self.commands = {start["what"]: shlex.split(start["command"])[1:] for start in told["starts"]}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, what: str, *more: str) -> None:
        self.stop(what)
        with (self.folder / f"{what}.log").open("wb") as log:
            printed = [
                word for word in self.commands[what] if word != "--confine" or "--no-confine" not in more
            ]
            command = [sys.executable, "-m", "synod", *overridden(printed, more)]
            self.processes[what] = subprocess.Popen(command, stdout=log, stderr=log)

    def start_agent(self, *more: str) -> None:
        own = ("--dir", str(self.folder / "agent"), "--introspection", "off", "--task-subnet", "off")
        self.start("agent", *own, "--cgroup-parent", "", *more)
        until(lambda: "agent.connected" in (self.folder / "agent.log").read_text())

    def stop(self, what: str) -> None:
        if process := self.processes.pop(what, None):
            process.terminate()
            process.wait(DEADLINE_S)

    def synod(self, command: str, *words: str) -> Done:
        return synod_alone(command, *self.target, *words, timeout_s=DEADLINE_S)

    def place(
        self, family: str, script: str, until: str, *volumes: Volume, team: str = "", **fields: Any
    ) -> TaskView:
        """Place a task without asking placement, as a scheduler of an earlier release would."""
        mounts = tuple(MountPoint(source_volume=each.name, container_path="/v") for each in volumes)
        main = ContainerDefinition(name="main", command=("sh", "-c", script), mount_points=mounts, **fields)
        definition = TaskDefinition(family=family, revision=1, container_definitions=(main,), volumes=volumes)

        async def place() -> TaskView:
            with trio.fail_after(DEADLINE_S):
                async with connect([self.endpoint], identity=self.operator) as journal:
                    await journal.offer(offers.register_task_definition(definition))
                    async with follow(journal) as feed:
                        [instance] = feed.state.instance_ids("default")
                        task = task_of(definition, created_at=time.time(), team=team, confined=bool(team))
                        at = feed.state.revision
                        await journal.offer(offers.place("default", instance, family, task, at=at))
                        await feed.until(
                            lambda state: bool(
                                (it := state.task("default", family)) and it.last_status == until
                            )
                        )
            return find_task(feed.state, "default", family)

        return trio.run(place)

    def output(self, task: str) -> str:
        return self.synod("logs", task).out


@pytest.fixture(scope="module")
def shared() -> Iterator[Shared]:
    with tempfile.TemporaryDirectory(prefix="synod-confined-", dir="/tmp") as folder:
        here = Shared(Path(folder))
        try:
            here.start("node 1", *FAST)
            assert here.synod("status", "--wait", str(DEADLINE_S)).code == 0
            here.start_agent()
            yield here
        finally:
            for what in ("agent", "node 1"):
                here.stop(what)


WAITS = "while [ -d $PWD ] && [ ! -e stop ]; do sleep 0.1; done"
"""Ends when it is told to, or with the test's directory."""


def test_an_ordinary_task_runs_and_reads_nothing_of_others(shared: Shared) -> None:
    neighbour = shared.place("pay", f"echo private; {WAITS}", "RUNNING")
    assert neighbour.status is not None
    private = [
        shared.folder / "node/identity/sealing.keys",
        shared.folder / "node/CURRENT",
        shared.folder / "agent/identity/identity.pem",
        shared.folder / "agent/lock",
        shared.folder / "agent/streams",
        shared.folder / "agent/logs",
        shared.folder / "agent/tasks/pay/task.json",
        Path(f"/proc/{neighbour.status.containers[0].runtime_id}/environ"),
    ]
    assert all(path.exists() for path in private)
    script = f"""
        for file in {" ".join(map(str, private))}; do test -r $file && echo can read $file; done
        echo home >$HOME/a; echo volume >$SYNOD_VOLUME_V/b; cat a $SYNOD_VOLUME_V/b
        id -u; grep NoNewPrivs /proc/self/status"""
    shared.place("web", script, "STOPPED", Volume(name="v"))
    user = family_id(shared.folder / "agent", "web")
    assert shared.output("web") == f"home\nvolume\n{user}\nNoNewPrivs:\t1\n"
    in_session = shared.synod("exec", "pay", "--", "id", "-u")
    assert in_session.out == f"{family_id(shared.folder / 'agent', 'pay')}\n"
    (shared.folder / "agent/tasks/pay/main/work/stop").touch()


def test_a_task_has_a_user_name_that_the_machine_does_not_list(shared: Shared) -> None:
    script = """
        whoami; id -gn; echo $USER; [ "$(getent passwd $USER | cut -d: -f6)" = $HOME ] && id -un root
        git init -q && git -c user.email=a@example.com commit -qm m --allow-empty && git log --format=%an"""
    shared.place("named", script, "STOPPED")
    name = f"synod-{family_id(shared.folder / 'agent', 'named')}"
    assert shared.output("named").splitlines() == [name, name, name, "root", "Synod task"]
    assert name not in Path("/etc/passwd").read_text()


async def test_a_task_starts_without_a_name_if_its_agent_may_not_mount(machine: Machine, monkeypatch) -> None:
    monkeypatch.setattr(passwd, "protect", Mock(side_effect=PermissionError))
    monkeypatch.setattr(passwd, "can_cover", passwd.can_cover.__wrapped__)
    state = await started(machine.agent(is_confined=True), local_task("sleep", "600"))
    assert state.phase is Phase.RUNNING, state
    assert await run_beside(machine.file("spec.json").parent, ["sh", "-c", "! whoami"], DEADLINE_S)


def test_temporary_files_are_in_the_tasks_directory_by_a_path_that_fits_a_socket(
    shared: Shared, monkeypatch: pytest.MonkeyPatch
) -> None:
    if "TMPDIR" in os.environ:
        monkeypatch.delenv("TMPDIR")
        shared.start_agent("--confine")
    shared.place("spills", "mktemp", "STOPPED")
    path = Path(shared.output("spills").strip())
    assert len(str(path.parent)) < 40
    assert path.resolve().parent == shared.folder / "agent/tasks/spills/main/tmp"


def test_a_pinned_volume_is_open_to_the_families_that_mount_it_and_to_no_other(shared: Shared) -> None:
    pinned = DockerVolume(scope="shared", autoprovision=True, labels={"io.synod.pinned": "true"})
    volume = Volume(name="db", docker_volume_configuration=pinned)
    shared.place("first", f"{WAITS}; echo first >$SYNOD_VOLUME_DB/a", "RUNNING", volume)
    shared.place("second", "echo second >$SYNOD_VOLUME_DB/b", "STOPPED", volume)
    (shared.folder / "agent/tasks/first/main/work/stop").touch()
    data = shared.folder / "agent/volumes/db/data"
    until(lambda: (data / "a").exists() and (data / "a").read_text() == "first\n")
    shared.place("third", "cat $SYNOD_VOLUME_DB/a $SYNOD_VOLUME_DB/b", "STOPPED", volume)
    assert shared.output("third") == "first\nsecond\n"
    shared.place("stranger", f"test -r {data}/a || echo closed", "STOPPED")
    assert shared.output("stranger") == "closed\n"


def test_the_agent_refuses_whoever_placed_the_task(shared: Shared) -> None:
    host = Volume(name="v", host=HostVolume(source_path=str(shared.folder)))
    for view, words in (
        (shared.place("root", "echo ran", "STOPPED", user="root"), "user 'root'"),
        (shared.place("path", "echo ran", "STOPPED", host), "host path"),
    ):
        assert view.status is not None and view.status.stop_code == "TaskFailedToStart"
        assert f"(synod agent --confine) and refuses {words}" in str(view.status.stopped_reason)
        assert not (shared.folder / "agent/tasks" / view.id / "main").exists()
        assert (shared.folder / "agent/tasks" / view.id).stat().st_mode & 0o077 == 0
    shared.place("nobody", "id -u; touch $HOME/a", "STOPPED", user="nobody")
    assert shared.output("nobody") == "65534\n"


def test_status_warns_until_no_task_can_read_the_keys(shared: Shared) -> None:
    assert "alarm" not in shared.synod("status").err
    shared.start_agent("--no-confine")
    assert "can read the keys of node 1, on the same machine: restart" in shared.synod("status").err
    shared.place("done", "true", "STOPPED")
    shared.place("earlier", WAITS, "RUNNING", user="daemon")
    shared.start_agent()
    assert (shared.folder / "agent/tasks/done").stat().st_mode & 0o067 == 0
    assert shared.synod("exec", "earlier", "--", "sh", "-c", "cd $PWD").code == 0, "it runs on as it was"
    assert "can still read the keys of node 1: stop earlier\n" in shared.synod("status").err
    (shared.folder / "agent/tasks/earlier/main/work/stop").touch()
    until(lambda: "alarm" not in shared.synod("status").err)


def test_a_task_from_before_confinement_keeps_its_pinned_volume(shared: Shared) -> None:
    pinned = DockerVolume(scope="shared", autoprovision=True, labels={"io.synod.pinned": "true"})
    volume, data = (
        Volume(name="old", docker_volume_configuration=pinned),
        shared.folder / "agent/volumes/old/data",
    )
    shared.start_agent("--no-confine")
    shared.place("before", WAITS, "RUNNING", volume, user="daemon")
    shared.start_agent()
    shared.place("after", "touch $SYNOD_VOLUME_OLD/after", "STOPPED", volume)
    shared.synod("exec", "before", "--", "touch", f"{data}/before")
    assert sorted(each.name for each in data.iterdir()) == ["after", "before"]
    (shared.folder / "agent/tasks/before/main/work/stop").touch()
    until(lambda: "alarm" not in shared.synod("status").err)
    shared.place("later", "true", "STOPPED", volume)
    assert data.parent.stat().st_mode & 0o007 == 0


def test_an_agent_without_confine_confines_a_tenants_task_and_no_other() -> None:
    here = Shared(Path(tempfile.mkdtemp(prefix="synod-tenants-", dir="/tmp")))
    agent, pinned = (
        here.folder / "agent",
        DockerVolume(scope="shared", autoprovision=True, labels={PINNED: "true"}),
    )
    try:
        here.start("node 1", *FAST)
        assert here.synod("status", "--wait", str(DEADLINE_S)).code == 0
        here.start_agent("--no-confine")
        assert synod_alone("quota", "set", "data", *here.target).code == 0
        volume = Volume(name="db", docker_volume_configuration=pinned)
        here.place("before", "echo private >$SYNOD_VOLUME_DB/a", "STOPPED", volume)
        here.place("ended", "echo private | tee a", "STOPPED", user="daemon")
        own = replace(volume, name="own")
        script = f"echo private | tee a $SYNOD_VOLUME_OWN/a; {WAITS}"
        here.place("running", script, "RUNNING", own, user="daemon")
        until((agent / "volumes/own/data/a").exists)
        here.place("data-first", "id -u; grep NoNewPrivs /proc/self/status", "STOPPED", team="data")
        assert here.output("data-first") == f"{family_id(agent, 'data-first')}\nNoNewPrivs:\t1\n"
        here.place("after", "id -u; cat ../../../../volumes/db/data/a", "STOPPED")
        here.place("daemon", "touch $PWD/a && id -u", "STOPPED", user="daemon")
        assert (here.output("after"), here.output("daemon")) == ("0\nprivate\n", "1\n")

        others = [path for path in agent.rglob("*") if path.is_file() and "data-" not in str(path)]
        assert {agent / "volumes/db/data/a", agent / "tasks/daemon/task.json"} < {*others}
        script = f"for file in {' '.join(map(str, others))}; do test -r $file && echo $file; done; echo end"
        here.place("data-second", script, "STOPPED", team="data")
        assert here.output("data-second") == "end\n"
        script = "cat $PWD/a $SYNOD_VOLUME_OWN/a && touch $PWD/stop"
        assert here.synod("exec", "running", "--", "sh", "-c", script).out == "private\n" * 2
        for view, words in (
            (here.place("data-root", "echo ran", "STOPPED", team="data", user="root"), "user 'root'"),
            (here.place("data-nobody", "echo ran", "STOPPED", team="data", user="nobody"), "user 'nobody'"),
            (here.place("data-db", "echo ran", "STOPPED", volume, team="data"), "shared volume 'db'"),
        ):
            assert view.status is not None and f"refuses {words}" in str(view.status.stopped_reason)
    finally:
        for what in ("agent", "node 1"):
            here.stop(what)
        shutil.rmtree(here.folder)


def test_the_command_of_a_new_token_confines(shared: Shared) -> None:
    made = synod_alone("token", "create", "agent", *shared.target, "--json")
    assert "--confine" in made.json["command"].split()


@pytest.mark.parametrize(
    ("fields", "beside"),
    [
        ({"address": "10.0.0.2", "logs": "10.0.0.2:9"}, (2,)),
        ({"address": "10.0.0.9", "logs": "127.0.0.1:9"}, ()),
        ({"address": "10.0.0.9", "host": "Three"}, (3,)),
        ({"logs": "[fd00:0::3]:9"}, (3,)),
        ({"logs": "[::1]:9"}, (1,)),
        ({}, (1,)),
    ],
)
def test_an_agent_is_beside_the_nodes_at_its_addresses(
    fields: dict[str, Any], beside: tuple[int, ...]
) -> None:
    nodes = {1: {"127.0.0.1"}, 2: {"10.0.0.2"}, 3: {"three", "fd00::3"}}
    assert nodes_beside(ContainerInstance(registered_resources=resources(1, 1), **fields), nodes) == beside


@pytest.mark.parametrize(
    ("fields", "euid", "words"),
    [
        ({"confine": True}, 1000, "requires root"),
        ({"confine": True, "allowed_users": ("root",)}, 0, "is root"),
        ({"confine": True, "allowed_users": ("no-such-user",)}, 0, "unable to find user"),
        ({"confine": True, "allowed_users": ("",)}, 0, "expected USER"),
        ({"allowed_users": ("daemon",)}, 0, "applies only to --confine"),
        ({"attributes": {"synod.confined": "process"}}, 0, "is set by --confine"),
    ],
)
def test_options_that_would_not_confine_are_refused(
    monkeypatch: pytest.MonkeyPatch, fields: dict[str, Any], euid: int, words: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: euid)
    with pytest.raises(ValueError, match=words):
        AgentOptions(endpoints=("127.0.0.1:1",), folder=Path("unused"), **fields).validate()


def test_no_two_families_of_a_machine_share_a_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "other").mkdir()
    assert family_id(tmp_path, "web") == family_id(tmp_path / "other", "web"), "the same on every machine"
    monkeypatch.setattr("agent.process.accounts.COUNT", 4)
    users = [family_id(tmp_path, family) for family in "abcdabcd"]
    assert users[:4] == users[4:] and sorted(users[:4]) == list(range(FIRST, FIRST + 4))


async def test_without_acls_a_tenant_waits_for_a_task_from_before(machine: Machine, monkeypatch) -> None:
    monkeypatch.setattr(os, "setxattr", Mock(side_effect=OSError(errno.EOPNOTSUPP, "no")))
    runtime, earlier = machine.agent(), local_task("sleep", "600", user="12345", working_directory="/")
    tenants = local_task("true", task="tenants")
    tenants = replace(tenants, task=replace(tenants.task, confined=True))
    with closing(AgentFolder.open(machine.folder, "default", "i-1")) as folder:
        folder.write(earlier)
        await started(runtime, earlier)
        for _agent in range(2):
            hook = Tenants(folder, structlog.get_logger())
            assert hook.resume()
            with pytest.raises(OSError, match="without ACLs it cannot be closed"):
                hook.before_write(tenants)
        await runtime.signal(earlier.id, "main", kill=True)
        await ended(runtime)
        hook.before_write(tenants)
        assert folder.task_folder(earlier.id).stat().st_mode & 0o007 == 0


def test_no_process_is_confined_where_it_could_link_any_file(tmp_path, monkeypatch) -> None:
    setting, log = tmp_path / "setting", structlog.get_logger()
    monkeypatch.setattr("agent.host.confine.PROTECTED_HARDLINKS", setting)
    with closing(AgentFolder.open(tmp_path / "a", "default", "i-1")) as folder:
        setting.write_text("0\n")
        assert not Tenants(folder, log).resume()
        with pytest.raises(FolderError, match="protected_hardlinks=1"):
            prepare(folder, Confinement("process"), log)
        assert prepare(folder, Confinement("docker"), log)
        setting.write_text("1\n")
        assert Tenants(folder, log).resume() and prepare(folder, Confinement("process"), log)


async def test_health_checks_are_confined_even_below_a_closed_directory(machine: Machine) -> None:
    machine.folder.chmod(0o700)
    state = await started(machine.agent(is_confined=True), local_task("sleep", "600", user="12345"))
    assert state.phase is Phase.RUNNING, state
    check = 'touch here && [ "$(id -u):$(id -g)" = 12345:12345 ] && grep "NoNewPrivs:.1" /proc/self/status'
    assert await run_beside(machine.file("spec.json").parent, ["sh", "-c", check], DEADLINE_S)


def test_a_link_swapped_into_a_bucket_is_not_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket, real_open = tmp_path / "bucket", os.open
    bucket.mkdir()
    (tmp_path / "outside").write_text("A=1")

    def swap_then_open(path: Path, flags: int) -> int:
        (bucket / "a.env").symlink_to(tmp_path / "outside")
        return real_open(path, flags)

    with monkeypatch.context() as patch, pytest.raises(OSError, match="outside of the bucket"):
        patch.setattr(os, "open", swap_then_open)
        given._read_within(bucket, "a.env")


@pytest.mark.parametrize("of_tenant", [False, True], ids=["agent", "tenant"])
async def test_a_confined_container_gains_no_privileges(
    docker: Dockerd, tmp_path: Path, of_tenant: bool
) -> None:
    async with in_docker.unbridged(docker, tmp_path) as here:
        runtime = here.agent(is_confined=not of_tenant)
        script = "grep NoNewPrivs /proc/self/status; mknod /tmp/null c 1 3 2>/dev/null || echo no devices"
        local = here.task("sh", "-c", script)
        local = replace(local, task=replace(local.task, confined=of_tenant))
        await in_docker.started(runtime, local)
        await in_docker.ended(runtime, local)
        assert await here.logs(local) == "NoNewPrivs:\t1\nno devices\n"


async def test_an_existing_volume_that_binds_a_host_path_is_refused(docker: Dockerd, tmp_path: Path) -> None:
    async with in_docker.unbridged(docker, tmp_path) as here:
        binds = {"type": "none", "o": "bind", "device": str(tmp_path)}
        for name, options, is_refused in (("confined-plain", {}, False), ("confined-bound", binds, True)):
            await here.api.create_volume({"Name": name, "DriverOpts": options})
            local = here.task("true", mount_points=(MountPoint(source_volume=name, container_path="/v"),))
            volume = Volume(name=name, docker_volume_configuration=DockerVolume(scope="shared"))
            local = replace(local, definition=replace(local.definition, volumes=(volume,)))
            state = await in_docker.started(here.agent(is_confined=True), local)
            assert state.failed_to_start == is_refused == (f"refuses volume {name}" in str(state.reason)), (
                state
            )
