"""Part of each run of ``test_programs.py``: it asks the programs that the tests' own fixtures start."""

import subprocess

import pytest

from tests.balancer.conftest import sampling, world
from tests.balancer.world import fixed, until
from tests.hosts.newest.layer import version_of

pytestmark = pytest.mark.system

__all__ = ["sampling", "world"]


def require(package, reported, oldest):
    version = version_of(package)
    assert version in reported and tuple(map(int, version.split("."))) >= oldest, reported


def test_the_engine_is_the_newest_and_has_the_containerd_image_store(docker):
    components = {
        part["Name"]: part["Version"] for part in docker.call(lambda api: api.version())["Components"]
    }
    require("docker.io", components["Engine"], (28,))
    require("containerd", components["containerd"], (2,))
    require("runc", components["runc"], (1, 3))
    status = docker.call(lambda api: api.info())["DriverStatus"]
    assert ["driver-type", "io.containerd.snapshotter.v1"] in status


def test_the_balancer_runs_the_newest_haproxy(world):
    world.listener(fixed("open"))
    [pid_file] = until(lambda: list(world.cluster.folder.rglob("haproxy.pid")))
    pid = until(lambda: pid_file.read_text().strip())
    require("haproxy", subprocess.check_output([f"/proc/{pid}/exe", "-v"], text=True), (3, 2))
