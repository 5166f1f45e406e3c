"""Chooses a client's transport, grpcio or the built-in HTTP/2, and imports only the chosen one.

grpcio has process-wide threads and state, and a forked child that uses what its parent started hangs or
crashes. So such a child uses the built-in HTTP/2.
"""

from __future__ import annotations

import gc
import os
from pathlib import Path
from typing import TYPE_CHECKING

from journal.connection import Connector
from journal.errors import InvalidRequest
from journal.security.access import Access, find_access
from journal.util.transports import GRPCIO, TRANSPORT_VARIABLE, chosen_transport

if TYPE_CHECKING:
    from journal.security.credentials import Credentials

_grpc_pid: int | None = None
"""The process that first used grpcio: this one, or one that it was forked from."""


def _in_child() -> None:
    # Closed channels wait for the garbage collector, and the last one's destructor joins a thread that only
    # the parent has. So exempt all inherited objects from collection.
    if _grpc_pid is not None:
        gc.freeze()


os.register_at_fork(after_in_child=_in_child)


def uses_grpcio(access: Access | None) -> bool:
    """Return whether this process's calls go over grpcio. Raises ``InvalidRequest``."""
    global _grpc_pid
    try:
        transport = chosen_transport()
    except ValueError as error:
        raise InvalidRequest(TRANSPORT_VARIABLE, str(error)) from None
    if transport != GRPCIO or _grpc_pid not in (None, os.getpid()):
        return False
    if access is not None and access.tls == "allow":
        raise InvalidRequest(
            "tls", "'allow' needs --transport builtin: grpcio does not fall back to plaintext"
        )
    _grpc_pid = os.getpid()
    return True


def new_connector(
    cluster: str | None = None,
    identity: str | Path | Credentials | None = None,
    tls: str | None = None,
    *,
    is_quiet: bool = False,
) -> Connector:
    """Return a connector for this process's transport. Raises ``InvalidRequest``, ``CredentialsUnusable``.

    Arguments are as in ``journal.client.connect``, and ``is_quiet`` as in ``ClientConfig``.
    """
    access = find_access(identity, tls)
    if uses_grpcio(access):
        from journal.rpc.client.connection import GrpcConnector

        return GrpcConnector(cluster, access)
    from journal.rpc.client.http2_connection import Http2Connector

    return Http2Connector(access, cluster, is_deferrable=is_quiet)
