"""The choice of a process's transport: the implementation of gRPC with which it serves and calls.

grpcio has process-wide threads and state, and a forked child that uses what its parent started hangs or
crashes. So such a child uses the built-in HTTP/2.
"""

import os
lazy import gc
lazy from importlib.util import find_spec

from journal.errors import InvalidRequest

GRPCIO, BUILTIN = "grpcio", "builtin"
TRANSPORTS = (GRPCIO, BUILTIN)
TRANSPORT_VARIABLE = "SYNOD_TRANSPORT"

_grpcio_pid: int | None = None
"""The process that first made a call with grpcio: this one, or one that it was forked from."""


def chosen_transport(name: str = "") -> str:
    """Return ``name``, or else the value of SYNOD_TRANSPORT, or else the default. Raises ``ValueError``."""
    name = name or os.environ.get(TRANSPORT_VARIABLE, "")
    transport = name.strip().lower() or BUILTIN
    if transport not in TRANSPORTS:
        raise ValueError(f"expected {' or '.join(TRANSPORTS)}, got {name!r}")
    return transport


def calls_use_grpcio(tls: str) -> bool:
    """Return whether this process's clients, in this TLS mode, use grpcio. Raises ``InvalidRequest``."""
    global _grpcio_pid
    try:
        transport = chosen_transport()
    except ValueError as error:
        raise InvalidRequest(TRANSPORT_VARIABLE, str(error)) from None
    if transport != GRPCIO or _grpcio_pid not in (None, os.getpid()):
        return False
    if tls == "allow":
        raise InvalidRequest("tls", "'allow' needs --transport builtin: grpcio has no fallback to plaintext")
    if _grpcio_pid is None:
        if find_spec("grpc") is None:
            raise InvalidRequest(TRANSPORT_VARIABLE, "grpcio is not installed: install synod-client[grpcio]")
        # Otherwise grpcio restarts its threads in a child, where they crash on the parent's connections.
        os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
        # In a child, collecting the last closed channel would join a thread that only the parent has.
        os.register_at_fork(after_in_child=gc.freeze)
        _grpcio_pid = os.getpid()
    return True
