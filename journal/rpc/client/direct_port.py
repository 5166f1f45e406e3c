"""Client of a node's direct port, over which offers and reads bypass grpcio when possible."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio
from google.protobuf.message import DecodeError

from journal.connection import NotSent
from journal.errors import JournalError, Unavailable, WrongCluster
from journal.model.witness import Pin
from journal.rpc.client.link import Link
from journal.rpc.http2.on_trio import TrioConnection
from journal.rpc.pb import journal_pb2 as pb
from journal.util.endpoints import host_of

OPEN_S = 0.5
"""Time limit for the direct port to respond; after it, calls go over grpcio."""
_log = logging.getLogger("journal.client")
_PROCESS_FIELDS = ("cluster", "node", "endpoint", "pid")
"""The status fields that must match for two ports to belong to the same process."""


class DirectPortLink(Link):
    """The direct port of one node."""

    def __init__(
        self,
        endpoint: str,
        pin: Pin,
        ask: Callable[[], Awaitable[pb.NodeStatus]],
    ) -> None:
        """``ask`` fetches the node's status over grpcio, or raises ``JournalError``."""
        super().__init__(endpoint, pin)
        self._host = host_of(endpoint)
        self._ask = ask

    async def _opened(self) -> TrioConnection | None:
        try:
            status = await self._ask()
        except WrongCluster:
            raise
        except Unavailable as error:
            raise NotSent(str(error)) from error
        except JournalError as error:  # the node is responding, so grpcio will work
            _log.info("%s did not report its direct port: %s", self._endpoint, error)
            return None
        if not status.direct_port:
            return None
        try:
            with trio.fail_after(OPEN_S):
                return await self._opened_at(status)
        except (OSError, trio.TooSlowError, DecodeError, JournalError) as error:
            why = str(error)
        _log.info("%s: its direct port %d is unreachable: %s", self._endpoint, status.direct_port, why)
        return None

    async def _opened_at(self, status: pb.NodeStatus) -> TrioConnection:
        """Connect to the direct port, and verify that it belongs to the process that reported ``status``."""
        opened = await TrioConnection.open(self._host, status.direct_port, self._lost)
        try:
            direct_status = await self._status_at(opened)
            if any(getattr(direct_status, field) != getattr(status, field) for field in _PROCESS_FIELDS):
                # Address translation on the way has led to a different node.
                raise Unavailable("it belongs to another node")
        except BaseException:
            opened.close()
            raise
        return opened
