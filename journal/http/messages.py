"""HTTP requests and responses, independent of the server. PURE."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import field
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl

from journal.security.policy import NOBODY, Caller
from journal.util.lazy import dataclass

TEXT = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request with its complete body."""

    method: str = "GET"
    path: str = "/"
    """The URL path as the client sent it, still percent-encoded."""
    query_string: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    """The request headers, with their names in lower case."""
    body: bytes = b""
    caller: Caller = NOBODY
    """The sender's identity and address."""

    @property
    def query(self) -> dict[str, str]:
        """The query parameters; for a repeated name, the last value."""
        return dict(parse_qsl(self.query_string, keep_blank_values=True))


@dataclass(frozen=True, slots=True)
class Reply:
    body: bytes
    status: int = HTTPStatus.OK
    content_type: str = TEXT
    headers: Mapping[str, str] = field(default_factory=dict)
    stream: AsyncIterator[bytes] | None = None
    """Chunks to send after ``body``, each as soon as it is available, with no overall deadline."""
    upgrade: Callable[[Any], Awaitable[None]] | None = None
    """With status 101: a handler that takes over the connection (``trio.abc.Stream``) until it returns."""
    is_finite: bool = False
    """True if ``stream`` is meant to end. If it is cut short, the connection is aborted, to show that."""
    until: Callable[[], Awaitable[None]] | None = None
    """Runs concurrently with ``stream``, and ends it by returning, even while the stream is idle."""


Respond = Callable[[Request], Awaitable[Reply]]


def text(said: str, status: int = HTTPStatus.OK) -> Reply:
    """Return a one-line plain-text response."""
    return Reply(f"{said}\n".encode(), status)


def json_reply(value: object) -> Reply:
    return Reply(json.dumps(value).encode(), HTTPStatus.OK, "application/json")
