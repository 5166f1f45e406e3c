"""What an HTTP request and its reply are, whoever serves them. PURE."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import field
from http import HTTPStatus
from typing import Any
from urllib.parse import parse_qsl

from journal.lazy import dataclass
from journal.security.policy import NOBODY, Caller

TEXT = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class Request:
    """A whole request."""

    method: str = "GET"
    path: str = "/"
    """As it was sent: percent-encoded."""
    query_string: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Names are in lower case."""
    body: bytes = b""
    caller: Caller = NOBODY
    """Who sent it."""

    @property
    def query(self) -> dict[str, str]:
        """The query's parameters; of a name that is there twice, the last value."""
        return dict(parse_qsl(self.query_string, keep_blank_values=True))


@dataclass(frozen=True, slots=True)
class Reply:
    """What is answered to a request."""

    body: bytes
    status: int = HTTPStatus.OK
    content_type: str = TEXT
    headers: Mapping[str, str] = field(default_factory=dict)
    stream: AsyncIterator[bytes] | None = None
    """What follows the body bit by bit: each piece when it is there, and no deadline for all of it."""
    upgrade: Callable[[Any], Awaitable[None]] | None = None
    """With status 101: gets the connection (``trio.abc.Stream``) and has it to itself until it returns."""
    is_finite: bool = False
    """Whether ``stream`` has an end. If that is not reached the connection breaks, so the client knows."""
    until: Callable[[], Awaitable[None]] | None = None
    """Runs beside ``stream``, and ends it by returning: also while no piece comes."""


Respond = Callable[[Request], Awaitable[Reply]]
"""Makes the reply to a request."""


def text(said: str, status: int = HTTPStatus.OK) -> Reply:
    """Return a reply of one line."""
    return Reply(f"{said}\n".encode(), status)


def json_reply(value: object) -> Reply:
    return Reply(json.dumps(value).encode(), HTTPStatus.OK, "application/json")
