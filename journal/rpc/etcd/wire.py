"""Responses that are put together from encoded pieces, since protobuf merges concatenated messages."""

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
def _field(tag: bytes, number: int) -> bytes:
    """Return a tag and a number or length as a varint; nothing for 0."""
    encoded = bytearray(tag)
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(encoded) + b"%c" % number if number else b""


def key_value(key: bytes, create: int, mod: int, version: int, lease: int, value: bytes) -> bytes:
    """Return an encoded ``KeyValue`` for a journal key. Making a message first would cost twice as much."""
    return b"".join((_before_value(key, create, mod, version, len(value)), value, _field(b"\x30", lease)))


def _before_value(key: bytes, create: int, mod: int, version: int, size: int) -> bytes:
    """Return an encoded ``KeyValue`` up to its value of ``size`` bytes, which is thus copied only once.

    Empty fields are left out, as by protobuf: a Go client can tell an empty value from a missing one.
    """
    return b"".join(
        (
            _field(b"\x0a", len(key) - _PREFIX_BYTES),
            key[_PREFIX_BYTES:],
            _field(b"\x10", create),
            _field(b"\x18", mod),
            _field(b"\x20", version),
            _field(b"\x2a", size),
        )
    )


def put_event(
    key: bytes, create: int, mod: int, version: int, lease: int, value: bytes, prev_kv: bytes
) -> bytes:
    """Return an encoded ``WatchResponse`` with one event. ``prev_kv`` is empty if the event has none."""
    start, end = _before_value(key, create, mod, version, len(value)), _field(b"\x30", lease)
    head, tail = _frame(b"", len(start) + len(value) + len(end), len(prev_kv))
    return b"".join((head, start, value, end, tail, prev_kv))


def delete_event(key: bytes, revision: int, prev_kv: bytes) -> bytes:
    """Like ``put_event``, for a deletion."""
    kv = _before_value(key, 0, revision, 0, 0)
    head, tail = _frame(b"\x08\x01", len(kv), len(prev_kv))
    return b"".join((head, kv, tail, prev_kv))


@lru_cache(VARINTS_MAX)
def _frame(kind: bytes, kv_bytes: int, prev_kv_bytes: int) -> tuple[bytes, bytes]:
    """Return what comes before an event's ``kv``, and between that and its ``prev_kv``."""
    head, tail = kind + _field(b"\x12", kv_bytes), _field(b"\x1a", prev_kv_bytes)
    return _field(b"\x5a", len(head) + kv_bytes + len(tail) + prev_kv_bytes) + head, tail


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
