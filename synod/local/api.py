"""Health and readiness checks of a local cluster's API process."""

import socket
import time
from pathlib import Path
from typing import NamedTuple
lazy import ssl

from journal.util.endpoints import address_of
from synod.local.state import HOST, NotReady
lazy from synod.local.cluster import LocalCluster

_SAID_BYTES_MAX = 4_000


class ApiView(NamedTuple):
    """The API process; ``health`` is "ok", or why it does not answer."""

    endpoint: str
    pid: int | None
    health: str
    scheme: str = "http"

    def as_json(self) -> dict[str, object]:
        return {"endpoint": self.endpoint, "pid": self.pid, "health": self.health}


def view_api(cluster: LocalCluster, timeout_s: float = 2.0) -> ApiView | None:
    """Return how the API process of a cluster is; None where the cluster has none."""
    endpoint = cluster.api_endpoint
    if endpoint is None:
        return None
    pid = cluster.running().get("api")
    return ApiView(
        endpoint, pid, health(endpoint, timeout_s, trusted_by(cluster)) if pid else "down", cluster.scheme
    )


def wait_api(cluster: LocalCluster, timeout_s: float = 30.0) -> None:
    """Wait until the API answers. Raises ``NotReady``; at once, where its process has ended."""

    def problem() -> str:
        view = view_api(cluster, max(0.1, min(2.0, timeout_s)))
        return "" if view is None or view.health == "ok" else view.health or "empty response"

    if why := cluster.wait_for(problem, timeout_s):
        raise NotReady(f"the API at {cluster.api_endpoint} is not ready after {timeout_s:.0f} s: {why}")


def trusted_by(cluster: LocalCluster) -> Path | None:
    """Return the authority by which the cluster's HTTP ports are spoken to; None: plain."""
    return cluster.trusted if cluster.scheme == "https" else None


def health(endpoint: str, timeout_s: float, trusted: Path | None = None) -> str:
    """Return "ok", or what a process of the cluster says of itself, or why it says nothing."""
    try:
        status, said = _ask_ready(endpoint, timeout_s, trusted)
    except ConnectionRefusedError:
        return "not listening (yet)"
    except OSError as error:
        return str(error) or type(error).__name__
    if not status:
        return "the server there does not speak HTTP"
    text = said.decode("utf-8", "replace").strip()
    return "ok" if status == b"200" and not text.startswith("degraded") else text


def _connect(endpoint: str, timeout_s: float, trusted: Path | None) -> socket.socket:
    address = address_of(endpoint)
    if trusted is None:
        return socket.create_connection(address, timeout_s)

    context = ssl.create_default_context(cafile=trusted)
    with socket.create_connection(address, timeout_s) as plain:
        return context.wrap_socket(plain, server_hostname=HOST)


def _ask_ready(endpoint: str, timeout_s: float, trusted: Path | None) -> tuple[bytes, bytes]:
    """Return the status and the body with which ``/readyz`` is answered. Raises ``OSError``.

    ``http.client`` would have the whole of ``email`` and ``ssl`` imported for these few lines, by a command
    that needs neither.
    """
    deadline = time.monotonic() + timeout_s
    answer = b""
    with _connect(endpoint, timeout_s, trusted) as asked:
        asked.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
        while len(answer) < _SAID_BYTES_MAX:
            asked.settimeout(max(deadline - time.monotonic(), 0.001))
            data = asked.recv(_SAID_BYTES_MAX)
            if not data:
                break
            answer += data
    head, _, said = answer.partition(b"\r\n\r\n")
    words = head.split(None, 2)
    return (words[1] if len(words) > 1 and words[0].startswith(b"HTTP/") else b""), said
