"""A single call to one node over a blocking socket, for short-lived commands.

It uses the built-in HTTP/2 client (``http2.client``), which works on any node port. So it imports neither
grpcio nor an event loop; those imports would take most of a short command's CPU time.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message

from journal.connection import NotSent
from journal.rpc.client.blocking import call_on, connected
from journal.rpc.methods import Method

if TYPE_CHECKING:
    from journal.security.access import Access


def ask(
    endpoint: str,
    method: Method,
    request: Message,
    metadata: Iterable[tuple[str, str]],
    timeout_s: float,
    access: Access | None = None,
) -> Any:
    """Make a unary call and return its response; over TLS if ``access`` is given.

    Raises ``NotSent`` if the node certainly did not receive the request, ``Unavailable`` if that is unknown,
    or the error with which the node responded.
    """
    deadline = time.monotonic() + timeout_s
    try:
        if access is None:
            line = connected(endpoint, deadline)
        else:
            from journal.rpc.client.blocking_tls import blocking_tls

            line = blocking_tls(endpoint, deadline, access)
    except OSError as error:
        raise NotSent(f"{endpoint}: {error.strerror or error}") from None
    with line:
        return call_on(line, endpoint, method, request, metadata, timeout_s)
