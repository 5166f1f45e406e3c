"""Parameter parsing and JSON responses of the console's routes. ``static/types.d.ts`` has the shapes."""

import json
import zlib
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from http import HTTPStatus
from typing import Any

import trio

from agent.sessions.frames import PROTOCOL
from cluster.keys import DEFAULT_CLUSTER, NameInvalid, check_name
from journal.errors import JournalError, RevisionCompacted, RevisionInFuture
from journal.http import Reply
from synod.api.aws.errors import THROTTLED, ApiError, invalid, server
from synod.api.console.rows import Json
from synod.api.console.viewer import Viewer
from synod.api.core.calls import Call
from synod.api.core.routes import Visit
from synod.api.ecs.arns import EcsArns

PRIVATE = {"cache-control": "no-store"}
DIGITS_MAX = 18
PLACE_DIGITS_MAX = 19
"""In a Docker container's log, a place is a time in nanoseconds."""


def number(visit: Visit, parameter: str, digits_max: int = DIGITS_MAX) -> int | None:
    """Return a parameter that is a whole number, None where it is absent. Raises ``ApiError``."""
    given = visit.request.query.get(parameter)
    if given is None:
        return None
    if not (given.isascii() and given.isdecimal() and len(given) <= digits_max):
        raise invalid(f"{parameter} must be a whole number, not {given[:40]!r}.")
    return int(given)


def name(visit: Visit, parameter: str, default: str = "") -> str:
    """Return a parameter that is a name. Raises ``ApiError``."""
    return checked_name(visit.request.query.get(parameter, default), parameter)


def checked_name(text: str, parameter: str) -> str:
    try:
        return check_name(text, parameter)
    except NameInvalid:
        raise invalid(f"{parameter} must be 1 to 255 letters, digits, hyphens and underscores.") from None


def require_method(visit: Visit, *methods: str) -> None:
    if visit.request.method not in methods:
        raise ApiError(
            "MethodNotAllowed", f"Only {' or '.join(methods)}.", status=HTTPStatus.METHOD_NOT_ALLOWED
        )


def upgrade(visit: Visit, use: Callable[[trio.abc.Stream], Awaitable[None]]) -> Reply:
    """Hand a connection over to frames. Raises ``ApiError``."""
    if visit.request.headers.get("upgrade", "").lower() != PROTOCOL:
        raise invalid(
            f"{visit.request.path} needs the header Upgrade: {PROTOCOL}, which a proxy must pass on."
        )
    return Reply(b"", HTTPStatus.SWITCHING_PROTOCOLS, headers={"upgrade": PROTOCOL}, upgrade=use)


def require_room(held: Counter[str], user: str, of_user_max: int, total_max: int, what: str) -> None:
    """Raise ``ApiError`` unless a user may open one more of something. ``held``: how many each user has."""
    if held[user] >= of_user_max or held.total() >= total_max:
        raise ApiError(THROTTLED, f"Too many {what}: at most {of_user_max} per user, {total_max} in total.")


def call_of(visit: Visit) -> Call[Any]:
    """Return what the helper functions of the AWS services take."""
    return Call(
        api=visit.api,
        operation="",
        params={},
        arns=viewer_of(visit, DEFAULT_CLUSTER).arns,
        here="",
        scheme="https" if visit.request.caller.is_tls else "http",
        who=visit.who,
    )


def viewer_of(visit: Visit, cluster: str = "") -> Viewer:
    arns = EcsArns(visit.api.settings.region, visit.api.settings.account)
    return Viewer(visit.who, arns, cluster or name(visit, "cluster", DEFAULT_CLUSTER))


def not_found(what: str) -> ApiError:
    return ApiError("NotFound", f"There is no {what}.", status=HTTPStatus.NOT_FOUND)


@contextmanager
def explained() -> Iterator[None]:
    """Raise the journal's errors as ``ApiError``."""
    try:
        yield
    except (RevisionCompacted, RevisionInFuture) as error:
        raise ApiError("NoSuchRevision", f"{str(error).capitalize()}.", status=HTTPStatus.NOT_FOUND) from None
    except JournalError as error:
        raise server(f"The journal is unavailable: {error}") from None


def answer(said: Json) -> Reply:
    return Reply(_line(said), HTTPStatus.OK, "application/json", PRIVATE)


def streamed(visit: Visit, parts: AsyncGenerator[Json]) -> Reply:
    """Return a reply of one JSON object a line. It may wait, and is no request in flight meanwhile."""
    is_packed = "gzip" in visit.request.headers.get("accept-encoding", "")

    async def pieces() -> AsyncIterator[bytes]:
        packer = zlib.compressobj(1, wbits=16 + zlib.MAX_WBITS)
        pack = packer.compress if is_packed else bytes
        try:
            with explained():
                async with aclosing(parts):
                    async for part in parts:
                        yield pack(_line(part))
        except ApiError as error:
            yield pack(_line({"__type": error.code, "message": error.message}))
        if is_packed:
            yield packer.flush()

    headers = {**PRIVATE, "content-encoding": "gzip"} if is_packed else PRIVATE
    return Reply(b"", HTTPStatus.OK, "application/x-ndjson", headers, pieces())


def _line(said: Json) -> bytes:
    try:
        return json.dumps(said, separators=(",", ":"), allow_nan=False).encode() + b"\n"
    except ValueError:  # a record may hold any float, and browsers read only finite ones
        return _line(json.loads(json.dumps(said), parse_constant=lambda _: None))
