"""Logs when gRPC's own server is at its limit of connections.

That server closes further connections before it reads from them, and has no hook for it. So their clients
cannot be told why, and the connections are counted from outside, in ``/proc``.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from pathlib import Path

from structlog.typing import FilteringBoundLogger

INTERVAL_S = 2.0
_ESTABLISHED = "01"
_PROCESS = Path("/proc/self")


async def watch(port: int, connections_max: int, log: FilteringBoundLogger) -> None:
    """Log once when the limit is reached, and once when there is room again. Runs until cancelled."""
    was_full = False
    while True:
        await asyncio.sleep(INTERVAL_S)
        is_full = await asyncio.to_thread(_is_full, port, connections_max)
        if is_full and not was_full:
            reason = f"grpc_connections_max={connections_max} is reached: new connections are closed"
            log.warning("rpc.connections_full", port=port, reason=reason)
        elif was_full and not is_full:
            log.info("rpc.connections_free", port=port)
        was_full = is_full


def _is_full(port: int, connections_max: int) -> bool:
    try:
        files = os.listdir(_PROCESS / "fd")  # noqa: PTH208 - no object for each of thousands
    except OSError:
        return False
    if len(files) < connections_max:
        return False
    own, count = set(), 0
    for name in files:
        with suppress(OSError):  # closed meanwhile
            own.add(str((_PROCESS / "fd" / name).readlink()))
    for table in ("tcp", "tcp6"):
        with suppress(OSError):  # a machine may lack IPv6
            for line in (_PROCESS / "net" / table).read_text().splitlines()[1:]:
                _, local, _, state, _, _, _, _, _, inode, *_ = line.split()
                count += (
                    local.endswith(f":{port:04X}") and state == _ESTABLISHED and f"socket:[{inode}]" in own
                )
    return count >= connections_max
