"""Records of peers' incarnations and differing chains, and of this node having been disowned. PURE.

An incarnation is the random id that a data directory gets at creation (``identity``). A peer that presents a
different one under the same node id has a new directory, so it has lost its promises. These records are local
to this node and not part of a snapshot.
"""

from collections.abc import Mapping

import msgpack

from journal.errors import RecordDamaged
from journal.storage import Storage, Write
from journal.storage.records import (
    DISOWNED,
    DISPUTES,
    NUMBER,
    PEER,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.types import NodeId, Slot

INCARNATION_BYTES = 8


def load_peers(storage: Storage) -> dict[NodeId, bytes]:
    """Return each peer's incarnation (its data directory's random id). Raises ``RecordDamaged``."""
    incarnations: dict[NodeId, bytes] = {}
    for key, raw in storage.iterate(PEER, family_end(PEER)):
        incarnation = verify_checksum(key, raw)
        if len(key) != 1 + NUMBER.size or len(incarnation) != INCARNATION_BYTES:
            raise RecordDamaged(key, "it is not the incarnation of a peer")
        incarnations[NodeId(number_of(key))] = incarnation
    return incarnations


def peer_write(peer: NodeId, incarnation: bytes) -> Write:
    """Return the write that records the id of a peer's data directory at first contact."""
    key = number_key(PEER, peer)
    return key, with_checksum(key, incarnation)


def load_disowned(storage: Storage) -> str:
    """Return the reason why peers rejected this node's data directory; empty if they have not."""
    raw = storage.get(DISOWNED)
    return "" if raw is None else verify_checksum(DISOWNED, raw).decode()


def disowned_write(reason: str) -> Write:
    """Return the write that permanently stops this node from voting, even with other peers after restart."""
    return DISOWNED, with_checksum(DISOWNED, reason.encode())


def load_disputes(storage: Storage) -> tuple[dict[NodeId, Slot], Slot]:
    """Return the arguments of the last ``disputes_write``. Raises ``RecordDamaged``."""
    if (raw := storage.get(DISPUTES)) is None:
        return {}, Slot(0)
    disputes, outvoted_at = msgpack.unpackb(verify_checksum(DISPUTES, raw))
    return dict(disputes), outvoted_at


def disputes_write(disputes: Mapping[NodeId, Slot], outvoted_at: Slot) -> Write:
    """Return the write that records at which slots peers, and a majority, have another chain (0: none)."""
    if not (disputes or outvoted_at):
        return DISPUTES, None
    return DISPUTES, with_checksum(DISPUTES, msgpack.packb([sorted(disputes.items()), outvoted_at]))
