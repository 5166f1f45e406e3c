"""A web server for the fetcher. Besides its files it has /moved, /to-file, /short and /slow."""

import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import trio

from tests.support.agent.mesos import DEADLINE_S


class Server(ThreadingHTTPServer):
    def __init__(self, files: Mapping[str, bytes]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.files = files
        self.url = f"http://localhost:{self.server_port}"
        self.heard: list[tuple[str, str | None]] = []
        self.stalls, self.stalled, self.left = True, threading.Event(), threading.Event()


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        self.server.heard.append((self.path, self.headers["Authorization"]))
        moved = {"/moved": "/a.zip", "/to-file": "file:///etc/passwd"}.get(path)
        self.send_response(302 if moved else 200 if path in (*self.server.files, "/slow", "/short") else 404)
        body, stalls = self.server.files.get(path, b"body\n"), path == "/slow" and self.server.stalls
        self.send_header("Location", moved or "")
        self.send_header("Content-Length", str(len(body) + (stalls or path == "/short")))
        self.end_headers()
        self.wfile.write(body)
        if stalls:
            self.server.stalled.set()
            with suppress(ConnectionError):
                self.rfile.read(1)
            self.server.left.set()

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def serving(files: Mapping[str, bytes], tls: ssl.SSLContext | None = None) -> Iterator[Server]:
    with Server(files) as made:
        if tls is not None:
            made.socket = tls.wrap_socket(made.socket, server_side=True)
        threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield made
        finally:
            made.shutdown()  # or its thread would spin on the closed socket


async def happened(event: threading.Event) -> None:
    assert await trio.to_thread.run_sync(event.wait, DEADLINE_S, abandon_on_cancel=True)
