"""Rollback detection: notices that a data directory was restored from an old copy. PURE.

A node restored from a VM snapshot or a disk backup has forgotten its later promises and accepted values, but
still has the incarnation that its peers expect (``node.membership.incarnations``). So nodes exchange *storage
positions*. The invariant: no peer can know a later position of a node than the node's own storage has. A node
that receives a position of its own that it never reached is an old copy, and stops participating permanently.

* **The position** is the number of batches fsynced since the directory was created. It only increases,
  regardless of log trimming, snapshot installation or key space rebuilds. It is reported only once it is
  durable, so a power loss causes no false alarm.
* **The start id.** A copy that keeps running reaches the same count with different contents. So each process
  start has a random id, and the directory keeps the last ``STARTS_KEPT`` with the count at each start. A pair
  (start, batches) then either is or is not in this directory's history. This also detects a clone that runs
  alongside the original.
* **The node checks itself**, because its storage is never older than what it has reported. A peer that
  compared a message with its own records would raise false alarms when messages are reordered.

A node that opens a stream receives its recorded position before it may send anything (``rpc.peers``), so no
peer that knows a later position counts its vote. The leader's heartbeats spread every member's position, and
members store them on disk. ``docs/concepts/safety.md`` describes the remaining risk.
"""

from collections.abc import Collection, Iterable, Mapping

from journal.errors import RecordDamaged
from journal.paxos.messages import Reached
from journal.ports import Log
from journal.storage import Storage, Write
from journal.storage.positions import (
    Entries,
    forgotten_write,
    known_write,
    load_known,
    load_starts,
    starts_write,
)
from journal.types import NodeId

STARTS_KEPT = 64
"""The number of its own process starts that a node records. Earlier runs are checked by fsync count alone."""
OLD_COPY = "runs on an old copy of its data"
"""The health status text of a node whose data directory was restored from an old copy."""
STARTS_KNOWN = 3
"""A node keeps each peer's fsync counts for this many of the peer's process runs: those with the highest."""


def holds(starts: Entries, synced: int, start: int, batches: int) -> bool:
    """Return whether a disk's past includes fsync number ``batches``, made in the process run ``start``.
    ``synced``: its fsync count now. ``starts``: its recent runs as (id, count at start), oldest first."""
    if batches > synced:
        return False
    for start_id, batches_at_start in reversed(starts):
        if batches > batches_at_start:
            return start_id == start
    return True  # older than the oldest recorded start, so it cannot be checked


def old_copies(folders: Mapping[NodeId, tuple[Storage, int]]) -> dict[NodeId, NodeId]:
    """Map each node whose directory is an old copy to a peer that has recorded a later fsync of it.
    ``folders`` maps each node to its storage and its fsync count. Raises ``RecordDamaged``."""
    stale: dict[NodeId, NodeId] = {}
    for witness_node, (witness, _synced) in sorted(folders.items()):
        for node, entries in load_known(witness).items():
            if node in folders:
                storage, synced = folders[node]
                starts = load_starts(storage)
                if not all(holds(starts, synced, *entry) for entry in entries):
                    stale.setdefault(node, witness_node)
    return stale


class StoragePositions:
    """One node's record of each member's *position* (process start id, fsync count), to detect rolled-back
    disks. It returns writes instead of applying them, because the node has a single writer."""

    def __init__(self, storage: Storage, node: NodeId, start: int, log: Log) -> None:
        """``start``: a random number below 2**64 that identifies this run of the process."""
        self.reached: dict[NodeId, Reached] = {}
        """Each member's last known start id and fsync count; this node's own once its start is durable."""
        self._storage = storage
        self._node = node
        self._start = start
        self._is_begun = False
        try:
            earlier, known = load_starts(storage), load_known(storage)
        except RecordDamaged as damage:  # only a second line of defence; the scrub deletes the record
            log.error("disk.damaged", record=damage.key.hex(), reason=str(damage), action="it is dropped")
            earlier, known = (), {}
        self._starts: Entries = (*earlier, (start, storage.synced))[-STARTS_KEPT:]
        self._known: dict[NodeId, Entries] = known
        for member, entries in known.items():
            self._note(member, entries)

    # -- this node ---------------------------------------------------------------------

    def start_write(self) -> Write:
        """Return the write that records this process start. Call ``begun`` once it is durable."""
        return starts_write(self._starts)

    def begun(self) -> None:
        self._is_begun = True
        self.advance()

    def advance(self) -> None:
        """Update this node's own fsync count in ``reached``. Call it before sending that to peers."""
        synced = self._storage.synced
        own = self.reached.get(self._node)
        if self._is_begun and (own is None or own.batches != synced):
            self.reached[self._node] = Reached(self._node, self._start, synced)

    def rollback_evidence(self, told: Iterable[Reached]) -> Reached | None:
        """Return a peer's record in ``told`` of an fsync that this storage lacks, proving a rollback."""
        synced = self._storage.synced
        for reached in told:
            is_own = reached.node == self._node
            if is_own and not holds(self._starts, synced, reached.start, reached.batches):
                return reached
        return None

    def describe(self, lacking: Reached, by: NodeId) -> str:
        """Return the operator's error message: node ``by`` has recorded an fsync that this storage lacks."""
        node = self._node
        return (
            f"node {node} {OLD_COPY}: node {by} has seen it further ahead (at a batch {lacking.batches}"
            f" that this copy lacks). It has lost its later promises, and must never vote as node {node}"
            f" again: let it rejoin under a new number, with `synod member replace {node} NEW=HOST:PORT` or"
            " --rejoin. If there is no leader, leave its directory as it is, and run `synod quorum`"
        )

    # -- other members -----------------------------------------------------------------

    def known_of(self, node: NodeId) -> tuple[Reached, ...]:
        """Return the start ids and fsync counts recorded for ``node``, to send to it."""
        return tuple(Reached(node, start, batches) for start, batches in self._known.get(node, ()))

    def hear(self, told: Iterable[Reached], members: Collection[NodeId]) -> list[Write]:
        """Record other members' newer fsync counts, and return the writes that store them. Non-members are
        ignored, because a joining node may lose its directory and try again."""
        writes: list[Write] = []
        for node, start, batches in told:
            if node == self._node or node not in members:
                continue
            entries = dict(self._known.get(node, ()))
            if entries.get(start, -1) >= batches:
                continue
            entries[start] = batches
            farthest = sorted(entries.items(), key=lambda entry: entry[1])[-STARTS_KNOWN:]
            self._known[node] = tuple(farthest)
            self._note(node, self._known[node])
            writes.append(known_write(node, self._known[node]))
        return writes

    def follow(self, members: Collection[NodeId]) -> list[Write]:
        """Forget the nodes that are no longer ``members``, and return the deletes. Ids are never reused."""
        removed = [node for node in self._known if node not in members]
        for node in removed:
            del self._known[node], self.reached[node]
        return [forgotten_write(node) for node in removed]

    def _note(self, node: NodeId, entries: Entries) -> None:
        if entries:
            self.reached[node] = Reached(node, *entries[-1])
