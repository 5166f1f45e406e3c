"""Projects, each under Docker Compose and under Synod, on one private engine: both must do the same.

Containers report to files in ``out``, beside their Compose file.
"""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import httpx
import pytest

from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.conformance.clients import program
from tests.dockerd import Dockerd, dockerd, image_tar
from tests.registry import registry
from tests.support.agent.images import derived_image
from tests.support.waiting import until
from tests.volumes.world import local_cluster

pytestmark = pytest.mark.client("docker-compose")
PROJECTS = Path(__file__).parent / "projects"
PATIENCE_S = 120


@dataclass
class Project:
    folder: Path
    is_synod: bool
    environment: dict[str, str]

    def up(self, release: int = 1, *options: str, **variables: object) -> None:
        self.environment |= {name: str(it) for name, it in {"RELEASE": release, **variables}.items()}
        self._run(*(["apply", *options] if self.is_synod else ["up", "--detach"]))

    def down(self) -> None:
        self._run(*(["project", "down", self.folder.name] if self.is_synod else ["down", "--volumes"]))

    def reports(self) -> dict[str, str]:
        files = (it for it in (self.folder / "out").rglob("*") if it.is_file() and it.name != "part")
        return {str(it.relative_to(self.folder / "out")): " ".join(it.read_text().split()) for it in files}

    def expect(self, reports: dict[str, str]) -> None:
        try:
            until(lambda: self.reports() == reports)
        finally:
            assert self.reports() == reports

    def _run(self, *words: str) -> None:
        command = [sys.executable, "-m", "synod"] if self.is_synod else [program("docker-compose")]
        subprocess.run(
            [*command, *words],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            timeout=PATIENCE_S,
            check=True,
        )


@pytest.fixture(scope="module")
def engine() -> Iterator[Dockerd]:
    with dockerd() as running:
        derived_image(
            running, "synod-test:checked", "HEALTHCHECK --interval=200ms --retries=100 CMD ls /tmp/ready"
        )
        derived_image(
            running, "synod-test:entrypoint", 'ENTRYPOINT ["sh", "-c", "echo image $0 $1 > /out/$NAME"]'
        )
        yield running


@pytest.fixture(scope="module")
def cluster(engine: Dockerd, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with local_cluster(tmp_path_factory.mktemp("cluster"), [engine.socket] * 2, "local") as running:
        yield running


@pytest.fixture(params=["compose", "synod"])
def project(request: pytest.FixtureRequest, engine: Dockerd, tmp_path: Path) -> Iterator[Project]:
    """The project whose name the test has."""
    name = request.node.originalname.removeprefix("test_")
    folder = tmp_path / f"{name}-{request.param}"
    folder.mkdir()
    shutil.copy(PROJECTS / f"{name}.yaml", folder / "compose.yaml")
    environment = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
    environment |= {"HOME": str(tmp_path), "DOCKER_HOST": f"unix://{engine.socket}"}
    if request.param == "synod":
        environment["SYNOD_DIR"] = str(request.getfixturevalue("cluster").folder)
    made = Project(folder, request.param == "synod", environment)
    yield made
    if name != "options":  # which is down by then
        made.down()


def test_names(project: Project):
    project.up()
    project.expect(
        {
            "outer/found": "web=web www=web site=web db=- sql=- pg=-",
            "inner/found": "web=web www=- site=web db=db sql=db pg=db",
            "side/found": "db web",
        }
    )


def test_migration(project: Project):
    project.up()
    project.expect({"order": "db migrate-1 web-1", "proxy": "1"})
    project.up(2)
    project.expect({"order": "db migrate-1 web-1 migrate-2 web-2", "proxy": "1"})


def test_restarts(project: Project):
    """By the fourth run of ``always``, a run too many of any other would have been written."""
    project.up()
    runs = {"default": 1, "never": 1, "until-success": 2, "limited": 2, "policy": 2, "unless-stopped": 2}
    project.expect({name: " ".join("x" * count) for name, count in {**runs, "always": 4}.items()})


def test_volumes(project: Project):
    project.up()
    project.expect(first := {"named-1": "1 second read-only", "anonymous-1": "1"})
    project.up(2)
    project.expect({**first, "named-2": "1 2 second read-only", "anonymous-2": "1 2"})


def test_options(project: Project):
    private, public = free_ports(2)
    project.up(PRIVATE_PORT=private, PUBLIC_PORT=public, KEY="s3cret")
    reports = {
        "inherited": "image a b",
        "emptied": "own",
        "replaced": "argument",
        "limited": f"25000 100000 30 {64 << 20} 500",
        "given": "0 77 s3cret release 1 5:6:440",
    }
    project.expect({**reports, "stopped": "up"})
    until(lambda: answers("127.0.0.1", private) and answers("127.0.0.2", public))
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", private)).close()
    project.down()
    project.expect({**reports, "stopped": "USR1"})


def test_releases(project: Project):
    """A mistyped tag restarts nothing, and a moved one is followed only where the file asks for that."""
    (project.folder / "key").touch(0o600)
    with registry() as images:
        plain = images.image("plain")
        project.up(1, "--wait", PLAIN=plain, ALWAYS=images.image("always"))
        with pytest.raises(subprocess.CalledProcessError):
            project.up(1, "--wait", PLAIN=images.image("absent"))
        project.up(1, "--wait", PLAIN=plain)
        images.push(tar=image_tar(version=b"new"))
        project.up(2)
        project.expect({"plain": "1-old-600 2-old-600", "always": "1-old-600 2-new-600"})


def test_takeover(project: Project):
    """Compose starts it. Whichever makes the next release, that has all the data."""
    compose = replace(project, is_synod=False)
    compose.up()
    project.expect({"named": "1", "anonymous": "1"})
    until(lambda: project.up(2, "--take-over") is None, ignoring=(subprocess.CalledProcessError,))
    project.expect({"named": "1 2", "anonymous": "1 2"})


def answers(address: str, port: int) -> bool:
    try:
        return httpx.get(f"http://{address}:{port}", trust_env=False).text == "hello\n"
    except httpx.TransportError:
        return False
