import pytest

from tests.sim.determinism import jumping_clock


@pytest.fixture
def autojump_clock():
    return jumping_clock()
