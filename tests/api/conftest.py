"""A real cluster for all tests of the API: a node, 3 process agents in 3 zones, 2 API processes.

Tests share it: each uses a cluster (in ECS's sense) of its own, or only looks at its own tasks.
"""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from journal.client import ClientConfig
from synod.testing.sim.determinism import jumping_clock
from tests.agent.world import World
from tests.api.world import Ecs, Served, client_of, serving
from tests.support.api.models import sessions_share_models as sessions_share_models
from tests.support.api.rivals import rivalry as rivalry

CALM = ClientConfig(
    tail_progress_interval_s=20, tail_silence_max_s=60, tail_idle_check_s=60, members_interval_s=600
)


@pytest.fixture(scope="package")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    with serving(tmp_path_factory.mktemp("api")) as it:
        yield it


@pytest.fixture(scope="package")
def ecs(served: Served) -> Iterator[Ecs]:
    with client_of(served.endpoints[0]) as client:
        yield client


@pytest.fixture(scope="package")
def other(served: Served) -> Iterator[Ecs]:
    """A client of the other API process."""
    with client_of(served.endpoints[1]) as client:
        yield client


@pytest.fixture
def fails(ecs: Ecs) -> Callable[..., Any]:
    """Return a check that a call fails with an error of that code; it returns the error's message."""

    def check(code: str, call: Callable[..., Any], **params: Any) -> str:
        kind = getattr(ecs.exceptions, code)
        with pytest.raises(kind) as raised:
            call(**params)
        answer = raised.value.response
        assert answer["Error"]["Code"] == code
        assert answer["ResponseMetadata"]["HTTPStatusCode"] == 400
        return str(answer["Error"]["Message"])

    return check


@pytest.fixture
def autojump_clock(monkeypatch):
    """Idle tails and a lone node wake up less often: that is much of what a virtual minute costs."""
    monkeypatch.setattr("tests.agent.world.IDLE_TICK_S", 1.0)
    client = World.client
    monkeypatch.setattr(World, "client", lambda here, config=None: client(here, config or CALM))
    return jumping_clock()


@pytest.fixture(autouse=True)
def _no_thread_on_virtual_time(request, monkeypatch):
    """The clock would run on while the thread works."""

    async def at_once(function):
        return function()

    if "autojump_clock" in request.fixturenames:
        monkeypatch.setattr("synod.commands.projects._off_loop", at_once)
