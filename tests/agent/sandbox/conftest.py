"""Sandboxes under bubblewrap, Docker and gVisor, behind one interface."""

import pytest

from tests.dockerd import Dockerd
from tests.support.agent.sandboxes import at_engine, of_processes


@pytest.fixture
async def processes(tmp_path):
    async with of_processes(tmp_path) as boxes:
        yield boxes


@pytest.fixture(params=["bubblewrap", "docker", "gvisor"])
def kind(request):
    return request.param


@pytest.fixture
def engine(request, kind) -> Dockerd | None:
    return None if kind == "bubblewrap" else request.getfixturevalue("with_gvisor")


@pytest.fixture
async def boxes(kind, engine, tmp_path):
    async with at_engine(engine, tmp_path, kind) if engine else of_processes(tmp_path) as boxes:
        yield boxes
