"""Admission of connections to a node. On a built-in port, the first byte selects plaintext or TLS.

A connection that is not yet authenticated costs the node little. It has a few seconds; the number of such
connections is capped, and the oldest is dropped for a new one; and each loop iteration runs only one step of
one TLS handshake. New handshakes start last in, first out: under overload, a FIFO queue would make every
caller wait until it has timed out.

Agents and other low-traffic clients announce that their handshake can be deferred. Only they are paced
(``pacing``), so they neither use up the cap nor queue ahead of a peer, whatever its release.
"""

import asyncio
import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import cast

from journal.fleet import HANDSHAKE_S
from journal.rpc.http2.deferral import is_deferrable, pack_deferral
from journal.rpc.http2.server import Connection
from journal.rpc.http2.tls import TlsSession
from journal.rpc.http2.tls_transport import TlsTransport
from journal.rpc.server.edge import Edge
from journal.rpc.server.pacing import HANDSHAKES_MAX, HANDSHAKES_SHARE, Pacing
from journal.security.access import Access
from journal.security.credentials import Credentials, CredentialsUnusable, PemFiles, Tls, caller_of
from journal.security.owner import why_stranger
from journal.security.policy import Caller
from journal.util.endpoints import host_of
from journal.util.open_files import allowed

PENDING_TIMEOUT_S = 5.0
"""Time limit for a new connection to send its first byte and to finish an unpaced handshake."""
PENDING_MAX, PENDING_SHARE = 512, 1 / 8
"""Cap on new connections that have not yet sent their first byte or finished their TLS handshake."""
REFUSALS_LOGGED_MAX, REFUSALS_LOGGED_S = 60, 60.0
"""Rate limit for logging refused callers: lines per interval, each about a different host."""

_HANDSHAKE = 0x16
"""The first byte of a TLS connection. HTTP/2 never starts with it."""


class Listener:
    """Admission control and handshake scheduling for all ports of one node."""

    def __init__(self, access: Access, edge: Edge, is_revoked: Callable[[Caller], bool]) -> None:
        self._access = access
        self._context = access.credentials.server_context()
        self._own_credentials = Credentials(access.credentials.folder)  # they are not thread-safe
        self._pem_files = self._own_credentials.pem_files()
        self._edge = edge
        self._log = edge.log
        self._counters = edge.counters
        self._authorities = set(self._context.get_ca_certs(binary_form=True))
        self._is_revoked = is_revoked
        self._pending: dict[PendingConnection, None] = {}
        self._steps: deque[Callable[[], None]] = deque()
        self._first_steps: deque[Callable[[], None]] = deque(maxlen=PENDING_MAX)
        self._paced_steps: deque[Callable[[], None]] = deque()
        self._queues = deque((self._first_steps, self._steps, self._paced_steps))
        self._pacing = Pacing(allowed(HANDSHAKES_MAX, HANDSHAKES_SHARE))
        self._is_due = False
        self._logged_error = ""
        self._logged: set[str] = set()
        self._logged_since = 0.0

    def refusal(self, caller: Caller) -> str:
        """Return the reason to reject all of a caller's requests, or an empty string to admit it."""
        identity, cluster = caller.identity, self._access.credentials.identity.cluster
        if identity is not None and identity.cluster != cluster:
            return (
                f"{identity.short} belongs to cluster {identity.cluster}, but this node to {cluster}:"
                " check the endpoints. After a restore, get a new identity with `synod token create` and"
                " `synod join`, and restart with it"
            )
        if identity is not None and self._is_revoked(caller):
            return f"the certificate of {identity.short} was revoked"
        if caller.is_tls or self._access.allows_plaintext_with(host_of(caller.address)):
            return why_stranger(caller, self._access)
        tls = self._access.tls
        whom = "TLS only with other machines" if tls is Tls.LOCAL else "TLS only"
        return f"this node accepts {whom} (--tls {tls}): call it with an identity"

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for the newest usable certificate."""
        try:
            self._context = self._access.credentials.server_context()
            self._logged_error = ""
        except CredentialsUnusable as error:
            if str(error) != self._logged_error:
                self._log.error("identity.unusable", reason=str(error), action="keeping the previous one")
            self._logged_error = str(error)
        return self._context

    def pem_files(self) -> PemFiles:
        """Return the newest usable certificate files. grpcio's server calls this from its own thread."""
        with suppress(CredentialsUnusable):  # ``context`` logs it
            self._pem_files = self._own_credentials.pem_files()
        return self._pem_files

    def has_dropped_authority(self) -> bool:
        """Return whether a CA has been removed from the trusted set since the last call."""
        before, self._authorities = self._authorities, set(self.context().get_ca_certs(binary_form=True))
        return not before <= self._authorities

    def log_refusal(self, caller: Caller, why: str) -> None:
        """Audit a refused caller, and log it subject to the rate limit."""
        self._edge.audit.write("refused", caller, what="connect", why=why)
        now, address = time.monotonic(), caller.address
        if now - self._logged_since > REFUSALS_LOGGED_S:
            self._logged.clear()
            self._logged_since = now
        host = host_of(address)
        if host not in self._logged and len(self._logged) < REFUSALS_LOGGED_MAX:
            self._logged.add(host)
            self._log.warning("caller.refused", address=address, reason=why)

    # -- pending connections ----------------------------------------------------------------------

    def enter(self, pending: PendingConnection) -> None:
        """Register a new connection, dropping the oldest pending one if the cap is reached."""
        if len(self._pending) >= allowed(PENDING_MAX, PENDING_SHARE):
            self._counters.limits_hit["entering_max"] += 1
            next(iter(self._pending)).give_up()
        self._pending[pending] = None

    def admit(self, pending: PendingConnection) -> float:
        """Return 0 if a deferrable handshake may begin, or else the delay after which to try again."""
        delay_s = self._pacing.admit(pending, time.monotonic())
        if delay_s:
            self._counters.limits_hit["handshakes_max"] += 1
            self._edge.node.parts.leases.note_deferred()
        return delay_s

    def left(self, pending: PendingConnection, *, is_authenticated: bool) -> None:
        """Unregister a pending connection that has been admitted or closed."""
        self._pending.pop(pending, None)
        self._pacing.finished(pending, time.monotonic(), is_authenticated=is_authenticated)

    def close(self) -> None:
        """Abort all pending connections and their handshakes."""
        for pending in list(self._pending):
            pending.give_up()
        for queue in self._queues:
            queue.clear()

    def turn(self, step: Callable[[], None], *, is_first: bool) -> None:
        """Queue a handshake step. At most one runs per loop iteration."""
        (self._first_steps if is_first else self._steps).append(step)
        self._schedule_next()

    def paced_turn(self, pending: PendingConnection, step: Callable[[], None]) -> None:
        """Queue a step of a deferrable handshake that was admitted. These are few, so they run in order."""

        def answer() -> None:
            step()
            self._pacing.answered(pending, time.monotonic())

        self._paced_steps.append(answer)
        self._schedule_next()

    def _schedule_next(self) -> None:
        if any(self._queues) and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._next)

    def _next(self) -> None:
        """Run one TLS handshake step. The queues are served round-robin, so none starves."""
        self._is_due = False
        for queue in tuple(self._queues):
            self._queues.rotate(-1)
            if queue:
                step = queue.pop() if queue is self._first_steps else queue.popleft()
                step()
                break
        self._schedule_next()


