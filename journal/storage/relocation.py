"""The file in a data directory that overrides member addresses after they all moved (``paxos.relocation``).

It is human-readable JSON. It is not deleted once the journal has the new addresses: a node detects from the
journal that the override has ended.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import trio

from journal.errors import DataFolderError
from journal.limits import Limits
from journal.paxos.relocation import Relocation
from journal.storage.identity import open_folder, read_identity
from journal.storage.log import LogStore
from journal.storage.state import read_state
from journal.types import NodeId, Slot
from journal.util.files import sync_path, write_synced

NAME: Final = "moved.json"
"""The name of the file in the data directory. LevelDB does not use this name, and ignores the file."""


class RelocationResult(NamedTuple):
    """The result of recording a relocation: the node, and the old and new member addresses."""

    node: NodeId
    was: Mapping[NodeId, str]
    now: Mapping[NodeId, str]


def read_relocation(folder: Path) -> Relocation | None:
    """Return the address override in ``folder``, if there is one. Raises ``DataFolderError``."""
    path = folder / NAME
    try:
        fields = json.loads(path.read_text())
        return Relocation(Slot(int(fields["since"])), _endpoints(fields["was"]), _endpoints(fields["now"]))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataFolderError(
            f"cannot read the members' new addresses from {path} ({error!r}): write it again with `synod"
            " node --moved`"
        ) from None


async def note_relocation(
    folder: Path, *, cluster: str, node: NodeId, now: Mapping[NodeId, str]
) -> RelocationResult:
    """Record the new member addresses ``now`` in the data directory of the stopped ``node``. Raises
    ``DataFolderError`` if the directory is in use or another node's, or ``now`` lists other members."""
    storage = await open_folder(folder, cluster=cluster, node=node, create=False, stands_for=node)
    try:
        identity = read_identity(storage, str(folder))
        assert identity is not None
        if identity.first is None:
            raise DataFolderError(f"{folder} does not record the initial members: start its node once")
        state, limits = read_state(storage), Limits()
        applied = Slot(0) if state is None else state.applied
        recovery = LogStore(storage, limits).recover(applied, identity.first, limits.window_slots_max)
    finally:
        storage.close()
    since, newest = recovery.memberships[-1]
    members = ", ".join(f"{number}={address}" for number, address in sorted(newest.endpoints().items()))
    for number in sorted(now.keys() - newest.endpoints().keys()):
        if number in newest.retired:
            raise DataFolderError(f"node {number} was removed from the cluster; its members are {members}")
        raise DataFolderError(
            f"node {number} is not a member according to {folder}: {members}. If it joined while this node"
            " was down, leave it out here"
        )
    for number in sorted(newest.endpoints().keys() - now.keys()):
        raise DataFolderError(f"node {number} is missing: list every member, moved or not: {members}")
    was = newest.endpoints()
    await trio.to_thread.run_sync(_write, folder, Relocation(since, was, now) if now != was else None)
    return RelocationResult(identity.node, was, now)


def _write(folder: Path, relocation: Relocation | None) -> None:
    """Durably replace the file of address overrides, or delete it if ``relocation`` is None."""
    if relocation is None:
        (folder / NAME).unlink(missing_ok=True)
    else:
        fields = {"since": relocation.since, "was": dict(relocation.was), "now": dict(relocation.now)}
        write_synced(folder / NAME, json.dumps(fields, indent=2).encode(), f"{NAME}.tmp")
    sync_path(folder)


def _endpoints(encoded: Mapping[str, str]) -> dict[NodeId, str]:
    return {NodeId(int(node)): str(endpoint) for node, endpoint in encoded.items()}
