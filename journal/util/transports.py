"""The choice of a process's transport: the implementation of gRPC with which it serves and calls."""

from __future__ import annotations

import os

GRPCIO, BUILTIN = "grpcio", "builtin"
TRANSPORTS = (GRPCIO, BUILTIN)
TRANSPORT_VARIABLE = "SYNOD_TRANSPORT"


def chosen_transport(name: str = "") -> str:
    """Return ``name``, or else the value of SYNOD_TRANSPORT, or else the default. Raises ``ValueError``."""
    name = name or os.environ.get(TRANSPORT_VARIABLE, "")
    transport = name.strip().lower() or BUILTIN
    if transport not in TRANSPORTS:
        raise ValueError(f"expected {' or '.join(TRANSPORTS)}, got {name!r}")
    return transport