class PendingConnection(asyncio.Protocol):
    """A new connection, until its first byte has arrived and any TLS handshake has finished."""

    def __init__(self, listener: Listener, protocol: Connection) -> None:
        """``protocol`` is the HTTP/2 protocol that then takes over."""
        self._listener = listener
        self._protocol = protocol
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_begun = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(PENDING_TIMEOUT_S, self.give_up)
        self._listener.enter(self)

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        protocol: asyncio.Protocol = self._protocol
        if data[0] == _HANDSHAKE:
            is_paced = is_deferrable(data)
            if is_paced and not self._request_admission():
                return
            schedule = partial(self._listener.paced_turn, self) if is_paced else self._queue_step
            session = TlsSession(self._listener.context())
            protocol = TlsTransport(session, protocol, partial(self._handshake_done, session), schedule)
        else:
            self._leave()
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        if not self._transport.is_closing():
            protocol.data_received(data)

    def _request_admission(self) -> bool:
        """Return whether the handshake may begin; if not, tell the client when to come back."""
        assert self._transport is not None and self._timer is not None
        if delay_s := self._listener.admit(self):
            self._leave()
            self._transport.write(pack_deferral(delay_s))
            self._transport.close()
            return False
        self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(HANDSHAKE_S, self.give_up)
        return True

    def _queue_step(self, step: Callable[[], None]) -> None:
        self._listener.turn(step, is_first=not self._has_begun)
        self._has_begun = True

    def _handshake_done(self, session: TlsSession, error: Exception | None) -> None:
        self._leave(is_authenticated=error is None and bool(session.tls.getpeercert(binary_form=True)))
        if isinstance(error, ssl.SSLError) and self._transport is not None:
            caller = caller_of(self._transport.get_extra_info("peername"), None)
            self._listener.log_refusal(caller, _describe(error))

    def connection_lost(self, _error: Exception | None) -> None:
        self._leave()

    def _leave(self, *, is_authenticated: bool = False) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._listener.left(self, is_authenticated=is_authenticated)

    def give_up(self) -> None:
        self._leave()
        if self._transport is not None:
            self._transport.abort()


def _describe(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {error.verify_message}"
    reason = (error.reason or str(error)).lower().replace("_", " ")
    return f"no TLS came about: {reason}"
