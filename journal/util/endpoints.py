"""Parsing of node addresses. PURE.

This is the single parser for client endpoints, command options and member addresses. It accepts unambiguous
variants (``http://10.0.0.1:7401``; spaces or semicolons as separators) and rejects everything else
immediately, because a malformed address would otherwise be retried until the timeout.
"""

import re
from collections.abc import Iterable
from typing import Any
lazy import ipaddress

from journal.errors import InvalidRequest

PORT_MAX = 65_535

FORM = "host:port (such as 127.0.0.1:7401 or [::1]:7401)"

_SEPARATOR = re.compile(r"[\s,;]+")
_ADDRESS = re.compile(r"(?:(?:http|grpc)://)?(\[[^\[\]]+\]|[\w.-]+):([0-9]{1,5})/?", re.IGNORECASE)


def split(text: str) -> list[str]:
    """Split a list that is separated by commas, semicolons or whitespace."""
    return [part for part in _SEPARATOR.split(text) if part]


def parse_endpoints(given: str | Iterable[str], where: str = "endpoints") -> tuple[str, ...]:
    """Return the ``host:port`` of each endpoint in one or more strings, without duplicates; possibly none.
    Raises ``InvalidRequest`` naming the first invalid one."""
    texts = [given] if isinstance(given, str) else given
    parts = [part for text in texts for part in split(text)]
    return tuple(dict.fromkeys(parse_endpoint(part, f"{where}[{index}]") for index, part in enumerate(parts)))


def parse_endpoint(text: str, where: str = "endpoint") -> str:
    """Return the ``host:port`` of one endpoint. Raises ``InvalidRequest``."""
    parts = _parts(text, 1)
    if parts is None:
        raise InvalidRequest(where, f"{text!r} is not {FORM}")
    return ":".join(parts)


def is_endpoint(text: str) -> bool:
    """Return whether ``text`` is already in the canonical form that ``parse_endpoint`` returns."""
    parts = _parts(text, 1)
    return parts is not None and ":".join(parts) == text


def host_port(listen: str) -> tuple[str, int]:
    """Return the (host, port) to bind, without IPv6 brackets; port 0 means any. Raises ``ValueError``."""
    parts = _parts(listen, 0)
    if parts is None:
        raise ValueError(f"{listen!r} must be {FORM}")
    return host_of(listen), int(parts[1])


def host_of(endpoint: str) -> str:
    """Return the host of ``host:port``, without IPv6 brackets."""
    return endpoint.rpartition(":")[0].removeprefix("[").removesuffix("]")


def endpoint_of(host: str, port: int) -> str:
    """Return ``host:port``, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def address_of(endpoint: str) -> tuple[Any, int]:
    """Return the address for ``socket.connect``. An ASCII host is passed as bytes, because a ``str`` would
    make Python import and run the IDNA codec."""
    host = host_of(endpoint)
    return host.encode() if host.isascii() else host, int(endpoint.rpartition(":")[2])


def _parts(text: str, port_min: int) -> tuple[str, str] | None:
    match = _ADDRESS.fullmatch(text)
    if match is None or not port_min <= int(match[2]) <= PORT_MAX:
        return None
    if match[1].startswith("["):
        try:
            ipaddress.IPv6Address(match[1][1:-1])
        except ValueError:
            return None
    return match[1], match[2]
