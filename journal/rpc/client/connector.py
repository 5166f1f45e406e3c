"""Creates a connector for the transport of this process, and imports only that transport."""

from pathlib import Path

from journal.connection import Connector
from journal.security.access import find_access
from journal.util.transports import calls_use_grpcio
lazy from journal.rpc.client.connection import GrpcConnector
lazy from journal.rpc.client.http2_connection import Http2Connector
lazy from journal.security.credentials import Credentials


def new_connector(
    cluster: str | None = None,
    identity: str | Path | Credentials | None = None,
    tls: str | None = None,
    *,
    may_fork: bool = False,
    is_quiet: bool = False,
) -> Connector:
    """Return a connector for this process's transport. Raises ``InvalidRequest``, ``CredentialsUnusable``.

    Arguments are as in ``journal.client.connect``, and ``is_quiet`` as in ``ClientConfig``.
    With ``may_fork``, it never uses grpcio.
    """
    access = find_access(identity, tls)
    if not may_fork and calls_use_grpcio(access.tls if access else "off"):
        return GrpcConnector(cluster, access)

    return Http2Connector(access, cluster, is_deferrable=is_quiet)
