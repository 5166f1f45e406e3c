"""How far the storages of the members had come: what an old copy of a folder is noticed by. PURE.

A node whose folder was put back from a copy (a virtual machine from its snapshot, a disk from a backup)
has forgotten what it promised and accepted since, and its incarnation is the one that its peers know
(``node.identities``). So nodes tell each other how far their storage has come, and the rule is: *nobody
can know more of a node than the node itself*. One that is told of itself what it does not hold is an old
copy, and keeps still for good.

* **How far** is the number of batches that were made durable since the folder was made. It rises whatever
  they hold: slots that are trimmed, snapshots that are installed, a space that is folded anew do not matter.
  It is told only when it is durable, so a loss of power takes nothing that was told: no false alarm.
* **After which start.** A copy that is gone on with comes to the same number again, by another way. So each
  start has a random number, and the folder keeps the last ``STARTS_KEPT`` with the batches that were there at
  each: (start, batches) names a point on that way, or beside it. That tells of a second copy, too, which runs
  beside the first.
* **The node itself judges**: what it holds is never older than what others can have heard of it. A peer that
  compared what it knows with what a message says would be wrong where the one has overtaken the other.

Who opens a stream is told what the other end knows of it before it may say anything (``rpc.peers``): no vote
is counted by anybody who knows better. Those who never hear a node know how far it is from the leader, whose
heartbeats tell it of each member, and keep it on their disks. ``docs/concepts/safety.md`` says what is left.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from journal.errors import RecordDamaged
from journal.paxos.messages import Reached
from journal.ports import Log
from journal.storage import Storage, Write
from journal.storage.course import (
    Entries,
    forgotten_write,
    known_write,
    load_known,
    load_starts,
    starts_write,
)
from journal.types import NodeId

STARTS_KEPT = 64
"""Of this node. What others know of it from before the oldest of them is judged by the number alone."""
OLD_COPY = "runs on an old copy of its data"
"""What the health of such a node says."""
STARTS_KNOWN = 3
"""Of each member: those after which it had come farthest."""


def holds(starts: Entries, synced: int, start: int, batches: int) -> bool:
    """Whether a storage with ``synced`` batches has been where it had ``batches``, after ``start``.

    ``starts``: its last ones, each with the batches that were there at it, oldest first.
    """
    if batches > synced:
        return False
    for number, at in reversed(starts):
        if batches > at:
            return number == start
    return True  # before the oldest that is kept: nobody can tell


def old_copies(folders: Mapping[NodeId, tuple[Storage, int]]) -> dict[NodeId, NodeId]:
    """Return which of these folders are old copies, each with a node whose folder knows better.

    ``folders``: the storage of each node, and how many batches were synced in it. Raises ``RecordDamaged``.
    """
    found: dict[NodeId, NodeId] = {}
    for by, (witness, _synced) in sorted(folders.items()):
        for node, entries in load_known(witness).items():
            if node in folders:
                storage, synced = folders[node]
                starts = load_starts(storage)
                if not all(holds(starts, synced, *entry) for entry in entries):
                    found.setdefault(node, by)
    return found


class Course:
    """One node's memory of how far storages had come, its own and those of the other members.

    Writes nothing itself: the node owns the one writer.
    """

    def __init__(self, storage: Storage, node: NodeId, start: int, log: Log) -> None:
        """``start``: a random number below 2**64."""
        self.reached: dict[NodeId, Reached] = {}
        """How far each member is known to have come; this node itself from when its start is durable."""
        self._storage = storage
        self._node = node
        self._start = start
        self._is_begun = False
        try:
            earlier, known = load_starts(storage), load_known(storage)
        except RecordDamaged as damage:  # it was a second line of defence; the sweep forgets the record
            log.error("disk.damaged", record=damage.key.hex(), reason=str(damage), action="it is dropped")
            earlier, known = (), {}
        self._starts: Entries = (*earlier, (start, storage.synced))[-STARTS_KEPT:]
        self._known: dict[NodeId, Entries] = known
        for member, entries in known.items():
            self._note(member, entries)

    # -- this node ---------------------------------------------------------------------

    def start_write(self) -> Write:
        """Return the record of this start: nothing is told of it before it is durable (``begun``)."""
        return starts_write(self._starts)

    def begun(self) -> None:
        self._is_begun = True
        self.advance()

    def advance(self) -> None:
        """Look how far the own storage has come. Call it before anything is told."""
        synced = self._storage.synced
        own = self.reached.get(self._node)
        if self._is_begun and (own is None or own.batches != synced):
            self.reached[self._node] = Reached(self._node, self._start, synced)

    def lacks(self, told: Iterable[Reached]) -> Reached | None:
        """Return what this storage does not hold of what is ``told`` of it; None: it is no old copy."""
        synced = self._storage.synced
        for reached in told:
            known = reached.node == self._node
            if known and not holds(self._starts, synced, reached.start, reached.batches):
                return reached
        return None

    def describe(self, lacking: Reached, by: NodeId) -> str:
        """Say to a person what it means that ``by`` knows ``lacking`` of this node."""
        node, synced = self._node, self._storage.synced
        return (
            f"node {node} {OLD_COPY}: node {by} has seen it further ahead (at batch {lacking.batches}, but"
            f" it is at {synced}). It has lost its later promises, and must never vote as node {node} again:"
            f" let it rejoin under a new number, with `synod member replace {node} NEW=HOST:PORT` or"
            " --rejoin. If there is no leader, leave its directory as it is, and run `synod quorum`"
        )

    # -- the others --------------------------------------------------------------------

    def known_of(self, node: NodeId) -> tuple[Reached, ...]:
        """Return what ``node`` is to be told of itself."""
        return tuple(Reached(node, start, batches) for start, batches in self._known.get(node, ()))

    def hear(self, told: Iterable[Reached], members: Collection[NodeId]) -> list[Write]:
        """Keep what is new of the other members; return what is to be written, whenever something is.

        Only members are recorded: who is about to join may lose its folder and try again."""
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
        """The members have changed: forget who is none any more, as its number is never given again."""
        gone = [node for node in self._known if node not in members]
        for node in gone:
            del self._known[node], self.reached[node]
        return [forgotten_write(node) for node in gone]

    def _note(self, node: NodeId, entries: Entries) -> None:
        if entries:
            self.reached[node] = Reached(node, *entries[-1])
