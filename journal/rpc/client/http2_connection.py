"""``journal.connection`` implemented over the built-in HTTP/2, with or without TLS.

All calls to a node share one connection. Nodes of either transport accept this client.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from math import inf
from typing import Any

import trio
from google.protobuf.message import DecodeError, Message

from journal.connection import Deferred, NotAdmitted, NotSent, TailMessage
from journal.errors import JournalError, Unavailable
from journal.fleet import HANDSHAKE_S
from journal.model.witness import Pin
from journal.offers import Verdict
from journal.pages import Page
from journal.rpc import methods
from journal.rpc.client.dial import Dial
from journal.rpc.client.link import Link, Reply
from journal.rpc.client.requests import BATCH_BYTES_MAX, Requests, verdicts_of
from journal.rpc.client.streamed import decoded
from journal.rpc.errors import explain_hang_up
from journal.rpc.http2.deferral import Deferrals
from journal.rpc.http2.on_trio import TrioConnection
from journal.rpc.http2.tls import ClientTlsSession, PlaintextServer
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.releases import NodeTooOld, check_status
from journal.security.access import Access
from journal.security.credentials import Credentials
from journal.util.endpoints import host_of, parse_endpoint

OPEN_S = 2.5
"""How long a call waits for a node's first response. The handshake itself has ``HANDSHAKE_S``."""


class Http2Connector:
    """``journal.connection.Connector`` over the built-in HTTP/2: with TLS, or plaintext without ``access``.
    ``cluster``: the expected cluster id or a saved ``history``; by default the identity's.
    ``is_deferrable``: a busy node may tell this client to retry its TLS handshake later."""

    def __init__(
        self, access: Access | None, cluster: str | None = None, *, is_deferrable: bool = False
    ) -> None:
        self._is_deferrable = is_deferrable
        self._access = access
        self.pin = Pin(cluster or (access.credentials.identity.cluster if access else None))
        self._connections: set[Http2Connection] = set()
        self._is_closed = False

    @property
    def credentials(self) -> Credentials | None:
        return self._access.credentials if self._access else None

    async def connect(self, endpoint: str) -> Http2Connection:
        """Return a connection, which connects on first use. Raises ``InvalidRequest``."""
        endpoint = parse_endpoint(endpoint)
        if self._is_closed:
            raise NotSent("the connector is closed")
        connection = Http2Connection(
            endpoint, self.pin, self._access, self._connections.discard, is_deferrable=self._is_deferrable
        )
        self._connections.add(connection)
        return connection

    async def aclose(self) -> None:
        """Close the connections that are still open. Idempotent."""
        self._is_closed = True
        for connection in list(self._connections):
            await connection.aclose()


class MainPortLink(Link):
    """A ``Link`` that dials a node: over TLS, or in plaintext if either side lacks TLS and may do so."""

    def __init__(
        self, endpoint: str, pin: Pin, access: Access | None, *, is_deferrable: bool = False
    ) -> None:
        super().__init__(endpoint, pin)
        self._access = access
        self._is_deferrable = is_deferrable
        self._dial: Dial | None = None
        self._tcp_connected = trio.Event()
        self._session: ClientTlsSession | None = None
        self._deferred: ClientTlsSession | None = None
        self._deferrals = Deferrals()
        self._progressed_at = -inf

    def handshake_age_s(self) -> float:
        if self._dial is not None and not self._dial.done.is_set() and self._dial.is_starved:
            return 0.0
        return trio.current_time() - self._progressed_at

    def _note_progress(self) -> None:
        self._progressed_at = trio.current_time()

    def _is_worth_waiting(self) -> bool:
        """Return whether to await a slow handshake: the node has responded, or this process lacked CPU."""
        if self._dial is None or self._dial.is_stale:
            return False
        return self._dial.is_starved or (self._session is not None and self._session.has_answered)

    def close(self) -> None:
        super().close()
        self._abort_dial()

    def _abort_dial(self) -> None:
        if self._dial is not None:
            self._dial.close()

    async def status(self) -> pb.NodeStatus:
        """Fetch the node's status. Raises ``WrongCluster`` if it belongs to another cluster."""
        await self.open()
        status: pb.NodeStatus = await self.ask(methods.STATUS, pb.StatusRequest())
        self._pin.observe(status.cluster, status.history)
        return status

    async def _opened(self) -> TrioConnection:
        if self._dial is None or not self._may_resume(self._dial):
            self._abort_dial()
            self._tcp_connected, self._session = trio.Event(), None
            self._dial = Dial(partial(self._handshake, self._tcp_connected), OPEN_S)
        dial = self._dial
        while not dial.done.is_set():
            with trio.move_on_after(OPEN_S):
                await dial.done.wait()
            if not (dial.done.is_set() or self._is_worth_waiting()):
                failure = NotAdmitted if self._tcp_connected.is_set() else NotSent
                raise failure(f"{self._endpoint}: no answer within {OPEN_S:g} s")
        self._dial = self._session = None
        try:
            return dial.result()
        except Deferred, NodeTooOld:
            raise
        except trio.TooSlowError:
            raise NotAdmitted(f"{self._endpoint}: no handshake within {HANDSHAKE_S:g} s") from None
        except (OSError, DecodeError) as error:
            why = explain_hang_up(str(getattr(error, "strerror", None) or error))
            raise NotSent(f"{self._endpoint}: {why}") from None
        except Unavailable as error:
            raise NotSent(str(error)) from None

    def _may_resume(self, dial: Dial) -> bool:
        """Return whether to keep waiting for ``dial``. A stuck TCP connect is restarted: SYNs back off."""
        return not dial.is_stale and (self._tcp_connected.is_set() or not dial.is_overdue)

    async def _handshake(self, tcp_connected: trio.Event) -> TrioConnection:
        with trio.fail_after(HANDSHAKE_S):
            opened = await self._open_socket(tcp_connected)
            try:
                status = await self._status_at(opened)
                check_status(status, self._endpoint)
                self._pin.observe(status.cluster, status.history)
                self._headers.clear()
            except BaseException:
                opened.close()
                raise
            self._note_progress()
            self._deferrals = Deferrals()
            return opened

    def _next_session(self, credentials: Credentials) -> ClientTlsSession:
        """Return a TLS session: the last deferred one, to reuse its key, unless the identity has changed."""
        is_deferrable = self._is_deferrable and self._deferrals.begin_attempt()
        session = ClientTlsSession(credentials, self._endpoint, is_deferrable=is_deferrable)
        deferred, self._deferred = self._deferred, None
        if deferred is None or deferred.tls.context is not session.tls.context:
            return session
        deferred.rewind()
        return deferred

    async def _open_socket(self, tcp_connected: trio.Event) -> TrioConnection:
        host, port = host_of(self._endpoint), int(self._endpoint.rpartition(":")[2])
        if self._access is None:
            return await TrioConnection.open(host, port, self._lost, None, tcp_connected, self._note_progress)
        session = self._session = self._next_session(self._access.credentials)
        try:
            return await TrioConnection.open(
                host, port, self._lost, session, tcp_connected, self._note_progress
            )
        except Deferred as deferral:
            self._deferrals.note(deferral.delay_s)
            self._deferred = session
            raise
        except PlaintextServer as no_tls:
            if not no_tls.is_sure:  # a stopping node also hangs up; a plaintext-only node sends something
                raise OSError(str(no_tls)) from None
            no_tls.check_allowed(self._access, self._endpoint)
        return await TrioConnection.open(host, port, self._lost)


