"""Sends HTTP requests through a local cluster's balancers at a steady rate, and records each outcome.

They are POSTs on keep-alive connections and are never retried, so neither HAProxy nor the client hides loss.
"""

import http.client
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from synod.local import LocalCluster
from synod.local.processes import poll
from tests.chaos.outcomes import Outcome as Outcome
from tests.chaos.outcomes import Route as Route

REQUEST_TIMEOUT_S = 15.0
EXPOSE_S = 120.0
RATE_PER_CLIENT = 10


def web_command(service: str, *words: str) -> list[str]:
    """Return the command of an HTTP server task (``web.py``) that responds with ``service`` and ``words``."""
    return [sys.executable, "-I", "-S", str(Path(__file__).with_name("web.py")), service, *words]


def expose(cluster: LocalCluster, service: str, port: int, *options: str) -> None:
    """Run ``synod expose`` and wait until the service is reachable. Raise ``RuntimeError`` if it fails."""
    words = ["expose", service, "--port", str(port), "--wait", "--dir", str(cluster.folder), *options]
    done = subprocess.run(
        [sys.executable, "-m", "synod", *words], capture_output=True, text=True, timeout=EXPOSE_S, check=False
    )
    if done.returncode:
        raise RuntimeError(done.stderr)


def wait_served(routes: Sequence[Route]) -> None:
    """Wait until every route responds; ``expose`` does not wait for a balancer that is still starting."""
    load = Load(routes, RATE_PER_CLIENT)
    try:
        if silent := poll(lambda: set(routes) - {out.route for out in load.outcomes if out.answer}, EXPOSE_S):
            raise RuntimeError(f"no response within {EXPOSE_S:g} s: {min(silent)}")
    finally:
        load.stop()


class Load:
    """Sends about ``rate`` requests per second, spread over the routes, until ``stop``."""

    def __init__(self, routes: Sequence[Route], rate: int) -> None:
        self.outcomes: list[Outcome] = []
        self._stopping = threading.Event()
        clients = max(len(routes), rate // RATE_PER_CLIENT)
        self._threads = [
            threading.Thread(
                target=self._send_requests,
                args=(routes[n % len(routes)], n / rate, clients / rate),
                daemon=True,
            )
            for n in range(clients)
        ]
        for thread in self._threads:
            thread.start()

    def stop(self) -> list[Outcome]:
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        return self.outcomes

    def _send_requests(self, route: Route, first_s: float, every_s: float) -> None:
        due = time.monotonic() + first_s
        with closing(
            http.client.HTTPConnection(route.address, route.port, timeout=REQUEST_TIMEOUT_S)
        ) as connection:
            while not self._stopping.wait(max(0.0, due - time.monotonic())):
                due += every_s
                began, answer, failure = time.monotonic(), "", ""
                try:
                    connection.request("POST", "/", headers={"Host": route.service})
                    response = connection.getresponse()
                    body = response.read().decode(errors="replace")
                    answer, failure = (
                        (body, "") if response.status == 200 else ("", f"status {response.status}")
                    )
                except (OSError, http.client.HTTPException) as error:
                    connection.close()
                    failure = type(error).__name__
                self.outcomes.append(Outcome(route, began, time.monotonic(), answer, failure))
