"""The note in a node's folder that says where the members are, after they all moved (``paxos.relocation``).

It is a file beside the data, for people to read as well. It stays when the journal has the addresses itself:
that is found out from the journal.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import trio

from journal.errors import DataFolderError
from journal.files import sync_path, write_synced
from journal.limits import Limits
from journal.paxos.relocation import Relocation
from journal.storage.identity import open_folder, read_identity
from journal.storage.log import LogStore
from journal.storage.state import read_state
from journal.types import NodeId, Slot

NAME: Final = "moved.json"
"""No name of LevelDB's own: it leaves the file alone."""


class Noted(NamedTuple):
    """What a folder said, and says from now on."""

    node: NodeId
    was: Mapping[NodeId, str]
    now: Mapping[NodeId, str]


def read_relocation(folder: Path) -> Relocation | None:
    """Return what is noted in ``folder``, if anything is. Raises ``DataFolderError``."""
    path = folder / NAME
    try:
        said = json.loads(path.read_text())
        return Relocation(Slot(int(said["since"])), _endpoints(said["was"]), _endpoints(said["now"]))
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataFolderError(
            f"cannot read the members' new addresses from {path} ({error!r}): write it again with `synod"
            " node --moved`"
        ) from None


async def note_relocation(folder: Path, *, cluster: str, node: NodeId, now: Mapping[NodeId, str]) -> Noted:
    """Note in the folder of ``node``, which does not run, that the members are at ``now``.

    Raises ``DataFolderError`` where the folder is not that one or in use, or ``now`` is not of its members.
    """
    storage = await open_folder(folder, cluster=cluster, node=node, create=False, stands_for=node)
    try:
        identity = read_identity(storage, str(folder))
        assert identity is not None
        if identity.first is None:
            raise DataFolderError(f"{folder} does not record the initial members: start its node once")
        state, limits = read_state(storage), Limits()
        applied = Slot(0) if state is None else state.applied
        found = LogStore(storage, limits).recover(applied, identity.first, limits.window_slots_max)
    finally:
        storage.close()
    since, newest = found.memberships[-1]
    members = ", ".join(f"{number}={at}" for number, at in sorted(newest.endpoints().items()))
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
    return Noted(identity.node, was, now)


def _write(folder: Path, relocation: Relocation | None) -> None:
    """Replace the note, durably; None: there is to be none."""
    if relocation is None:
        (folder / NAME).unlink(missing_ok=True)
    else:
        said = {"since": relocation.since, "was": dict(relocation.was), "now": dict(relocation.now)}
        write_synced(folder / NAME, json.dumps(said, indent=2).encode(), f"{NAME}.tmp")
    sync_path(folder)


def _endpoints(said: Mapping[str, str]) -> dict[NodeId, str]:
    return {NodeId(int(node)): str(endpoint) for node, endpoint in said.items()}
