"""Keys from tuples, which sort as the tuples do.

.. code-block:: python

    keys = TupleKeys(b"shop/")
    await journal.put(keys.pack(("order", "ann", 7)), b"tea")
    for key, record in (await journal.scan(*keys.range(("order", "ann")))).items:
        _, customer, number = keys.unpack(key)

**The encoding** is stored data, and never changes. A key is the prefix, then each element as a tag and a
body. No element's encoding begins with another's, so a byte prefix selects exactly a tuple's extensions.

==========  ==========  =======================================================================
None        01
bool        02, 03      False, True
number      04          negative infinity
number      05          below 0: 255 - N, then the floor plus 256**N - 1 in N bytes, then the rest
number      06          from 0: N, then the floor in N bytes, then the rest
number      07          infinity
bytes, str  08, 09      the bytes (UTF-8), with 00 as 01 01 and 01 as 01 02; then 00
UUID        0A          its 16 bytes
tuple       0B          its elements; then 00
==========  ==========  =======================================================================

N is the size of the floor's magnitude, and bytes are big-endian. The rest is 00 for a whole number; otherwise
it is 01 and the number as an IEEE 754 double, with all bits inverted if it is negative.
"""

import math
import struct
from typing import Any
from uuid import UUID

from journal.errors import InvalidRequest

INT_BYTES_MAX = 255
NESTING_LEVELS_MAX = 32

_END, _NONE, _FALSE, _TRUE, _MINUS_INF, _NEGATIVE, _POSITIVE, _INF, _BYTES, _STR, _UUID, _TUPLE = (
    bytes([tag]) for tag in range(12)
)
_CONSTANTS = {_NONE: None, _FALSE: False, _TRUE: True, _MINUS_INF: -math.inf, _INF: math.inf}
_AFTER_TAGS = b" "
_FRACTION = b"\x01"
_INVERTED = bytes(range(255, -1, -1))


class TupleKeys:
    """Converts between tuples and the keys under ``prefix``, so that keys sort as their tuples do.

    An element is None, a bool, an int (below 2**2040 in magnitude), a float, bytes, a str, a UUID, or a tuple
    of these. Different types sort in that order, except that ints and floats sort together, by value. Equal
    numbers have one key, as in a dict: 2.0 is unpacked as 2, and -0.0 as 0. Unlike in a dict, True is not 1.
    NaN is rejected. A subclass, such as a ``StrEnum``, is unpacked as its base type.
    """

    def __init__(self, prefix: bytes = b"") -> None:
        if not isinstance(prefix, bytes):
            raise InvalidRequest("prefix", f"expected bytes, got {type(prefix).__name__}")
        self.prefix = prefix

    def __repr__(self) -> str:
        return f"TupleKeys({self.prefix!r})"

    def pack(self, elements: tuple[object, ...]) -> bytes:
        """Return the key of a tuple. It is also the prefix, as for ``tail`` or ``replica``, of exactly the
        tuples that begin with these elements: ``("ann",)`` covers ``("ann", 1)``, but not ``("anna",)``.
        Raises ``InvalidRequest``."""
        if not isinstance(elements, tuple):
            raise InvalidRequest("elements", f"expected a tuple, got {type(elements).__name__}")
        return self.prefix + _pack_all(elements, ())

    def range(self, elements: tuple[object, ...] = ()) -> tuple[bytes, bytes]:
        """Return ``(start, end)``, as for ``scan``, of this tuple and all that begin with its elements.
        Other keys under the prefix, such as a recipe's, are left out if they go on with a printable byte."""
        key = self.pack(elements)
        return key, key + _AFTER_TAGS

    def unpack(self, key: bytes) -> tuple[Any, ...]:
        """Return the tuple of a key. Raises ``InvalidRequest`` unless ``pack`` can return that key."""
        if not isinstance(key, bytes):
            raise InvalidRequest("key", f"expected bytes, got {type(key).__name__}")
        if not key.startswith(self.prefix):
            raise InvalidRequest("key", f"expected the prefix {self.prefix!r}, got {key[:100]!r}")
        reader, elements = _Reader(key, len(self.prefix)), []
        while (start := reader.position) < len(key):
            try:
                elements.append(element := reader.element(0))
                if _pack(element, (0,)) != key[start : reader.position]:
                    raise ValueError("it is not in canonical form")
            except (ValueError, InvalidRequest) as error:
                why = f"{key[:100]!r} has an invalid tuple element at byte {start}: {error}"
                raise InvalidRequest("key", why) from None
        return tuple(elements)


