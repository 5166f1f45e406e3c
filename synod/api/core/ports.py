"""A port that serves another system's REST API, such as Blox's, authenticated like AWS's services.

It also takes an access key as Basic authentication (``synod.api.auth.basic``).
A ``Dialect`` lists the calls and says how errors look. ``synod.server.main.Process.serve_ports`` listens for
it.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import nullcontext
from dataclasses import replace
from urllib.parse import unquote

import trio

from journal.http import Reply, Request, text
from journal.http.messages import Respond
from journal.util.lazy import dataclass
from synod.api.aws.errors import ApiError
from synod.api.core.app import App
from synod.api.core.client_limiter import ClientLimiter
from synod.api.core.routes import Route, Visit

PROBES = ("/livez", "/readyz")
NOT_FOR_PAGES = {
    "content-security-policy": "sandbox; default-src 'none'; frame-ancestors 'none'",
    "cross-origin-resource-policy": "same-origin",
}
"""A browser may hold the password of this port: nothing served here runs as its page, or loads in another."""

Call = tuple[str, str, Callable[..., Awaitable[Reply]]]
"""A method, a pattern of the decoded path after ``Dialect.base``, and a handler, which gets the ``Visit``
and the pattern's groups. The first that fits is taken."""


def as_text(error: ApiError) -> Reply:
    """Return an error as one line of text."""
    return text(error.message.encode("utf-8", "backslashreplace").decode(), error.status)


@dataclass(frozen=True, slots=True, kw_only=True)
class Dialect:
    """What one port serves."""

    name: str
    calls: Sequence[Call]
    """A handler checks the caller's permissions itself (``Visit.require``), and raises ``ApiError``."""
    failure: Callable[[ApiError], Reply] = as_text
    """Formats every error: those of handlers, of the gate, and of requests that cannot be read."""
    base: str = "/"
    """What every path starts with."""
    public: Collection[str] = ()
    """Whole paths that are served to anybody, as ``ANONYMOUS``, and without asking the journal."""
    not_found: str = "Not found."
    not_allowed: str | None = None
    """The message of 405, for a known path with another method. None: such a request gets 404."""
    reads_latest: bool = True
    """Whether ``visit.api.live.state`` is brought up to date before a handler runs."""
    delay_max_s: float = 0.0
    """How long a request past a user's limits is delayed rather than refused, if clients never retry."""
    unavailable_delay_s: float = 0.0
    """If set, every failure of the server is a 503, and is sent after this long."""
    is_owed: Callable[[Visit], bool] = lambda _visit: False
    """As in ``Route``."""
    streams: Callable[[], int] = lambda: 0
    """How many streams are open that have a limit of their own, and so do not count as connections."""

    def refusal(self, status: int, why: str) -> Reply:
        """Return the reply to a request that could not be read."""
        return self.failure(ApiError("Refused", why, status=status))


def port(app: App, dialect: Dialect) -> Respond:
    """Return what serves a dialect and the probes behind the gate of ``app``, and nothing else."""
    calls = [(method, re.compile(pattern, re.ASCII), handler) for method, pattern, handler in dialect.calls]

    async def dispatch(visit: Visit) -> Reply:
        request = visit.request
        path = unquote(request.path).removeprefix(dialect.base)
        is_known = False
        for method, pattern, handler in calls:
            if match := pattern.fullmatch(path):
                is_known = True
                if method == request.method:
                    if dialect.reads_latest and request.path not in dialect.public:
                        await visit.api.live.latest()
                    return await handler(visit, *match.groups())
        if is_known and dialect.not_allowed is not None:
            raise ApiError("MethodNotAllowed", dialect.not_allowed, status=405)
        raise ApiError("NotFound", dialect.not_found, status=404)

    guarded = Route(
        dialect.base,
        dispatch,
        failure=dialect.failure,
        takes_basic=True,
        delay_max_s=dialect.delay_max_s,
        is_owed=dialect.is_owed,
    )
    probes = replace(app, services=(), routes=())
    by_key = replace(probes, routes=[guarded])
    to_anybody = replace(probes, routes=[replace(guarded, is_public=True)])
    limiter = ClientLimiter(app.api.settings.user_inflight_max, dialect.delay_max_s)

    async def respond(request: Request) -> Reply:
        if request.path in PROBES:
            return await probes.respond(Request(path=request.path))
        if not request.path.startswith(dialect.base):
            return dialect.refusal(404, dialect.not_found)
        client = request.headers.get("authorization", "")
        async with limiter.of(client) if dialect.delay_max_s else nullcontext():
            reply = await (to_anybody if request.path in dialect.public else by_key).respond(request)
        if dialect.unavailable_delay_s and reply.status in (500, 503):
            await trio.sleep(dialect.unavailable_delay_s)
            reply = replace(reply, status=503)
        return replace(reply, headers={**reply.headers, **NOT_FOR_PAGES})

    return respond
