"""The built-in HTTP/2 client (``client``) on a socket under trio, with no helper thread."""

import logging
import socket
from collections.abc import Callable
from contextlib import suppress

import trio

from journal.connection import Deferred, NotTrusted
from journal.rpc.channels import enable_keepalive
from journal.rpc.http2.client import Http2Client, transfer_s
lazy from journal.rpc.http2.tls import ClientTlsSession

_READ_BYTES, _BULK_READ_BYTES = 64 * 1024, 256 * 1024
"""Python allocates the full size for each read, and glibc may serve the larger one by three system calls and
two page faults. So that one is used only while plaintext arrives in bulk."""

_log = logging.getLogger("journal.client")


class TrioConnection:
    """An HTTP/2 client connection under trio. It lasts from ``open`` until either side closes it."""

    def __init__(
        self,
        connected: socket.socket,
        lost: Callable[[TrioConnection], None],
        tunnel: ClientTlsSession | None = None,
    ) -> None:
        """``lost`` is called when the connection has ended, before its calls fail."""
        self._socket = connected
        self._lost = lost
        self._tls = tunnel
        self._refusal: NotTrusted | Deferred | None = None
        self._is_retired = False
        self._unwritten = bytearray()
        self._why = ""
        self._open_or_failed = trio.Event()
        self.is_closed = False
        self.on_ready: Callable[[], object] = lambda: None
        """Called when another call can be started."""
        self.waited_for_link: Callable[[float], None] = lambda _seconds: None
        """Called with the seconds spent waiting for the rest of a frame, so that timeouts can be extended."""
        self.caller = Http2Client(self._write if tunnel is None else self._write_encrypted, self._close_for)
        self.caller.freed = self._freed

    @classmethod
    async def open(
        cls,
        host: str,
        port: int,
        lost: Callable[[TrioConnection], None],
        tunnel: ClientTlsSession | None = None,
        reached: trio.Event | None = None,
        advanced: Callable[[], None] = lambda: None,
    ) -> TrioConnection:
        """Connect, over TLS if ``tunnel`` is given, and wait for the server's SETTINGS.

        ``reached`` is set when TCP has connected. ``advanced`` is called whenever bytes of the handshake
        arrive. Raises ``OSError``, and what ``tunnel`` raises.
        """
        stream = await trio.open_tcp_stream(host, port)
        if reached is not None:
            reached.set()
        address = _address_of(stream.socket) if tunnel is not None else ""
        connected = socket.socket(fileno=stream.socket.detach())
        connected.setblocking(False)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        enable_keepalive(connected)
        opened = cls(connected, lost, tunnel)
        if tunnel is None:
            opened.caller.begin()
        else:
            opened._write(tunnel.unsent)
        trio.lowlevel.spawn_system_task(opened._run, advanced, name="synod connection")
        try:
            await opened._open_or_failed.wait()
        except BaseException:
            opened.close()
            raise
        if opened.is_closed:
            if tunnel is not None:
                tunnel.check_answered(address)
            raise opened._refusal or OSError(opened._why or "the connection was closed")
        return opened

    def close(self) -> None:
        """Close the connection; its calls fail soon after. Idempotent."""
        if not self.is_closed:
            self.is_closed = True
            self._unwritten.clear()
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()

    def retire(self) -> None:
        """Close the connection once its open calls have ended. No new calls may be started."""
        self._is_retired = True
        self._close_if_idle()

    def _freed(self) -> None:
        self._close_if_idle()
        self.on_ready()

    def _close_if_idle(self) -> None:
        if self._is_retired and not self.caller.has_calls:
            self.close()

    def _close_for(self, why: str) -> None:
        self._why = self._why or why
        self.close()

    async def _run(self, advanced: Callable[[], None]) -> None:
        """Read until the connection ends. Must not raise: an error in a trio system task ends the program."""
        tunnel = self._tls
        mid_frame_since: float | None = None
        read_bytes, is_opening = _READ_BYTES, True
        try:
            while not self.is_closed:
                await trio.lowlevel.wait_readable(self._socket)
                try:
                    data = self._socket.recv(read_bytes)
                except BlockingIOError:  # spurious wake-up
                    continue
                if not data:
                    break
                read_bytes = _BULK_READ_BYTES if tunnel is None and len(data) >= _READ_BYTES else _READ_BYTES
                if is_opening:
                    advanced()
                if mid_frame_since is not None:
                    self.waited_for_link(transfer_s(trio.current_time() - mid_frame_since, len(data)))
                if tunnel is not None:
                    data = self._decrypt(tunnel, data)
                self.caller.data_received(data)
                # Empty ``data`` means that only part of a TLS record has arrived.
                mid_frame_since = trio.current_time() if self.caller.is_mid_frame or not data else None
                if is_opening and self.caller.has_settings:
                    is_opening = False
                    self._open_or_failed.set()
        except (OSError, trio.ClosedResourceError) as error:
            self._why = self._why or str(error)
        except (NotTrusted, Deferred) as error:
            self._refusal, self._why = error, str(error)
        except Exception:
            _log.exception("internal error of the client")
        finally:
            self.close()
            self._open_or_failed.set()
            self._lost(self)
            self.caller.lost(f"the connection was lost{f' ({self._why})' if self._why else ''}")

    def _decrypt(self, tunnel: ClientTlsSession, data: bytes) -> bytes:
        """Decrypt received bytes. Raises what ``ClientTlsSession.received`` raises."""
        was_open = tunnel.is_open
        try:
            return tunnel.received(data)
        finally:  # also on failure, so that an untrusted server gets the TLS alert
            if unsent := tunnel.unsent:
                self._write(unsent)
            if tunnel.is_open and not was_open:
                self.caller.begin()

    # -- bytes out --------------------------------------------------------------------------------

    def _write_encrypted(self, data: bytes) -> None:
        assert self._tls is not None
        self._write(self._tls.seal(data))

    def _write(self, data: bytes) -> None:
        if self.is_closed:
            return
        if not self._unwritten:
            try:
                sent = self._socket.send(data)
            except BlockingIOError:
                sent = 0
            except OSError as error:
                self._close_for(str(error))
                return
            if sent == len(data):
                return
            data = data[sent:]
            trio.lowlevel.spawn_system_task(self._write_buffered, name="synod connection, writing")
        self._unwritten += data

    async def _write_buffered(self) -> None:
        try:
            while self._unwritten:  # ``close`` empties it
                await trio.lowlevel.wait_writable(self._socket)
                with suppress(BlockingIOError):  # spurious wake-up
                    del self._unwritten[: self._socket.send(self._unwritten)]
        except (OSError, trio.ClosedResourceError) as error:
            self._close_for(str(error))


def _address_of(connected: trio.socket.SocketType) -> str:
    """Return the remote IP address, or an empty string if the socket is disconnected."""
    try:
        return str(connected.getpeername()[0])
    except OSError:
        return ""
