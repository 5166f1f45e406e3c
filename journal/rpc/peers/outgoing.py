"""How parcels go to a peer: over the stream that gRPC has opened, or by the peer's direct port.

gRPC for Python spends about 100 µs on a message at each end, and HTTP/2 spoken in the node's own loop a
quarter of that. So gRPC's stream says who is who and notices when the peer is gone, and
the parcels go past it where they can: what ends one of the two ends both.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol

from journal.endpoints import endpoint_of
from journal.errors import Unavailable
from journal.rpc import methods
from journal.rpc.http2.client import Failure, headers_of
from journal.rpc.http2.on_asyncio import Dialed

OPEN_S = 1.0
"""Within so long the direct port must have taken the stream; else the parcels go by gRPC."""

Ended = Callable[[Unavailable | None], None]
"""Gets why; None: the call's own status says that."""


class Stream(Protocol):
    """What a link writes to. One parcel after the other: each when it ``is_ready``."""

    by: str
    """What it goes by, for people."""

    @property
    def is_ready(self) -> bool:
        """Whether nothing that was sent before still waits here."""
        ...

    def send(self, parcel: bytes) -> None:
        """Send a parcel, within this very call if the network takes it."""
        ...

    def close(self) -> None:
        """Nothing is called any more."""
        ...


class GrpcStream:
    """``Stream`` over gRPC's own. ``ready`` is called when it is so again; ``ended`` when a write failed."""

    by = "grpc"

    def __init__(self, call: Any, ready: Callable[[], None], ended: Ended) -> None:
        self._call = call
        self._ready = ready
        self._ended = ended
        self._is_closed = False
        self._writing: asyncio.Task[None] | None = None
        self.is_ready = True

    def send(self, parcel: bytes) -> None:
        self.is_ready = False
        self._writing = asyncio.get_running_loop().create_task(self._call.write(parcel))
        self._writing.add_done_callback(self._written)

    def _written(self, writing: asyncio.Task[None]) -> None:
        error = asyncio.CancelledError() if writing.cancelled() else writing.exception()
        if self._is_closed:
            return
        self.is_ready = True
        if error is None:
            self._ready()
        else:
            self._ended(None)  # the call's status says why

    def close(self) -> None:
        self._is_closed = True


class DirectStream:
    """``Stream`` by the project's own HTTP/2. ``open`` one to a direct port, or make one on a connection that
    is open; it is ``accepted``, and then it ``stand``s."""

    by = "direct port"

    def __init__(self, dialed: Dialed, authority: str, metadata: Iterable[tuple[str, str]]) -> None:
        """Ask for it. Raises ``Unavailable``."""
        self._dialed = dialed
        self._ready: Callable[[], None] = lambda: None
        self._ended: Ended | None = None
        self._is_closed = self._is_over = False
        self.failure: Failure | None = None
        """Why the peer ended it."""
        self.accepted: asyncio.Future[Mapping[str, str]] = asyncio.get_running_loop().create_future()
        """What the peer says when it takes it. Else there is ``Unavailable``."""
        block = headers_of(methods.EXCHANGE.path, authority, metadata)
        call = dialed.caller.call(block, None, _no_reply, self._over, self._accept)
        if call is None:
            raise Unavailable("the direct port takes no calls")
        self._call = call

    @classmethod
    async def open(
        cls,
        host: str,
        port: int,
        metadata: Iterable[tuple[str, str]],
        ready: Callable[[], None],
        ended: Ended,
    ) -> DirectStream:
        """Open a stream to who has sent the invitation that is in ``metadata``.

        Raises ``OSError`` or ``Unavailable``.
        """
        authority = endpoint_of(host, port)
        async with asyncio.timeout(OPEN_S):
            dialed = await Dialed.to(host, port)
            try:
                stream = cls(dialed, authority, metadata)
                await stream.accepted
            except BaseException:
                dialed.close()
                raise
        stream.stand(ready, ended)
        return stream

    def stand(self, ready: Callable[[], None], ended: Ended) -> None:
        """Call ``ready`` whenever it is so again, and ``ended`` when the peer has ended it."""
        self._ready, self._ended = ready, ended
        self._dialed.has_room = self._has_room
        if self._is_over:
            ended(self._error)

    @property
    def trouble(self) -> Exception | None:
        """What ended the connection, where that is known."""
        return self._dialed.trouble

    @property
    def is_ready(self) -> bool:
        return self._dialed.is_ready and not (self._is_closed or self._is_over)

    def send(self, parcel: bytes) -> None:
        self._dialed.caller.send(self._call, parcel)

    def _has_room(self) -> None:
        if not self._is_closed:
            self._ready()

    def _accept(self, head: Mapping[str, str]) -> None:
        if not self.accepted.done():
            self.accepted.set_result(head)

    @property
    def _error(self) -> Unavailable:
        return Unavailable(
            f"{self.by}: {self.failure.text if self.failure is not None else 'the stream ended'}"
        )

    def _over(self, failure: Failure | None) -> None:
        self._is_over, self.failure = True, failure
        if not self.accepted.done():
            self.accepted.set_exception(self._error)
            self.accepted.exception()  # so that nobody misses it where none waits any more
        if self._ended is not None and not self._is_closed:
            self._ended(self._error)

    def close(self) -> None:
        self._is_closed = True
        self._dialed.close()


def _no_reply(_message: bytes) -> None:
    """A peer's stream brings nothing back."""