def _pack_all(elements: tuple[object, ...], path: tuple[int, ...]) -> bytes:
    return b"".join([_pack(element, (*path, index)) for index, element in enumerate(elements)])


def _pack(element: object, path: tuple[int, ...]) -> bytes:
    match element:
        case str():
            return _STR + _escaped(element.encode("utf-8", "surrogatepass"))
        case bytes():
            return _BYTES + _escaped(element)
        case None:
            return _NONE
        case bool():
            return _TRUE if element else _FALSE
        case float() if math.isnan(element):
            raise _invalid(path, "NaN has no place in the order")
        case float() if math.isinf(element):
            return _INF if element > 0 else _MINUS_INF
        case int() | float():
            return _pack_number(element, path)
        case UUID():
            return _UUID + element.bytes
        case tuple() if len(path) > NESTING_LEVELS_MAX:
            raise _invalid(path, f"tuples are nested deeper than NESTING_LEVELS_MAX={NESTING_LEVELS_MAX}")
        case tuple():
            return _TUPLE + _pack_all(element, path) + _END
    types = "None, bool, int, float, bytes, str, UUID or tuple"
    raise _invalid(path, f"expected {types}, got {type(element).__name__}")


def _pack_number(number: float, path: tuple[int, ...]) -> bytes:
    floor = math.floor(number)
    size = (floor.bit_length() + 7) // 8
    if size > INT_BYTES_MAX:
        raise _invalid(path, f"an int of {size} bytes is over INT_BYTES_MAX={INT_BYTES_MAX}")
    tag, order = (_NEGATIVE, _INVERTED) if floor < 0 else (_POSITIVE, None)
    rest = _END if floor == number else _FRACTION + struct.pack(">d", number).translate(order)
    return tag + (bytes([size]) + abs(floor).to_bytes(size)).translate(order) + rest


def _escaped(data: bytes) -> bytes:
    return data.replace(b"\x01", b"\x01\x02").replace(b"\x00", b"\x01\x01") + _END


def _invalid(path: tuple[int, ...], why: str) -> InvalidRequest:
    return InvalidRequest("elements" + "".join([f"[{index}]" for index in path]), why)


class _Reader:
    """Decodes the elements of a key, one after another. Raises ``ValueError``."""

    def __init__(self, key: bytes, position: int) -> None:
        self._key = key
        self.position = position

    def element(self, level: int) -> object:
        tag = self._take(1)
        if tag in _CONSTANTS:
            return _CONSTANTS[tag]
        if tag in (_BYTES, _STR):
            data = self._take(self._key.find(_END, self.position) + 1 - self.position)[:-1]
            data = data.replace(b"\x01\x01", b"\x00").replace(b"\x01\x02", b"\x01")
            return data if tag == _BYTES else data.decode("utf-8", "surrogatepass")
        if tag in (_NEGATIVE, _POSITIVE):
            sign, order = (-1, _INVERTED) if tag == _NEGATIVE else (1, None)
            floor = sign * int.from_bytes(self._take(self._take(1).translate(order)[0]).translate(order))
            return floor if self._take(1) == _END else struct.unpack(">d", self._take(8).translate(order))[0]
        if tag == _UUID:
            return UUID(bytes=self._take(16))
        if tag != _TUPLE:
            raise ValueError(f"unknown tag 0x{tag.hex()}")
        if level >= NESTING_LEVELS_MAX:
            raise ValueError(f"tuples are nested deeper than NESTING_LEVELS_MAX={NESTING_LEVELS_MAX}")
        elements = []
        while not self._key.startswith(_END, self.position):
            elements.append(self.element(level + 1))
        self.position += 1
        return tuple(elements)

    def _take(self, size: int) -> bytes:
        data = self._key[self.position : self.position + size]
        if len(data) != size:
            raise ValueError("it is truncated")
        self.position += size
        return data
