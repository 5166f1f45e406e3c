"""Monitoring endpoints of agents, schedulers and the API."""

import socket

import pytest
import trio
from structlog.testing import capture_logs

from journal.http import Door
from journal.program import monitoring
from journal.program.logs import get_logger
from journal.program.monitoring import Monitoring
from journal.security.credentials import Tls
from tests.support.journal.http import ask, request


async def test_monitoring_server_logs_once_that_its_port_is_in_use_and_binds_it_when_it_is_free(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    monkeypatch.setattr(monitoring, "LISTEN_AGAIN_S", 0.01)
    with trio.fail_after(20), capture_logs() as logs:
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            nursery.start_soon(Monitoring("agent", get_logger()).serve, f"127.0.0.1:{port}", Door(), Tls.OFF)
            while not logs:  # noqa: ASYNC110
                await trio.sleep(0.01)
            await trio.sleep(0.1)
        while len(logs) < 2:  # noqa: ASYNC110
            await trio.sleep(0.01)
        assert [log["event"] for log in logs] == ["http.unavailable", "http.listening"]
        assert (await ask(port, request("/livez"))).endswith("\r\n\r\nok\n")
        readiness = await ask(port, request("/readyz"))
        assert "503" in readiness and readiness.endswith("the journal has not answered yet\n")
        metrics = await ask(port, request("/metrics"))
        assert 'synod_program_info{name="",program="agent"' in metrics
        assert "synod_journal_reachable 0.0" in metrics


async def test_scheduler_is_not_ready_while_one_of_its_own_readiness_checks_fails() -> None:
    seen = Monitoring("scheduler", get_logger())
    seen.reach.is_known = True
    assert seen.not_ready() == ""
    seen.reasons += [lambda: "", lambda: "the cluster's state is being read"]
    assert seen.not_ready() == "the cluster's state is being read"
