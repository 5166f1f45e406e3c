"""The record of each server of ``synod machine``, at ``synod/machine/NAME``. PURE."""

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

SERVERS = b"synod/machine/"


class Server(NamedTuple):
    node: int
    address: str
    backup_every_s: float
    backup_due_since: float
    """When its last backup was verified; before the first, when it joined. Seconds since 1970."""
    backup_keys: str = ""
    """Which recovery key opens its last backup, and the newest CA in that."""


def read_servers(records: Iterable[tuple[bytes, bytes]]) -> dict[str, Server]:
    """Parse the keys and values under ``SERVERS``, by name. A malformed record counts as absent."""
    servers = {}
    for key, value in records:
        with suppress(ValueError, TypeError, KeyError):
            fields = json.loads(value)
            times = float(fields["backup_every_s"]), float(fields["backup_due_since"])
            servers[key.removeprefix(SERVERS).decode()] = Server(
                int(fields["node"]), str(fields["address"]), *times, str(fields.get("backup_keys", ""))
            )
    return servers
