"""Conversion of the built-in HTTP/2 client's failures to journal errors."""

from __future__ import annotations

from journal.connection import NotSent
from journal.errors import JournalError
from journal.rpc.errors import Status, error_of_call
from journal.rpc.http2.client import Failure

_STATUSES = frozenset(Status)


def error_of(failure: Failure, endpoint: str) -> JournalError:
    """Return the journal error for a failed call."""
    if failure.is_unserved:
        return NotSent(f"{endpoint}: {failure.text}")
    status = Status(failure.status) if failure.status in _STATUSES else Status.UNKNOWN
    return error_of_call(status, failure.text, failure.trailers, endpoint)
