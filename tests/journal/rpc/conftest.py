"""Fixtures shared by the RPC tests."""

from collections.abc import Iterator

import pytest

from journal.util.transports import BUILTIN, TRANSPORTS
from tests.journal.rpc.harness import Default
from tests.support.journal.tcp import closed_port


@pytest.fixture(params=TRANSPORTS)
def both_transports(request: pytest.FixtureRequest) -> Iterator[str]:
    """Run a test twice: with nodes and clients on grpcio, and on the built-in HTTP/2."""
    Default.transport = request.param
    yield request.param
    Default.transport = BUILTIN


@pytest.fixture
def dead_endpoint() -> Iterator[str]:
    """An address that refuses connections."""
    with closed_port() as port:
        yield f"127.0.0.1:{port}"
