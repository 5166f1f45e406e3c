"""How a client reaches nodes: by its identity, else plain. What it does not use is not imported."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from journal.connection import Connector
from journal.security.access import find_access

if TYPE_CHECKING:
    from journal.security.credentials import Credentials


def new_connector(
    cluster: str | None = None, identity: str | Path | Credentials | None = None, tls: str | None = None
) -> Connector:
    """Arguments as of ``journal.client.connect``. Raises ``InvalidRequest``, ``CredentialsUnusable``."""
    access = find_access(identity, tls)
    if access is None:
        from journal.rpc.client.connection import GrpcConnector

        return GrpcConnector(cluster)
    from journal.rpc.client.secure import SecureConnector

    return SecureConnector(access, cluster)
