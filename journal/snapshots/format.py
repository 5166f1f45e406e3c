"""The snapshot file format: a magic number followed by checksummed blocks. PURE.

``docs/reference/snapshot-format.md`` has the language-independent specification::

    "SYNODSNP"
    block header:  the cluster, slot and revision (``Header``)
    block records  (any number; from version 1.1 on, the first is empty)
    block end:     the trailer, with the record count and digest (``records.Trailer``)

A block is the payload length (4 bytes), the CRC-32 of kind and payload (4), the kind (1), and the payload.
"""

from collections.abc import Callable, Iterator
from struct import Struct
from typing import BinaryIO, Final, NamedTuple

import msgpack

from journal.errors import ProtocolViolation, SnapshotDamaged
from journal.snapshots.records import Digest, Record, Trailer, pack_record, unpack_records
from journal.storage.checksum import crc32
from journal.types import Revision, Slot

MAGIC: Final = b"SYNODSNP"
FORMAT: Final = 2
"""The format that is written. Format 1 has the same layout; 2 keeps release 1.0.0 from restoring leases that
it cannot handle."""
KIND_HEADER: Final = 1
KIND_RECORDS: Final = 2
KIND_END: Final = 3
BLOCK_BYTES_MAX: Final = 64 * 1024 * 1024
"""The maximum block size. A larger length is treated as corruption rather than allocated."""

_BLOCK = Struct(">IIB")


class Header(NamedTuple):
    """The first block of a snapshot file, which identifies the saved state."""

    format: int
    cluster: str
    node: int
    """The node that the snapshot was read from."""
    slot: Slot
    revision: Revision
    chain: bytes
    compacted: Revision
    """The oldest revision that the snapshot can be restored to."""
    window_slots_max: int
    time_ms: int
    """The creation time by the source node's wall clock. Informational."""

    def pack(self) -> bytes:
        packed: bytes = msgpack.packb(self)
        return packed

    @staticmethod
    def unpack(data: bytes) -> Header:
        """Decode the output of ``pack``. Raises ``ProtocolViolation`` if ``data`` is malformed."""
        try:
            header = Header(*msgpack.unpackb(data))
        except (ValueError, TypeError) as error:
            raise ProtocolViolation(f"the header of a snapshot does not decode: {error}") from error
        if header.format not in (1, FORMAT):
            raise ProtocolViolation(f"it has format {header.format}; this version reads formats 1 and 2")
        return header


def pack_block(kind: int, payload: bytes) -> bytes:
    kind_byte = bytes([kind])
    return _BLOCK.pack(len(payload), crc32(payload, crc32(kind_byte)), kind) + payload


SINCE_1_1: Final = pack_block(KIND_RECORDS, b"")
"""The block after the header, from version 1.1 on. Earlier versions accept it, unlike a new header field, and
never write it."""


def predates_1_1(file: BinaryIO) -> bool:
    """Return whether version 1.0 or an earlier one wrote a snapshot. Raises ``SnapshotDamaged``."""
    Reader(file.read)
    return file.read(len(SINCE_1_1)) != SINCE_1_1


def read_end(file: BinaryIO) -> Trailer:
    """Return a snapshot's trailer, skipping its records. Raises ``SnapshotDamaged``."""
    Reader(file.read)  # validates the magic number and the header
    while True:
        offset = file.tell()
        head = file.read(_BLOCK.size)
        if len(head) < _BLOCK.size:
            raise SnapshotDamaged(offset, "it is truncated: the trailer is missing")
        length, checksum, kind = _BLOCK.unpack(head)
        if kind != KIND_END:
            file.seek(file.tell() + length)
            continue
        payload = file.read(min(length, BLOCK_BYTES_MAX))
        if crc32(payload, crc32(bytes([kind]))) != checksum:
            raise SnapshotDamaged(offset, "its trailer's checksum is wrong")
        try:
            return Trailer.unpack(payload)
        except ProtocolViolation as error:
            raise SnapshotDamaged(offset, str(error)) from error


class Reader:
    """Reads a snapshot file sequentially. ``records`` yields the contents and finally checks them against the
    trailer. Any failure raises ``SnapshotDamaged`` with the byte offset."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        """``read(n)`` returns n bytes, or fewer at the end of the file."""
        self._read = read
        self._position = 0
        self.count = 0
        self.end: Trailer | None = None
        """The trailer, set once all records have been read."""
        if self._take(len(MAGIC), "the magic number") != MAGIC:
            raise SnapshotDamaged(0, "it is not a Synod snapshot")
        kind, payload = self._block()
        if kind != KIND_HEADER:
            raise self._damaged("its first block is not a header")
        try:
            self.header = Header.unpack(payload)
        except ProtocolViolation as error:
            raise self._damaged(str(error)) from error

    def records(self) -> Iterator[Record]:
        """Yield (key, checksummed value) for every record, in key order."""
        digest = Digest()
        while True:
            offset = self._position
            kind, payload = self._block()
            try:
                if kind == KIND_RECORDS:
                    for key, value in unpack_records(payload):
                        digest.add(key, pack_record(key, value))
                        yield key, value
                elif kind == KIND_END:
                    self._conclude(Trailer.unpack(payload), digest)
                    return
                else:
                    raise ProtocolViolation(f"a block has the unknown kind {kind}")
            except ProtocolViolation as error:
                raise SnapshotDamaged(offset, str(error)) from error

    def _conclude(self, end: Trailer, digest: Digest) -> None:
        self.count = digest.count
        if digest.count != end.records:
            raise ProtocolViolation(f"it should hold {end.records} records, but holds {digest.count}")
        if digest.digest() != end.digest:
            raise ProtocolViolation("its records do not match the checksum in its trailer")
        header = self.header
        if (header.slot, header.revision, header.chain) != (end.slot, end.revision, end.chain):
            raise ProtocolViolation("its header and its trailer describe different states")
        if self._read(1):
            raise ProtocolViolation("there is data after its trailer")
        self.end = end

    def _block(self) -> tuple[int, bytes]:
        offset = self._position
        length, checksum, kind = _BLOCK.unpack(self._take(_BLOCK.size, "a block header"))
        if length > BLOCK_BYTES_MAX:
            raise SnapshotDamaged(
                offset, f"a block of {length} bytes is more than BLOCK_BYTES_MAX={BLOCK_BYTES_MAX}"
            )
        payload = self._take(length, "a block")
        actual = crc32(payload, crc32(bytes([kind])))
        if actual != checksum:
            raise SnapshotDamaged(
                offset, f"a block has checksum {checksum:08x}, but its content gives {actual:08x}"
            )
        return kind, payload

    def _take(self, count: int, what: str) -> bytes:
        data = self._read(count)
        if len(data) < count:
            raise SnapshotDamaged(self._position + len(data), f"it ends within {what}")
        self._position += count
        return data

    def _damaged(self, why: str) -> SnapshotDamaged:
        return SnapshotDamaged(self._position, why)
