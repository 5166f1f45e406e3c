"""A client for Mesos's scheduler and executor HTTP APIs, using only the standard library."""

import json
import random
import ssl
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any

from tests.chaos.mesos.messages import Json

FAILURES = (OSError, HTTPException)
"""The exceptions that a call or a stream may raise while the server is under fault injection."""
RETRY_S = 0.2


class Rejected(Exception):
    """An HTTP error from a Mesos master or agent that no injected fault explains."""


class Peer:
    """An agent, or a set of masters. Each request opens a new connection to a random reachable endpoint."""

    def __init__(
        self, endpoints: Sequence[str], timeout_s: float | None, tls: ssl.SSLContext | None = None
    ) -> None:
        self._endpoints, self._timeout_s, self._tls = endpoints, timeout_s, tls
        self.asked = ""
        """The endpoint of the latest request."""
        self._headers = {"Content-Type": "application/json"}

    def post(self, path: str, body: Mapping[str, Any]) -> None:
        with closing(self._connect()) as connection:
            self._request(connection, path, body).close()

    def events(self, path: str, body: Mapping[str, Any]) -> Generator[tuple[str, Json]]:
        """Subscribe, and yield each event's type and body. Later calls carry this stream's id."""
        self._headers.pop("Mesos-Stream-Id", None)
        with closing(self._connect()) as connection, self._request(connection, path, body) as stream:
            if stream_id := stream.getheader("Mesos-Stream-Id"):
                self._headers["Mesos-Stream-Id"] = stream_id
            while (line := stream.readline()).endswith(b"\n"):
                if len(record := stream.read(int(line))) < int(line):
                    return
                event = json.loads(record)
                yield event["type"], event.get(event["type"].lower(), {})

    def _connect(self) -> HTTPConnection:
        for endpoint in random.sample(self._endpoints, len(self._endpoints)):
            connection: HTTPConnection
            if self._tls:
                connection = HTTPSConnection(endpoint, timeout=self._timeout_s, context=self._tls)
            else:
                connection = HTTPConnection(endpoint, timeout=self._timeout_s)
            with suppress(ConnectionRefusedError):
                connection.connect()
                self.asked = endpoint
                return connection
        raise ConnectionRefusedError

    def _request(self, connection: HTTPConnection, path: str, body: Mapping[str, Any]) -> HTTPResponse:
        connection.request("POST", path, json.dumps(body), self._headers)
        reply = connection.getresponse()
        if reply.status < 300:
            return reply
        message = f"{body['type']}: {reply.status} {reply.read().decode().strip()}"
        # The subscription may have ended, or been replaced by a SUBSCRIBE that was delayed in transit.
        is_stale = "not subscribed" in message or "Mesos-Stream-Id" in message
        raise HTTPException(message) if reply.status == 503 or is_stale else Rejected(message)
