"""Paths of the API's address that belong to no AWS service, and what their handlers are given.

A route is behind the same gate as a call: the caller is identified and rate limited, and refusals are
audited. The handler says what it needs with ``visit.require``, or filters what it shows with ``visit.may``.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import field, replace
from typing import Any

import trio

from journal.http import Reply, Request
from journal.util.lazy import dataclass
from synod.api.auth.audit import ApiAudit
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import Principal
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Api

RECHECK_S = 0.5
"""How often the rights behind an upgraded connection are looked at."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Visit:
    """One request to a route, and who sent it."""

    api: Api
    request: Request
    who: Principal
    audit: ApiAudit = field(default_factory=ApiAudit)
    invoke: Callable[[str, str, Mapping[str, Any]], Awaitable[Mapping[str, Any]]] | None = None
    """Runs an AWS operation as the caller, given the service, the operation and its parameters."""

    def may(self, need: Need) -> bool:
        return self.who.may(need)

    def require(self, *needs: Need) -> None:
        """Raise ``ApiError`` unless the caller may do all of it."""
        self.who.require(needs, self.api.settings.account)
        self.audit.allowed(self.request.caller, self.who, self.request.path, needs)


def as_json(error: ApiError) -> Reply:
    body = json.dumps({"__type": error.code, "message": error.message}).encode()
    return Reply(body, error.status, "application/json")


@dataclass(frozen=True, slots=True)
class Route:
    """What answers a path, whatever the method."""

    path: str
    """One that ends with a slash stands for all below it, too. The longest that fits is taken."""
    respond: Callable[[Visit], Awaitable[Reply]]
    is_public: bool = False
    """Whether it is served to anybody, as ``ANONYMOUS``, who has no rights."""
    is_local: bool = False
    """Whether it acts only on what this process holds, so that no other need refuse a replay."""
    failure: Callable[[ApiError], Reply] = as_json
    """Formats an ``ApiError`` of the gate or of ``respond``."""
    takes_basic: bool = False
    """Whether an access key may come as Basic authentication, and callers without one are asked for it."""
    delay_max_s: float = 0.0
    """How long a request above the user's rate is delayed rather than refused."""
    is_owed: Callable[[Visit], bool] = lambda _visit: False
    """Whether a request answers what the caller was sent, and so does not count against its rate."""

    def fits(self, path: str) -> bool:
        return path.startswith(self.path) if self.path.endswith("/") else path == self.path


def while_allowed(reply: Reply, holds: Callable[[], bool], *, is_polled: bool = False) -> Reply:
    """Return a reply whose stream or upgraded connection ends when the caller's rights do.

    A stream ends in place of its next piece; with ``is_polled``, also while it is silent.
    """

    async def lost() -> None:
        while holds():  # noqa: ASYNC110 - users, certificates and tasks all bear on it
            await trio.sleep(RECHECK_S)

    if (use := reply.upgrade) is not None:

        async def watch(scope: trio.CancelScope) -> None:
            await lost()
            scope.cancel()

        async def guarded(stream: trio.abc.Stream) -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch, nursery.cancel_scope)
                await use(stream)
                nursery.cancel_scope.cancel()

        return replace(reply, upgrade=guarded)
    if reply.stream is None:
        return reply
    stream = _Guarded(reply.stream, holds, reply.is_finite)
    return replace(reply, stream=stream, until=lost if is_polled else None)


@dataclass(frozen=True, slots=True)
class _Guarded(AsyncIterator[bytes]):
    """Not a generator: one that was never started, as for HEAD, would not close ``pieces``."""

    pieces: AsyncIterator[bytes]
    holds: Callable[[], bool]
    is_finite: bool

    async def __anext__(self) -> bytes:
        piece = await anext(self.pieces)
        if not self.holds():
            raise trio.BrokenResourceError if self.is_finite else StopAsyncIteration
        return piece

    async def aclose(self) -> None:
        close = getattr(self.pieces, "aclose", None)
        if close is not None:
            await close()
