"""Read-modify-write mutations: ``adjust`` on numbers, and ``add``/``remove`` on a set. PURE.

The value is a msgpack map. It is decoded, changed and packed again with its fields in the order
they were in, so every node gets the same bytes. Fields that a mutation does not name keep their
type and value; only their encoding may become msgpack's shortest.

An offer can modify one large value a thousand times, and each result is part of the history. So the value
is decoded only once (``Fields``), and for each result only the changed field is packed again.
"""

from collections.abc import Collection, Mapping, Sequence
from math import isfinite
from typing import Any, Final

import msgpack

from journal.limits import FOLD_VALUE_BYTES_MAX
from journal.offers import INT64_MAX, INT64_MIN, Member, Number, Reason

SEPARATE_FIELDS_MAX: Final = 64
"""A map with up to this many fields is repacked field by field after a change; a larger one in full."""


class Refused(Exception):
    """A mutation failed. The fold catches this and turns it into a ``Rejected`` verdict."""

    def __init__(self, reason: Reason, field: str = "", actual: Number | str | None = None) -> None:
        super().__init__(reason, field, actual)
        self.reason = reason
        self.field = field
        self.actual = actual


class Fields:
    """A key's value, decoded as a msgpack map and updated in place by the mutations of one offer."""

    __slots__ = ("_is_packed", "_members", "_parts", "map")

    def __init__(self, value: bytes) -> None:
        """Decode ``value``. Raises ``Refused`` if it is not a map."""
        self.map = _unpack_map(value)
        self._members: dict[str, set[Member]] = {}
        self._parts: dict[Any, bytes] = {}
        """The packed form of each field, cached only for small maps."""
        self._is_packed = False

    def members(self, field: str) -> tuple[list[Any], set[Member]]:
        """Return the list in ``field`` and the set of its members. The caller must keep the two in sync."""
        items = _members_of(self.map, field)
        present = self._members.get(field)
        if present is None:
            present = self._members[field] = set(_valid_members(items))
        return items, present

    def pack(self, changed: Collection[str], added: Sequence[Member] = ()) -> bytes:
        """Return the packed value. ``changed``: the fields modified since the last call. ``added``: if given,
        the only modification was to append these members. Raises ``Refused``."""
        fields, parts = self.map, self._parts
        if not self._is_packed or len(fields) > SEPARATE_FIELDS_MAX:
            self._is_packed = True  # once this has succeeded, every field is known to be packable
            return _pack_map(fields)
        for name, content in fields.items():
            if name not in parts or (name in changed and not added):
                parts[name] = msgpack.packb(content)
            elif name in changed:
                count = len(content)
                head = _head(count - len(added))
                more = [msgpack.packb(member) for member in added]
                parts[name] = b"".join([_head(count), memoryview(parts[name])[len(head) :], *more])
        packed = [msgpack.Packer().pack_map_header(len(fields))]
        for name in fields:
            packed += msgpack.packb(name), parts[name]
        return _bounded(b"".join(packed))


def _head(count: int) -> bytes:
    head: bytes = msgpack.Packer().pack_array_header(count)
    return head


def adjust(
    value: Fields, deltas: Mapping[str, Number], minimum: Mapping[str, Number], maximum: Mapping[str, Number]
) -> bytes:
    """Return ``value`` with each delta added to its field. Raises ``Refused``."""
    fields = value.map
    for name, delta in deltas.items():
        present = fields.get(name, 0)
        if type(present) is not int and type(present) is not float:
            raise Refused(Reason.TYPE, name)
        result = present + delta
        in_bounds = INT64_MIN <= result <= INT64_MAX if type(result) is int else isfinite(result)
        if name in minimum and not result >= minimum[name]:
            in_bounds = False
        if name in maximum and not result <= maximum[name]:
            in_bounds = False
        if not in_bounds:
            # Reported as a string, because a stored NaN would make the verdict unequal to itself.
            raise Refused(Reason.BOUNDS, name, present if isfinite(present) else str(present))
        fields[name] = result
    return value.pack(deltas)


def set_add(value: Fields, field: str, members: Sequence[Member]) -> bytes:
    """Return ``value`` with ``members`` appended to the list ``field``. Raises ``Refused``."""
    items, present = value.members(field)
    for member in members:
        if member in present:
            raise Refused(Reason.SET, field, member)
        present.add(member)
        items.append(member)
    value.map[field] = items
    return value.pack((field,), members)


def set_remove(value: Fields, field: str, members: Sequence[Member]) -> bytes:
    """Return ``value`` without ``members`` in the list ``field``. Raises ``Refused``."""
    items, present = value.members(field)
    for member in members:
        if member not in present:
            raise Refused(Reason.SET, field, member)
        present.discard(member)
    removed = set(members)
    value.map[field] = [
        member
        for member in items
        if (type(member) is not int and type(member) is not str) or member not in removed
    ]
    return value.pack((field,))


def _valid_members(members: list[Any]) -> list[Member]:
    """Return the items that can be set members: ints and strings. ``True`` and 1.0 do not count as 1."""
    return [member for member in members if type(member) is int or type(member) is str]


def _members_of(fields: dict[Any, Any], field: str) -> list[Any]:
    items = fields.get(field, [])
    if type(items) is not list:
        raise Refused(Reason.TYPE, field)
    return items


def _unpack_map(value: bytes) -> dict[Any, Any]:
    try:
        fields = msgpack.unpackb(value, strict_map_key=False)
    except ValueError, TypeError, OverflowError, msgpack.UnpackException, RecursionError:
        raise Refused(Reason.TYPE) from None
    if type(fields) is not dict:
        raise Refused(Reason.TYPE)
    return fields


def _pack_map(fields: dict[Any, Any]) -> bytes:
    try:
        packed: bytes = msgpack.packb(fields)
    except ValueError, TypeError, OverflowError:
        # What was decoded can be packed, except for oddities such as a timestamp out of range.
        raise Refused(Reason.TYPE) from None
    return _bounded(packed)


def _bounded(packed: bytes) -> bytes:
    if len(packed) > FOLD_VALUE_BYTES_MAX:
        raise Refused(Reason.LIMIT, "FOLD_VALUE_BYTES_MAX")
    return packed
