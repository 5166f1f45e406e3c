"""The engine for sandboxes."""

import pytest

from tests.dockerd import dockerd


@pytest.fixture(scope="module")
def with_gvisor():
    with dockerd(gvisor=True) as engine:
        yield engine
