"""What a machine's commands say when something is wrong: at once, and with advice that fits a machine."""

import os
import pwd
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.docker.api import DockerApi
from agent.docker.bridges import CLUSTER
from agent.docker.spec import INSTANCE
from agent.host.folder import AgentFolder
from journal.status import NodeMember
from synod.cli.common import LOCAL_FOLDER, machine_here
from synod.cli.systemd import machine_units
from synod.local.cluster import LocalCluster
from synod.local.processes import Children
from synod.machine import host, leaving, running
from synod.machine.folder import MachineError, MachineFolder
from synod.machine.foreground import Foreground
from synod.machine.managers import _MARK, Systemd
from synod.machine.plan import Machine
from tests.dockerd import IMAGE, Dockerd
from tests.support.small_disk import small_disk
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

pytestmark = pytest.mark.slow

MACHINE = Machine("prod", "db-1a2b", "127.0.0.1", "1a2b", False)


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> MachineFolder:
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    return MachineFolder()


@pytest.mark.usefixtures("folder")
def test_without_a_cluster_the_advice_is_to_create_or_join_one() -> None:
    done = synod_alone("machine", "list")
    assert done.code == 3 and "`synod machine create`" in done.err and "synod up" not in done.err, done


def test_the_console_says_what_a_machine_lacks(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(folder.path))
    folder.write(MACHINE.with_roles("worker"))
    assert "this machine is no server" in synod_alone("console").err
    folder.write(MACHINE.with_roles("server"))
    assert "`synod user create NAME --admin`" in synod_alone("console", "--print").err


