"""The identity record of a data directory, written when the directory is created.

* **Cluster, node and format.** A directory that does not match is always rejected.
* **Incarnation**: a random id unique to this directory. A node that starts on an empty directory has lost
  its promises, and would vote as if it had made none. So an empty directory is rejected unless the caller
  declares the node new. If that is wrong, peers detect the new incarnation
  (``journal.node.membership.incarnations``).
* **History mark**, if the history began with a restore that kept the cluster id (``journal.model.witness``).
* **First membership**: the voters of the slots before any membership entry. It is part of the history, so
  a member list given at a later start does not change it.
"""

import secrets
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgpack
import trio

from journal.errors import DataFolderError, DataLost, ProtocolViolation, RecordDamaged
from journal.paxos.membership import Membership
from journal.storage import Storage, Write
from journal.storage.leveldb import LevelDBStorage
from journal.storage.peers import INCARNATION_BYTES
from journal.storage.records import IDENTITY, STARTS, SWEPT, verify_checksum, with_checksum
from journal.types import NodeId
from journal.util.files import exists, sync_path
from journal.util.lazy import dataclass

FORMAT = 4
"""The data directory's format version. A directory with an unknown format is left untouched. Earlier formats
need no migration, but earlier releases open them, and would misread what a node may store now."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The cluster and node that a data directory belongs to, and how the node was created."""

    cluster: str
    node: NodeId
    incarnation: bytes
    """A random id of this directory, by which peers detect data loss. Empty if it predates this field."""
    first: Membership | None
    """The membership that the node was created with. None if the directory predates this field."""
    joined: bool
    """True if the node was created to join a running cluster. ``first`` then lists the nodes to learn from,
    excluding this one, and it votes only after a membership entry makes it a voter."""
    stands_for: NodeId | None = None
    """The id of the node that this one replaced by rejoining after data loss. The operator's configuration
    still uses that id."""
    to_vote: bool = False
    """True if the node that this one replaced (``stands_for``) was a voter."""
    mark: str = ""
    format: int = FORMAT
    """The format as stored. ``claim`` raises it to ``FORMAT``."""


async def open_folder(
    path: Path | str,
    *,
    cluster: str,
    node: NodeId,
    create: bool,
    first: Membership | None = None,
    joins: bool = False,
    stands_for: NodeId | None = None,
    to_vote: bool = False,
    mark: str = "",
) -> LevelDBStorage:
    """Open and lock the data directory of ``node`` in ``cluster``.

    With ``create``, a missing or empty directory is initialized with ``first``, ``joins``, ``stands_for``,
    ``to_vote`` and ``mark`` (see ``Identity``). A directory that already belongs to this node keeps its
    identity, so that an interrupted first start can be retried.
    Raises ``DataFolderError``, ``RecordDamaged`` or ``StorageFailed``.
    """
    path = Path(path)
    is_new = not exists(path / "CURRENT")
    if is_new and not create:
        raise DataLost(
            f"{path} holds no data. If node {node} is new, create the directory; if it had data, it has lost"
            " its promises and must not vote under its old id: add it as a new node instead"
            f" (`synod member replace {node} NEW=HOST:PORT`, or start it with --rejoin)"
        )
    if is_new:
        await trio.to_thread.run_sync(_make_folder, path)
    storage = await trio.to_thread.run_sync(lambda: LevelDBStorage(path, create=is_new))
    try:
        await claim(
            storage,
            str(path),
            cluster=cluster,
            node=node,
            create=create,
            first=first,
            joins=joins,
            stands_for=stands_for,
            to_vote=to_vote,
            mark=mark,
        )
    except BaseException:
        storage.close()
        raise
    return storage


