"""The machine's ``resolv.conf``."""

from __future__ import annotations

from pathlib import Path

RESOLVER = Path("/etc/resolv.conf")
DNS_PORT = 53


def nameservers(text: str) -> list[str]:
    """Return the servers that a ``resolv.conf`` names."""
    words = (line.split() for line in text.splitlines())
    return [each[1] for each in words if len(each) > 1 and each[0] == "nameserver"]
