"""An agent serves ``/readyz`` before its parts exist, and ``synod join`` waits for that."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from structlog import get_logger

from agent import main
from journal.program.monitoring import Monitoring


async def test_an_agent_that_has_only_reached_the_journal_is_not_ready(monkeypatch):
    watched = Monitoring("agent", get_logger())
    watched.reach, watched.clock = SimpleNamespace(trouble=str), SimpleNamespace(unusable=str)

    async def assemble(*_arguments):
        raise InterruptedError(watched.not_ready())

    monkeypatch.setattr(main, "assemble", assemble)
    with pytest.raises(InterruptedError, match="not registered yet"):
        await main._run(SimpleNamespace(watched=watched), None, Mock(), has_collided=False)
