"""Responses that are put together from encoded pieces, since protobuf merges concatenated messages. PURE."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from io import BytesIO
from itertools import pairwise
from typing import Final

from journal.rpc.etcd import keys
from journal.rpc.etcd.view import Row, add_all
from journal.rpc.pb import etcd_pb2 as pb

VARINTS_MAX: Final = 4_096
"""Size of the cache of encoded numbers. Lengths and versions recur."""
_PREFIX_BYTES: Final = len(keys.PREFIX)


@lru_cache(VARINTS_MAX)
def _varint(number: int) -> bytes:
    return b"%c" % number if number < 0x80 else b"%c%b" % (number & 0x7F | 0x80, _varint(number >> 7))


def key_value(key: bytes, create: int, mod: int, version: int, lease: int, value: bytes) -> bytes:
    """Return an encoded ``KeyValue`` for a journal key. Making a message first would cost twice as much.

    Empty fields are left out, as by protobuf: a Go client can tell an empty value from a missing one.
    """
    key = key[_PREFIX_BYTES:]
    return b"".join(
        (
            b"\x0a%b%b" % (_varint(len(key)), key) if key else b"",
            b"\x10%b\x18%b\x20%b" % (_varint(create), _varint(mod), _varint(version))
            if version
            else b"\x18" + _varint(mod),
            b"\x2a" + _varint(len(value)) if value else b"",
            value,
            b"\x30" + _varint(lease) if lease else b"",
        )
    )


def event(kv: bytes, prev_kv: bytes, is_delete: bool) -> bytes:
    """Return an encoded ``WatchResponse`` with one event. ``prev_kv`` is empty if the event has none."""
    head = (b"\x08\x01\x12" if is_delete else b"\x12") + _varint(len(kv))
    if prev_kv:
        prev_kv = b"".join((b"\x1a", _varint(len(prev_kv)), prev_kv))
    return b"".join((b"\x5a", _varint(len(head) + len(kv) + len(prev_kv)), head, kv, prev_kv))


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
