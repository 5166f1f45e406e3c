"""Responses that are put together from encoded pieces, since protobuf merges concatenated messages."""

from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import pairwise

from journal.rpc.etcd.view import Row, add_all
from journal.rpc.fields import field
from journal.rpc.pb import etcd_pb2 as pb
from journal.space.record import CREATED, HEAD, VERSION


def origin_of(head: bytes) -> tuple[int, int]:
    """Return the create revision and the version of a stored record. ``encoding.pxd`` has a copy in C."""
    numbers = HEAD.unpack_from(head)
    return numbers[CREATED], numbers[VERSION]


def joined_put(
    key: bytes, skipped: int, create: int, mod: int, version: int, lease: int, value: bytes, prev_kv: bytes
) -> bytes:
    """As ``encoding.put_event``, without the key's first ``skipped`` bytes. ``encoding.pxd`` has it in C."""
    numbers = field(0x10, create) + field(0x18, mod) + field(0x20, version) + field(0x2A, len(value))
    kv = b"".join((field(0x0A, len(key) - skipped), key[skipped:], numbers, value, field(0x30, lease)))
    head, tail = field(0x12, len(kv)), field(0x1A, len(prev_kv))
    return b"".join((field(0x5A, len(head) + len(kv) + len(tail) + len(prev_kv)), head, kv, tail, prev_kv))


class LongRange:
    """A ``RangeResponse`` whose keys are encoded as they are read, a part at a time.

    A single message would need four times the memory, and stop the node while it is encoded.
    """

    def __init__(self, head: pb.RangeResponse) -> None:
        self.head = head
        """All fields but the keys, which the first ``add`` takes over."""
        self._encoded = BytesIO()  # it grows in place, and hands its buffer over without a copy
        self._ends = [0]

    @property
    def has_parts(self) -> bool:
        return len(self._ends) > 1

    def add(self, rows: Iterable[Row]) -> None:
        part = pb.RangeResponse(kvs=self.head.kvs)
        del self.head.kvs[:]
        add_all(part.kvs, rows)
        if self._encoded.write(part.SerializeToString()):
            self._ends.append(self._encoded.tell())

    def parts(self) -> Iterator[pb.RangeResponse]:
        """Yield responses that have only keys, at least one each."""
        for start, end in pairwise(self._ends):
            self._encoded.seek(start)
            yield pb.RangeResponse.FromString(self._encoded.read(end - start))

    def ByteSize(self) -> int:
        return self._ends[-1] + self.head.ByteSize()

    def SerializeToString(self) -> bytes:
        self._encoded.seek(self._ends[-1])
        self._encoded.write(self.head.SerializeToString())
        return self._encoded.getvalue()
