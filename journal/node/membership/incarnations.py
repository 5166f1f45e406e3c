"""Detects nodes that have lost their data directory, by comparing incarnations.

A voter that has lost its data directory has lost its promises: if it rejoined under its old id, it could
help to choose a second value for a slot. An empty directory is refused unless the operator declares the
node new (``storage.identity``); this module guards against a wrong declaration.

Each directory has a random *incarnation*. Two nodes exchange theirs when a stream opens, and each keeps the
first that it sees for a node id. It is durable before any of that peer's messages is processed, so a node
that has counted a vote knows which incarnation cast it. A peer that presents another one is *disowned*: no
messages are exchanged with it. On learning that, it permanently stops voting and running for leader, even
if other nodes would still accept it.

Only members are recorded. A node that has not joined yet has no vote, so it may lose its directory and retry.

This is a second line of defence. It cannot detect a directory restored from an old copy (``StoragePositions``
does), nor a node that lost its directory before any of the remaining peers had connected to it.
"""

from collections.abc import Callable

from journal.errors import Disowned, JournalError, WrongCluster
from journal.model.witness import Witness, witness_of
from journal.paxos.membership import Membership
from journal.ports import Log
from journal.storage import Storage, Write
from journal.storage.peers import disowned_write, load_disowned, load_peers, peer_write
from journal.types import NodeId

PeerReply = Callable[[NodeId | JournalError], None]


class Identities:
    """The data directory ids (*incarnations*) of a node and its peers. The node's ``Writer`` stores them."""

    def __init__(self, storage: Storage, node: NodeId, incarnation: bytes, log: Log) -> None:
        """Raises ``RecordDamaged``."""
        self.incarnation = incarnation
        self.disowned = load_disowned(storage)
        """Why this node has stopped voting for good, having lost its promises; empty if it has not."""
        self.refused: dict[NodeId, str] = {}
        """Peers that refuse this node's stream, with their reasons, for the status."""
        self._node = node
        self._log = log
        self._known = load_peers(storage)
        self._witness: Witness | None = None
        self._waiting: dict[NodeId, list[PeerReply]] = {}
        """Callbacks that wait until the id of a peer's data directory is durably recorded."""
        self._writes: list[Write] = []
        self._logged_peers: set[NodeId] = set()
        if self.disowned:
            log.error("node.disowned", reason=self.disowned)

    def admit(
        self,
        peer: NodeId,
        incarnation: bytes,
        members: frozenset[NodeId],
        newest: Membership,
        reply: PeerReply,
    ) -> None:
        """Call ``reply`` once ``peer``'s messages may be processed. ``members``: current and pending ones.
        Raises ``Disowned`` if its data directory has changed, ``WrongCluster`` if it was removed or this node
        has lost its promises."""
        if self.disowned:
            why, _dot, _advice = self.disowned.partition(". ")
            raise WrongCluster(f"node {self._node} no longer participates: {why}")
        recorded = self._known.get(peer)
        if recorded is not None and recorded != incarnation:
            if peer not in self._logged_peers:
                self._logged_peers.add(peer)
                self._log.error("peer.disowned", peer=peer, known=recorded.hex(), came_with=incarnation.hex())
            raise Disowned(
                f"node {peer} has another incarnation than node {self._node} has on record: its data"
                " directory was lost or replaced, and its promises with it, so it must never vote as node"
                f" {peer} again. Let it rejoin under a new number: `synod member replace {peer}"
                " NEW=HOST:PORT`"
            )
        if peer not in members:
            if peer in newest.retired:
                raise WrongCluster(
                    f"node {peer} was removed from the cluster; to come back it needs an empty directory and"
                    " a new number: `synod member add NEW=HOST:PORT`"
                )
            reply(peer)
        elif recorded is None:
            self._known[peer] = incarnation
            self._witness = None
            self._waiting[peer] = [reply]
            self._writes.append(peer_write(peer, incarnation))
        elif peer in self._waiting:
            self._waiting[peer].append(reply)
        else:
            reply(peer)

    def witness(self, cluster: str, mark: str) -> Witness:
        """Return the id of this node's history: the cluster id and all data directory ids that it knows."""
        if self._witness is None:
            self._witness = witness_of(cluster, [*self._known.items(), (self._node, self.incarnation)], mark)
        return self._witness

    def disown(self, reason: str) -> None:
        """Stop participating permanently, also across restarts, because this node has lost its promises."""
        if self.disowned:
            return
        self.disowned = reason
        self._writes.append(disowned_write(reason))
        self._log.error("node.disowned", reason=reason)

    # -- the disk ----------------------------------------------------------------------

    def take_writes(self) -> tuple[list[Write], Callable[[], None]]:
        """Return the pending writes, and the callback to run once they are durable."""
        writes, self._writes = self._writes, []
        peers = list(self._waiting)

        def written() -> None:
            for peer in peers:
                for reply in self._waiting.pop(peer, ()):
                    reply(peer)

        return writes, written

    @property
    def has_writes(self) -> bool:
        return bool(self._writes)

    def fail(self, error: JournalError) -> None:
        """Fail all waiting callbacks because the node is stopping."""
        waiting, self._waiting = self._waiting, {}
        for replies in waiting.values():
            for reply in replies:
                reply(error)
