"""Mutual TLS for h2load, which cannot present a client certificate: HAProxy does it, and copies the bytes."""

from __future__ import annotations

import shutil
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from journal.security.access import Access
from journal.security.credentials import OWN, TRUSTED

CONFIG = """\
global
    nbthread 1
    maxconn 100
listen tunnel
    bind fd@{listener}
    timeout connect 10s
    timeout client 60s
    timeout server 60s
    server node {endpoint} ssl alpn h2 crt {own} ca-file {trusted}
"""


@asynccontextmanager
async def tunnel(endpoint: str, access: Access | None) -> AsyncIterator[str]:
    """Yield a plain endpoint that leads to ``endpoint`` as that identity; without one, ``endpoint`` itself.

    Raises ``RuntimeError`` where HAProxy is not installed.
    """
    if access is None:
        yield endpoint
        return
    program = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")
    if program is None:
        raise RuntimeError("not installed: haproxy, which h2load needs with --tls require")
    with tempfile.NamedTemporaryFile("w", prefix="synod-tunnel-") as config:
        with socket.create_server(("127.0.0.1", 0)) as listener:  # callers queue here while HAProxy starts
            port, number = listener.getsockname()[1], listener.fileno()
            config.write(CONFIG.format(listener=number, endpoint=endpoint, own=OWN, trusted=TRUSTED))
            config.flush()
            process = await trio.lowlevel.open_process(
                [program, "-db", "-f", config.name],
                cwd=access.credentials.folder,
                pass_fds=[number],
                stdin=subprocess.DEVNULL,
            )
        try:
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
