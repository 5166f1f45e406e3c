"""A page of scan results in columnar form. PURE.

A scan moves thousands of records from storage to the caller, and the node, the wire and the client all use
this one representation. With columns, each pass over the records is a single call that runs in C; an object
per record, or per number, would cost several times as much. So a record object is created only on access.
Unused objects would also cost a fifth of a scan's time in Python's garbage collector.
"""

import sys
from array import array
from collections.abc import Iterator, Sequence
from itertools import accumulate, repeat
from operator import add
from struct import pack, unpack_from
from typing import Final, overload

import msgpack

from journal.errors import ProtocolViolation
from journal.versions import Record

NUMBERS_BYTES: Final = 32
"""Bytes per record: creation and modification revision, version and lease, each 8 bytes, big-endian."""


class Page(Sequence[tuple[bytes, Record]]):
    """A sequence of (key, record) pairs in the order of their scan. The pairs are created on access."""

    __slots__ = ("_keys", "_numbers", "_size", "_values")  # with a ``keys``, ``dict()`` would see a mapping

    def __init__(
        self,
        keys: list[bytes] | None = None,
        numbers: bytes | bytearray | array[int] = b"",
        values: list[bytes] | None = None,
        size: int | None = None,
    ) -> None:
        """``numbers``: each key's revisions, version and lease (``NUMBERS_BYTES``). Lists are not copied.
        ``size``: the total bytes of keys and values, if the caller knows it."""
        self._keys = [] if keys is None else keys
        self._numbers = bytearray(numbers)
        self._values = [] if values is None else values
        self._size = size

    # -- as a sequence ------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[tuple[bytes, Record]]:
        numbers = big_endian(array("Q", self._numbers))
        create, mod, version, lease = (numbers[column::4] for column in range(4))
        fields = zip(create, mod, version, lease, self._values, strict=True)
        records = map(tuple.__new__, repeat(Record), fields)  # ``Record._make`` without its Python frame
        return zip(self._keys, records, strict=True)

    @overload
    def __getitem__(self, index: int) -> tuple[bytes, Record]: ...

    @overload
    def __getitem__(self, index: slice) -> list[tuple[bytes, Record]]: ...

    def __getitem__(self, index: int | slice) -> tuple[bytes, Record] | list[tuple[bytes, Record]]:
        if isinstance(index, slice):
            return [self[number] for number in range(*index.indices(len(self._keys)))]
        number = range(len(self._keys))[index]
        create, mod, version, lease = unpack_from(">4Q", self._numbers, NUMBERS_BYTES * number)
        return self._keys[number], Record(create, mod, version, lease, self._values[number])

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Page):
            return (self._keys, self._numbers, self._values) == (other._keys, other._numbers, other._values)
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"Page({list(self)!r})"

    # -- as columns ---------------------------------------------------------------

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """Return each key with its value, without making records."""
        return zip(self._keys, self._values, strict=True)

    def size(self) -> int:
        """Return the total bytes of keys and values."""
        if self._size is None:
            self._size = sum(map(len, self._keys)) + sum(map(len, self._values))
        return self._size

    def append(self, key: bytes, record: Record) -> None:
        """Append one key, which must come after the existing ones."""
        self._size = None
        self._keys.append(key)
        self._numbers += pack(">4Q", *record[:4])
        self._values.append(record.value)

    def extend(self, other: Page) -> None:
        """Append the keys of ``other``, which must come after the existing ones."""
        self._size = None if other._size is None else self.size() + other._size
        self._keys += other._keys
        self._numbers += other._numbers
        self._values += other._values

    def fitting(self, size: int) -> int:
        """Return how many leading keys, with their values, fit in ``size`` bytes."""
        sizes = accumulate(map(add, map(len, self._keys), map(len, self._values), strict=True))
        return sum(1 for total in sizes if total <= size)

    def cut(self, count: int) -> bytes | None:
        """Truncate to the first ``count`` keys; return the first key removed, or None."""
        if count >= len(self._keys):
            return None
        following = self._keys[count]
        self._size = None
        del self._keys[count:], self._values[count:], self._numbers[NUMBERS_BYTES * count :]
        return following

    # -- as bytes -----------------------------------------------------------------

    def pack(self, *, keys_only: bool = False) -> bytes:
        """Serialize the page. With ``keys_only``, all values are empty."""
        values = [b""] * len(self._keys) if keys_only else self._values
        packed: bytes = msgpack.packb((self._keys, self._numbers, values))
        return packed

    @classmethod
    def unpack(cls, data: bytes) -> Page:
        """Deserialize the result of ``pack``. Raises ``ProtocolViolation``."""
        try:
            keys, numbers, values = msgpack.unpackb(data)
            if type(keys) is not list or type(numbers) is not bytes or type(values) is not list:
                raise TypeError("expected keys, numbers and values")
            if not set(map(type, keys)) | set(map(type, values)) <= {bytes}:
                raise TypeError("keys and values must be bytes")
            if len(values) != len(keys) or len(numbers) != NUMBERS_BYTES * len(keys):
                raise ValueError("its columns differ in length")
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise ProtocolViolation(f"a page of a scan does not decode: {error}") from error
        return cls(keys, numbers, values)


def big_endian(numbers: array[int]) -> array[int]:
    """Convert numbers in place between native and big-endian byte order."""
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers
