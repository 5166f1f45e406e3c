"""Fixtures shared by the RPC tests."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from journal.rpc.client import direct_port as client
from journal.rpc.peers import outgoing
from tests.journal.rpc.harness import way


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lengthen the direct port's connect timeout, so that a busy machine causes no fallback to grpcio."""
    monkeypatch.setattr(outgoing, "OPEN_S", 15.0)
    monkeypatch.setattr(client, "OPEN_S", 15.0)


@pytest.fixture(params=[False, True], ids=["grpc", "direct"])
def both_ways(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run a test twice: without and with a direct port on the nodes."""
    way.direct = request.param
    yield
    way.direct = True