async def claim(
    storage: Storage,
    name: str,
    *,
    cluster: str,
    node: NodeId,
    create: bool,
    first: Membership | None = None,
    joins: bool = False,
    stands_for: NodeId | None = None,
    to_vote: bool = False,
    mark: str = "",
) -> Identity:
    """Verify that ``storage`` belongs to ``node`` of ``cluster``, or with ``create`` initialize an empty one.

    ``name`` identifies the storage in errors. Without ``create``, ``stands_for`` also admits the directory of
    a node that rejoined to replace that node."""
    identity = read_identity(storage, name)
    if identity is None:
        if next(iter(storage.iterate(b"", None)), None) is not None:
            raise DataFolderError(f"{name} holds records but no identity: it is not a node's data directory")
        if not create:
            raise DataLost(f"{name} is empty: node {node} has lost its data, or was never created")
        incarnation = secrets.token_bytes(INCARNATION_BYTES)
        identity = Identity(cluster, node, incarnation, first, joins, stands_for, to_vote, mark)
        await _write(storage, identity)
        return identity
    if identity.cluster != cluster:
        raise DataFolderError(f"{name} belongs to cluster {identity.cluster!r}, not to {cluster!r}")
    if identity.node != node and not (stands_for and identity.stands_for == stands_for):
        replacing = f" (replacing node {identity.stands_for})" if identity.stands_for else ""
        raise DataFolderError(f"{name} belongs to node {identity.node}{replacing}, not to node {node}")
    stored = identity
    if not identity.incarnation:  # Data from before 0.1.0: peers have not recorded one yet
        incarnation = secrets.token_bytes(INCARNATION_BYTES)
        identity = replace(identity, incarnation=incarnation, first=identity.first or first)
    identity = replace(identity, format=FORMAT)
    if identity != stored:
        await _write(storage, identity)
    return identity


def read_identity(storage: Storage, name: str) -> Identity | None:
    """Return the directory's identity, if any. Raises ``RecordDamaged`` or ``DataFolderError`` (format)."""
    raw = storage.get(IDENTITY)
    if raw is None:
        return None
    try:
        fields: dict[str, Any] = msgpack.unpackb(verify_checksum(IDENTITY, raw))
        version = fields["format"]
        if version not in (1, 2, 3, FORMAT):
            raise DataFolderError(f"{name} has format {version}; this version reads up to {FORMAT}")
        first = fields.get("first")
        return Identity(
            fields["cluster"],
            NodeId(fields["node"]),
            fields.get("incarnation", b""),
            None if first is None else Membership.unpack(first),
            fields.get("joined", False),
            fields.get("stands_for"),
            fields.get("to_vote", False),
            fields.get("mark", ""),
            version,
        )
    except (ValueError, TypeError, KeyError, ProtocolViolation) as error:
        raise RecordDamaged(IDENTITY, f"{name}: the identity does not decode: {error}") from error


def is_blank(storage: Storage) -> bool:
    """Return whether the node has stored nothing from any peer, and so belongs to no history yet."""
    own = (IDENTITY, STARTS, SWEPT)  # an idle node compacts even an empty history
    return all(key[:1] in own for key, _value in storage.iterate(b"", None))


async def _write(storage: Storage, identity: Identity) -> None:
    await storage.write([identity_write(identity)], sync=True)


def identity_write(identity: Identity) -> Write:
    fields: dict[str, Any] = {
        "format": FORMAT,
        "cluster": identity.cluster,
        "node": identity.node,
        "incarnation": identity.incarnation,
        "joined": identity.joined,
    }
    if identity.stands_for:
        fields |= {"stands_for": identity.stands_for, "to_vote": identity.to_vote}
    if identity.mark:
        fields["mark"] = identity.mark
    if identity.first is not None:
        fields["first"] = identity.first.pack()
    return IDENTITY, with_checksum(IDENTITY, msgpack.packb(fields))


def _make_folder(path: Path) -> None:
    """Create the directory, inaccessible to other users, and fsync its parent."""
    path.mkdir(0o700, parents=True, exist_ok=True)
    with suppress(PermissionError):  # owned by another user: keep the mode that they chose
        path.chmod(path.stat().st_mode & 0o7770)  # tasks may run as other users on this machine
    sync_path(path.parent)
