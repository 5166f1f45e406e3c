"""What agents, schedulers and the API serve, where their port is not to be had at first."""

from __future__ import annotations

import socket

import pytest
import trio
from structlog.testing import capture_logs

from journal.program import watched
from journal.program.logs import get_logger
from journal.program.watched import Watched
from tests.support.journal.http import ask, request


async def test_a_port_that_is_taken_is_said_once_and_taken_when_it_is_free(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    monkeypatch.setattr(watched, "LISTEN_AGAIN_S", 0.01)
    with trio.fail_after(20), capture_logs() as logs:
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            nursery.start_soon(Watched("agent", get_logger()).serve, f"127.0.0.1:{port}")
            while not logs:  # noqa: ASYNC110
                await trio.sleep(0.01)
            await trio.sleep(0.1)
        while len(logs) < 2:  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert [log["event"] for log in logs] == ["http.unavailable", "http.listening"]
        assert (await ask(port, request("/livez"))).endswith("\r\n\r\nok\n")
        said = await ask(port, request("/readyz"))
        assert "503" in said and said.endswith("the journal has not answered yet\n")
        shown = await ask(port, request("/metrics"))
        assert 'synod_program_info{name="",program="agent"' in shown
        assert "synod_journal_reachable 0.0" in shown


async def test_what_is_missing_beside_the_journal_is_told_too() -> None:
    seen = Watched("scheduler", get_logger())
    seen.reach.is_known = True
    assert seen.not_ready() == ""
    seen.reasons += [lambda: "", lambda: "the cluster's state is being read"]
    assert seen.not_ready() == "the cluster's state is being read"