def test_the_doctor_times_the_disk_of_a_machines_journal(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SYNOD_DIR", raising=False)
    folder.write(MACHINE.with_roles("server"))
    (folder.path / "node").mkdir()
    assert f"{folder.path}/node" in synod_alone("doctor", "--docker-socket", "none").out


def test_the_doctor_tries_a_machines_own_ports_at_its_address(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SYNOD_DIR", raising=False)
    folder.write(MACHINE._replace(address="127.0.0.9").with_roles("worker"))
    with socket.create_server(("127.0.0.9", 7702)):
        said = synod_alone("doctor", "--docker-socket", "none").out
    assert "has port 7702" in said and "synod up" not in said.partition("docker")[0]
    folder.write(folder.read()._replace(address="192.0.2.1"))
    assert "192.0.2.1, and no longer has it" in synod_alone("doctor", "--docker-socket", "none").out


def test_a_learner_that_is_down_is_not_counted_on(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.write(MACHINE)
    members = [NodeMember(node=node, endpoint=f"127.0.0.1:{node}", voter=node == 1) for node in (1, 2)]
    monkeypatch.setattr(running, "find_access", lambda *_: None)
    monkeypatch.setattr(running, "statuses", lambda asked, *_: dict.fromkeys(asked, "no answer"))
    assert running._tolerance(folder, members).endswith("join 2 more (down: node 2)")
    monkeypatch.setattr(running, "statuses", lambda asked, *_: dict.fromkeys(asked))
    assert running._tolerance(folder, members).endswith("join 1 more")


def test_leaving_removes_this_agents_containers_and_networks_only(
    folder: MachineFolder, docker: Dockerd, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leaving, "DOCKER_SOCKET", docker.socket)
    folder.write(MACHINE._replace(runtime="docker").with_roles("worker"))
    AgentFolder.open(folder.path / "agent", "left", "leaves", "docker").close()
    networks = {"own": {INSTANCE: "leaves"}, "others": {INSTANCE: "stays"}, "shared": {}}
    for name, labels in networks.items():
        config = {"Name": name, "Labels": {CLUSTER: "left", **labels}}
        docker.call(partial(DockerApi.create_network, config=config))
    docker.call(lambda api: api.create_volume({"Name": "left-data", "Labels": {CLUSTER: "left"}}))
    assert leaving.docker_volumes(folder) == ["left-data"]
    for name in ("leaves", "stays"):
        config = {"Image": IMAGE, "Cmd": ["true"], "Labels": {INSTANCE: name}}
        docker.call(partial(DockerApi.create, name=name, config=config))
    with closing(Foreground(folder)) as manager:
        leaving.uninstall(folder, manager)
    assert docker.call(lambda api: api.inspect("leaves")) is None
    assert docker.call(lambda api: api.inspect("stays")) is not None
    assert [it["Name"] for it in docker.call(lambda api: api.networks([f"{CLUSTER}=left"]))] == ["others"]
    docker.call(lambda api: api.remove("stays"))
    docker.call(lambda api: api.remove_network("others"))
    docker.call(lambda api: api.remove_volume("left-data"))


def test_a_machine_is_found_from_a_directory_that_may_not_be_read(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.write(MACHINE.with_roles("server"))
    stat = os.stat

    def refusing(path: Path, **more: bool) -> os.stat_result:  # root may read any
        if Path(path) == LOCAL_FOLDER:
            raise PermissionError(13, "Permission denied")
        return stat(path, **more)

    monkeypatch.setattr(os, "stat", refusing)
    assert machine_here(LOCAL_FOLDER) is not None


def test_an_address_that_the_machine_lacks_is_named() -> None:
    with pytest.raises(MachineError, match=r"192\.0\.2\.1 is no address of this machine"):
        host.require_ports(MACHINE._replace(address="192.0.2.1"), ["node"])


def test_a_node_that_nobody_reaches_names_the_port(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.write(MACHINE)
    monkeypatch.setattr(running, "READY_S", 0.0)
    monkeypatch.setattr(
        running, "health", lambda *_: "no leader and not a member: add it with `synod member add`"
    )
    with (
        closing(Foreground(folder)),
        closing(Foreground(folder)) as manager,
        pytest.raises(MachineError, match=r"not reached it at 127\.0\.0\.1:7401"),
    ):
        running.wait_ready(folder, manager, "node", print)


@pytest.fixture(params=[signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda number: number.name)
def interrupted_children(request, monkeypatch):
    """The processes that are started. A signal arrives in the middle of each start."""
    children, spawn = [], Children.spawn

    def spawn_and_interrupt(self, _command, *rest):
        children.append(spawn(self, ["sleep", "600"], *rest))
        signal.raise_signal(request.param)
        return children[-1]

    monkeypatch.setattr(Children, "spawn", spawn_and_interrupt)
    handler = signal.signal(request.param, signal.default_int_handler)
    yield children
    assert signal.signal(request.param, handler) is signal.default_int_handler


def test_an_interrupted_supervisor_stops_the_program_that_it_was_starting(folder, interrupted_children):
    folder.write(MACHINE)
    folder.set_endpoints(["127.0.0.1:7401"])
    with pytest.raises(KeyboardInterrupt), closing(Foreground(folder)) as supervisor:
        supervisor.start("node", [])
    assert [child.alive for child in interrupted_children] == [False]


def test_an_interrupted_local_cluster_stops_the_node_that_it_was_starting(tmp_path, interrupted_children):
    cluster = LocalCluster.create(tmp_path / "cluster", nodes=1)
    with pytest.raises(KeyboardInterrupt):
        cluster.start()
    cluster.stop()
    assert [child.alive for child in interrupted_children] == [False]


def test_a_program_that_a_supervisor_keeps_restarting_has_failed(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "synod.machine.foreground.SYNOD", (sys.executable, "-c", "raise SystemExit('broken')")
    )
    monkeypatch.setattr("synod.machine.foreground.RESTART_S", 0.0)
    folder.write(MACHINE)
    folder.set_endpoints(["127.0.0.1:7401"])
    with closing(Foreground(folder)) as supervisor, closing(Foreground(folder)) as other:
        supervisor.start("api", [])
        assert other.failure("api") == ""
        with ThreadPoolExecutor() as pool:
            pool.submit(supervisor.supervise, print)
            try:
                said = until(lambda: other.failure("api"))
            finally:
                folder.file.unlink()
    assert said.startswith("it keeps exiting") and "broken" in said


@pytest.mark.system
def test_a_supervisor_restarts_a_program_on_a_full_disk_and_records_it_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("synod.machine.foreground.SYNOD", ("sh", "-c", "exec sleep 600"))
    monkeypatch.setattr("synod.machine.foreground.RESTART_S", 0.0)
    monkeypatch.setenv("SYNOD_MACHINE_DIR", str(disk := tmp_path / "disk"))
    with small_disk(disk, 1) as grow, ThreadPoolExecutor() as pool:
        (folder := MachineFolder()).write(MACHINE)
        folder.set_endpoints(["127.0.0.1:7401"])
        with closing(Foreground(folder)) as supervisor, closing(Foreground(folder)) as other:
            supervisor.start("api", [])
            first = other._process("api")
            with pytest.raises(OSError, match="No space"):
                (disk / "filler").write_bytes(bytes(2 << 20))
            os.kill(first.pid, signal.SIGKILL)
            supervising = pool.submit(supervisor.supervise, Mock(side_effect=OSError("No space")))
            try:
                until(lambda: supervising.done() or supervisor._process("api") != first)
                second = supervisor._process("api")
                assert second.alive and other._process("api") == first
                grow(3)
                until(lambda: other._process("api") == second)
            finally:
                folder.file.unlink()
            supervising.result()


@pytest.mark.system
def test_a_unit_that_systemd_keeps_restarting_has_failed(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    script, manager = folder.path / "systemctl", Systemd(folder, machine_units)
    script.touch(0o755)
    monkeypatch.setenv("PATH", f"{folder.path}:{os.environ['PATH']}")

    def failure(restarts: int, state: str = "activating") -> str:
        script.write_text(f"#!/bin/sh\necho NRestarts={restarts}; echo ActiveState={state}")
        return manager.failure("api")

    assert [failure(restarts) for restarts in (20, 23, 24)] == ["", "", "it keeps exiting"]
    assert failure(20, "failed") == "its unit has failed"


def test_a_wait_for_systemd_is_announced_and_ends(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    script, said = folder.path / "systemctl", []
    script.write_text("#!/bin/sh\nexec sleep 3600")
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder.path}:{os.environ['PATH']}")
    monkeypatch.setattr("synod.machine.managers.UNITS", folder.path)
    monkeypatch.setattr("synod.machine.managers.SAY_S", 0.001)
    monkeypatch.setattr("synod.machine.managers.time", Mock(monotonic=iter([0, 15, 3600]).__next__))
    with pytest.raises(MachineError, match="`systemctl daemon-reload` has not finished after 540 s"):
        Systemd(folder, machine_units, said.append).remove("agent")
    assert said == ["waiting for `systemctl daemon-reload`"]


@pytest.mark.system
def test_a_removed_unit_is_not_left_as_failed(folder: MachineFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    script, manager = folder.path / "systemctl", Systemd(folder, machine_units)
    script.write_text('#!/bin/sh\necho "$@" >> calls; [ "$1" != reset-failed ]')
    script.chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder.path}:{os.environ['PATH']}")
    monkeypatch.setattr("synod.machine.managers.UNITS", folder.path)
    (folder.path / "synod-agent.service").write_text(_MARK)
    manager.remove("agent")
    assert "reset-failed synod-agent.service\n" in (folder.path / "calls").read_text()
    assert not (folder.path / "synod-agent.service").exists()


@pytest.mark.system
def test_leaving_deletes_only_the_users_that_joining_added(
    folder: MachineFolder, monkeypatch: pytest.MonkeyPatch
) -> None:
    shells = {"synod": "/usr/sbin/nologin", "synod-api": "/usr/sbin/nologin", "synod-scheduler": "/bin/sh"}

    def account(user: str) -> pwd.struct_passwd:
        return pwd.struct_passwd((user, "x", 990 + len(user), 990, "", "/", shells[user]))

    script, node = folder.path / "userdel", folder.path / "node"
    script.write_text('#!/bin/sh\necho "$@" >> deleted')
    script.chmod(0o755)
    node.mkdir()
    os.chown(node, account("synod").pw_uid, 990)
    (folder.path / "synod-api.service").write_text("# by hand\nUser=synod-api\n")
    monkeypatch.setenv("PATH", str(folder.path))
    monkeypatch.setattr("synod.machine.managers.UNITS", folder.path)
    monkeypatch.setattr(pwd, "getpwnam", account)
    assert Systemd(folder, machine_units).remove_users() == []
    assert (folder.path / "deleted").read_text() == "synod\n" and node.stat().st_uid == 0
