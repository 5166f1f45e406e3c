"""What `synod up` finds on the machine, and what it keeps across restarts."""

import socket
from pathlib import Path

import pytest

from balancer import haproxy
from synod.local import LocalCluster
from synod.local.finds import find_engine, use_docker, use_haproxy
from tests.dockerd import Dockerd
from tests.synod.cli.conftest import Synod

pytestmark = pytest.mark.system


@pytest.fixture
def planned(tmp_path: Path) -> LocalCluster:
    return LocalCluster.create(tmp_path / "c", nodes=1, agents=1)


def test_up_uses_what_it_finds_and_says_so(
    synod: Synod, docker: Dockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SYNOD_DETECT")
    monkeypatch.delenv("SYNOD_IGNORE_IMAGES")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{docker.socket}")
    monkeypatch.setenv("SYNOD_DIR", str(tmp_path / "c"))
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, agents=1)
    try:
        done = synod("up", "--detach", "--timeout", "120")
        assert done.code == 0, done
        first, second = done.err.splitlines()[:2]
        assert first.startswith("Docker: found ") and first.endswith(str(docker.socket))
        assert second.startswith("HAProxy: found")
        assert "balancer-1" in cluster.running()
        assert "docker,process" in synod("instance", "list", "--json").out
        done = synod("up", "--detach", "--timeout", "120", "--no-balancer")
        assert "HAProxy: off" in done.err and "balancer-1" not in cluster.running()
    finally:
        cluster.stop()


def test_docker_is_used_once_it_is_there_and_until_it_is_gone(
    planned: LocalCluster, docker: Dockerd, tmp_path: Path
) -> None:
    link = tmp_path / "docker.sock"

    def up() -> tuple[str, str]:
        return use_docker(planned, [1], None, link, looks=True), planned.runtime_of(1)[0]

    line, runtime = up()
    assert "so images are not run" in line and runtime == "process"
    link.symlink_to(docker.socket)
    assert up()[1] == "docker,process"
    link.unlink()
    note = planned.agent_folder(1) / "tasks/t/main/docker.json"
    note.parent.mkdir(parents=True)
    note.touch()
    assert up()[1] == "docker,process"  # that container may still run
    note.unlink()
    assert up()[1] == "process"


@pytest.mark.parametrize("runtime", ["process", "docker", "docker,process"])
def test_a_runtime_that_was_named_is_kept(planned: LocalCluster, docker: Dockerd, runtime: str) -> None:
    for named in (runtime, None):
        use_docker(planned, [1], named, docker.socket, looks=True)
        assert planned.runtime_of(1)[0] == runtime


def test_without_detection_nothing_is_added(planned: LocalCluster, docker: Dockerd) -> None:
    assert not use_docker(planned, [1], None, docker.socket, looks=False)
    assert not use_haproxy(planned, None, looks=False)
    assert planned.runtime_of(1) == ("process", "") and not planned.extra("balancer-1")


def test_a_balancer_that_was_declined_stays_off(planned: LocalCluster) -> None:
    for wanted, is_planned in ((None, True), (False, False), (None, False), (True, True), (None, True)):
        use_haproxy(planned, wanted, looks=True)
        assert bool(planned.extra("balancer-1")) == is_planned


def test_without_haproxy_it_says_what_to_install(
    planned: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_haproxy(planned, None, looks=True)
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(haproxy, "_BINARIES", ())
    assert use_haproxy(planned, None, looks=True).endswith("apt-get install haproxy")
    assert not planned.extra("balancer-1")


def test_a_socket_that_nothing_serves_is_no_engine(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(tmp_path / "s"))
    assert find_engine(tmp_path / "s").problem.startswith("no response")