class Http2Connection(Requests):
    """``journal.connection.Connection`` over the built-in HTTP/2."""

    def __init__(
        self,
        endpoint: str,
        pin: Pin,
        access: Access | None,
        closed: Callable[[Http2Connection], None],
        *,
        is_deferrable: bool = False,
    ) -> None:
        self._endpoint = endpoint
        self._link = MainPortLink(endpoint, pin, access, is_deferrable=is_deferrable)
        self._on_close = closed
        self.transfer_listeners = self._link.transfer_listeners
        self._order_lock = trio.StrictFIFOLock()

    async def aclose(self) -> None:
        self._on_close(self)
        self._link.close()

    def handshake_age_s(self) -> float:
        return self._link.handshake_age_s()

    @property
    def _must_wait_to_submit(self) -> bool:
        return self._order_lock.locked() or not self._link.is_open or self._link.may_reorder

    def begin_submit(
        self, data: bytes, done: Callable[[list[Verdict] | JournalError], None]
    ) -> Callable[[], None] | None:
        """Like ``submit``, but without a task: the connection's reader passes ``done`` the verdicts or the
        error. Return a function that cancels the call, or None if the caller must use ``submit``."""
        if self._must_wait_to_submit or len(data) > BATCH_BYTES_MAX:
            return None
        request = pb.SubmitRequest(packed=data, forward=self.forwards)
        return self._link.begin(methods.SUBMIT_ONCE, request, partial(_report_verdicts, done)).cancel

    async def _submit(self, data: bytes) -> pb.SubmitResult:
        request = pb.SubmitRequest(packed=data, forward=self.forwards)
        if self._must_wait_to_submit:
            async with self._order_lock:  # keeps batches in call order, even while connecting
                await self._link.open()
                reply = self._link.begin(methods.SUBMIT_ONCE, request)
                if self._link.may_reorder:  # so only one batch may be in flight
                    return await self._link.submitted(reply)
        else:
            reply = self._link.begin(methods.SUBMIT_ONCE, request)
        return await self._link.submitted(reply)

    async def _scan_in_parts(self, request: pb.ScanRequest, page: Page) -> pb.ScanReply:
        await self._link.open()
        return await self._link.scan(request, page)

    @asynccontextmanager
    async def _tail(self, request: pb.TailRequest) -> AsyncIterator[AsyncIterator[TailMessage]]:
        await self._link.open()
        with closing(self._link.tail(request)) as messages:
            yield messages

    async def _call(self, method: Method, request: Message) -> Any:
        await self._link.open()
        return await self._link.ask(method, request)

    async def _call_stream(self, method: Method, request: Message) -> Any:
        await self._link.open()
        with closing(self._link.stream(method, request)) as replies:
            async for data in replies:
                return decoded(method, data)
        raise Unavailable(f"{self._endpoint} closed the stream without a response")

    async def _status(self) -> pb.NodeStatus:
        return await self._link.status()


def _report_verdicts(done: Callable[[list[Verdict] | JournalError], None], reply: Reply) -> None:
    try:
        verdicts = verdicts_of(decoded(methods.SUBMIT_ONCE, reply.result()))
    except JournalError as error:
        done(error)
    else:
        done(verdicts)
