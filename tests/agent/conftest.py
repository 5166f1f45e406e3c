"""The engines of the agent's tests."""

import pytest

from tests.dockerd import dockerd
from tests.harness import forks
from tests.support.agent import prepared
from tests.support.agent.engines import plain_dockerd

forks.MODULES[prepared.MODULE] = None


@pytest.fixture(scope="session")
def docker():
    with plain_dockerd() as engine:
        yield engine


@pytest.fixture(scope="module")
def with_gvisor():
    with dockerd() as engine:
        yield engine
