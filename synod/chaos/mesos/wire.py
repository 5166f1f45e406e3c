"""The client's side of Mesos's two HTTP APIs, with the standard library alone."""

from __future__ import annotations

import json
import random
import ssl
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import Any

from synod.chaos.mesos.messages import Json

FAILURES = (OSError, HTTPException)
"""What a call or a stream raises while the other side is being harmed."""
RETRY_S = 0.2


class Rejected(Exception):
    """A reply that no fault explains."""


class Peer:
    """An agent, or masters. Each request has a connection of its own, to any of them that listens."""

    def __init__(
        self, endpoints: Sequence[str], timeout_s: float | None, tls: ssl.SSLContext | None = None
    ) -> None:
        self._endpoints, self._timeout_s, self._tls = endpoints, timeout_s, tls
        self.asked = ""
        """The endpoint of the latest request."""
        self._headers = {"Content-Type": "application/json"}

    def post(self, path: str, body: Mapping[str, Any]) -> None:
        with closing(self._connect()) as connection:
            self._ask(connection, path, body).close()

    def events(self, path: str, body: Mapping[str, Any]) -> Generator[tuple[str, Json], None, None]:
        """Subscribe, and yield the type and the body of each event. Later calls name this stream."""
        self._headers.pop("Mesos-Stream-Id", None)
        with closing(self._connect()) as connection, self._ask(connection, path, body) as stream:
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

    def _ask(self, connection: HTTPConnection, path: str, body: Mapping[str, Any]) -> HTTPResponse:
        connection.request("POST", path, json.dumps(body), self._headers)
        reply = connection.getresponse()
        if reply.status < 300:
            return reply
        said = f"{body['type']}: {reply.status} {reply.read().decode().strip()}"
        # A subscription may have ended, or have been replaced by a SUBSCRIBE that was long on its way.
        is_stale = "not subscribed" in said or "Mesos-Stream-Id" in said
        raise HTTPException(said) if reply.status == 503 or is_stale else Rejected(said)
