"""Marks the ports that trust their owner, so that a balancer on this machine routes nobody to them.

A balancer's proxy may run as the owner or as root, and its clients would count as that user. A mark is a name
in the abstract namespace of Unix sockets, which belongs to the network and ends with its process.
"""

import os
import re
import socket
from contextlib import suppress
from pathlib import Path

_PREFIX = "synod-owner-port-"
_MARK = re.compile(rf" @{_PREFIX}(\d+)-".encode())


def mark(port: int) -> socket.socket:
    """Mark a port until the returned socket is closed. Nobody can connect to it. Raises ``OSError``."""
    marker = socket.socket(socket.AF_UNIX)
    try:
        marker.bind(f"\0{_PREFIX}{port}-{os.urandom(8).hex()}")  # random, so that nobody can take it first
    except OSError:
        marker.close()
        raise
    return marker


def marked() -> frozenset[int]:
    """Return the marked ports of this machine."""
    with suppress(FileNotFoundError):
        return frozenset(map(int, _MARK.findall(Path("/proc/net/unix").read_bytes())))
    return frozenset()
