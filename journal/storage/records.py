"""The record format: key families, and the checksum on every value. PURE.

All durable data is stored as records in one ordered key-value store. The first byte of a key identifies its
family:

=========  ==========================  ===================================================
family     rest of the key             contents
=========  ==========================  ===================================================
``i``                                  identity of the data directory (``identity``)
``n``      node                        a peer's incarnation at first contact (``peers``)
``d``                                  the reason why peers rejected this node (``peers``)
``d``      ``:``                       the peers whose chain differs from this node's (``peers``)
``j``      ``:``                       how far the scrub has come (``repair.scrub``)
``j``                                  this node's recent starts and storage positions (``positions``)
``u``      node                        the known storage positions of a member
``p``                                  the acceptor's promised ballot (``log``)
``q``                                  copy of ``p``: if both are lost, the node must not vote
``a``      slot                        the value accepted for a slot, with its ballot (``log``)
``g``      slot                        identifier of that record: its ballot and the value's checksum
``c``      slot                        a membership, keyed by the slot in which it was chosen
``e``      slot                        copy of ``c``: losing a membership would miscount quorums
``f``                                  flag: the key space is corrupt and must be rebuilt (``rebuild``)
``z``                                  state of the key space: applied slot, revision, hash chain, ...
``k``      key                         the current version of a key, or its tombstone (or ``unstored``)
``v``      end revision, key           an older version, valid below its end revision
``t``                                  the last slot trimmed from the log; all up to it are chosen
``o``      slot                        outcome: the fold's verdicts for an entry
``h``      last revision of a slot     versions superseded in that slot, with values in the log (``older``)
``m``      slot                        the keys that a recent slot changed
``r``      ``:``, a span's first key   the index of live keys, which is derived (``space.live``)
``~``      last revision of a run      the commits of a run of small slots, by key (``summaries``)
``~``      0                           the slot up to which the log is summarized (``summarizer``)
``s``      client, slot, batch         verdicts kept for exactly-once deduplication
``l``      lease                       a lease
``b``      lease, key                  a key bound to a lease
``w``                                  progress of the physical deletion of compacted history
``x``      a record's key              a staged record of a snapshot being fetched (``snapshots``)
``y``                                  progress of that snapshot transfer
=========  ==========================  ===================================================

Numbers in keys are 8 bytes, big-endian, so that they sort numerically.

**Checksums.** A stored value is ``crc32(key + payload)`` in 4 bytes, followed by the payload. The checksum
covers the key, so a record under the wrong key is detected just like a flipped bit. LevelDB's own checksums
are optional on reads, and it silently drops records that fail them at the end of its log. This checksum is
verified on every read, and a mismatch always raises ``RecordDamaged``.

**Redundancy.** Voting state is kept in two records of different families, written in one batch. So one
corrupt or lost record never erases the fact that the node promised or accepted. At most it loses a value,
which other nodes have. See ``log``.
"""

from struct import Struct
from typing import Final

from journal.errors import RecordDamaged
from journal.storage.checksum import crc32
from journal.types import Slot

IDENTITY: Final = b"i"
PEER: Final = b"n"
DISOWNED: Final = b"d"
DISPUTES: Final = DISOWNED + b":"
STARTS: Final = b"j"
SCRUBBED: Final = STARTS + b":"
"""Like the starts, it is local to this node, and is dropped if it is damaged."""
KNOWN: Final = b"u"
PROMISED: Final = b"p"
PROMISED_COPY: Final = b"q"
ACCEPTED: Final = b"a"
IDENTIFIER: Final = b"g"
MEMBERSHIP: Final = b"c"
MEMBERSHIP_COPY: Final = b"e"
REBUILD: Final = b"f"
STATE: Final = b"z"
CURRENT: Final = b"k"
HISTORY: Final = b"v"
OUTCOME: Final = b"o"
ENDED: Final = b"h"
RECENT: Final = b"m"
SESSION: Final = b"s"
LEASE: Final = b"l"
BINDING: Final = b"b"
SWEPT: Final = b"w"
SPACE_FAMILIES: Final = (STATE, CURRENT, HISTORY, ENDED, OUTCOME, RECENT, SESSION, LEASE, BINDING, SWEPT)
"""The key prefixes of all records that the fold writes, except memberships. The log can rebuild them."""
SPANS: Final = b"r"
SUMMARY: Final = b"~"
"""It sorts last, so that a search past its end meets no deletion markers of another family."""
SUMMARIZED: Final = SUMMARY + bytes(8)
TRIMMED: Final = b"t"
STAGED: Final = b"x"
TRANSFER: Final = b"y"

LOG_FAMILIES: Final = (ACCEPTED, IDENTIFIER, OUTCOME)
"""The key prefixes of the per-slot records, which are trimmed together. Above the applied slot, ``ACCEPTED``
records are also the acceptor's live state."""

NUMBER: Final = Struct(">Q")
CHECKSUM: Final = Struct(">I")
CHECKSUM_BYTES: Final = 4


def number_key(family: bytes, number: int) -> bytes:
    """Return the storage key with the one-byte prefix ``family``, followed by ``number``."""
    return family + NUMBER.pack(number)


def number_of(key: bytes) -> Slot:
    """Return the 8-byte number at the end of a storage key."""
    return Slot(NUMBER.unpack_from(key, len(key) - 8)[0])


def number_at(data: bytes, start: int, size: int) -> int:
    """Return the number in ``size`` bytes from ``start``. ``journal/space/passes.pxd`` has a copy in C."""
    return int.from_bytes(data[start : start + size])


def family_end(family: bytes) -> bytes:
    """Return the exclusive upper bound of the storage keys with the one-byte prefix ``family``."""
    return bytes([family[0] + 1])


def with_checksum(key: bytes, payload: bytes) -> bytes:
    """Return ``payload`` prefixed with the checksum of ``key`` and ``payload``."""
    return CHECKSUM.pack(crc32(payload, crc32(key))) + payload


def verify_checksum(key: bytes, value: bytes) -> bytes:
    """Verify a stored value's checksum and return its payload. Raises ``RecordDamaged``."""
    if len(value) < CHECKSUM_BYTES:
        raise RecordDamaged(key, f"{len(value)} bytes are too few to hold a checksum")
    payload = value[CHECKSUM_BYTES:]
    expected: int = CHECKSUM.unpack_from(value)[0]
    actual = crc32(payload, crc32(key))
    if actual != expected:
        raise RecordDamaged(key, f"its checksum is {expected:08x}, but its content gives {actual:08x}")
    return payload
