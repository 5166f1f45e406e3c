"""Records as msgpack maps with ECS's field names. PURE.

A record is a frozen dataclass whose fields are named in Python's way; on the journal
``desired_status`` is ``desiredStatus``. What is None is left out, as ECS does, and so is
an empty text, list or map that is the field's default. A map is checked in full when it
is read, because anyone may write to the journal: the error says which field is wrong.
Fields of a later version are kept in ``extra`` and written back, so that an older program
does not erase what it does not understand.
"""

import math
import types
import typing
from collections.abc import Callable, Mapping
from dataclasses import MISSING, field, fields, make_dataclass
from enum import StrEnum
from functools import cache
from typing import Any, Self

import msgpack

from journal.offers import INT64_MAX, INT64_MIN
from journal.util.lazy import dataclass

TIME_S_MIN, TIME_S_MAX = -62_135_596_800, 253_402_300_799
"""The years 1 to 9999, as ``datetime`` has them."""
_TIMES = ("_at", "_until", "_date", "_time", "since", "through")
"""A number whose field's name ends so is a time, in seconds since 1970."""
_SCALARS = frozenset((str, int, float, bool, bytes))


class RecordInvalid(ValueError):
    """A record that breaks its form. ``where`` is a path such as ``containers[0].exitCode``."""

    def __init__(self, where: str, why: str) -> None:
        super().__init__(f"{where}: {why}" if where else why)
        self.where = where
        self.why = why


@dataclass(frozen=True, slots=True, kw_only=True, weakref_slot=True)
class Record:
    """Base of all records. ``pack`` and ``unpack`` are each other's inverse."""

    extra: Mapping[str, Any] = field(default_factory=dict, hash=False, repr=False)
    """Fields of a later version, kept as they are."""

    def pack(self) -> bytes:
        packed: bytes = msgpack.packb(self.to_map())
        return packed

    def to_map(self) -> dict[str, Any]:
        """Return the map of plain values under ECS's names."""
        packed: dict[str, Any] = {}
        for name, wire, empty in _written(type(self)):
            value = getattr(self, name)
            if value is None or (empty is not None and value == empty):
                continue  # its reader puts the same thing in its place
            packed[wire] = value if type(value) in _SCALARS else _plain(value)
        packed.update(self.extra)
        return packed

    @classmethod
    def unpack(cls, data: bytes) -> Self:
        """Return the record. Raises ``RecordInvalid``."""
        try:
            value = msgpack.unpackb(data)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise RecordInvalid("", "not a msgpack map") from error
        return cls.from_map(value)

    @classmethod
    def from_map(cls, value: object, where: str = "") -> Self:
        """Return the record of a map under ECS's names. Raises ``RecordInvalid``."""
        if not isinstance(value, dict):
            raise RecordInvalid(where, f"expected a map, got {type(value).__name__}")
        known = _checkers(cls)
        given: dict[str, Any] = {}
        rest: dict[str, Any] = {}
        for wire, item in value.items():
            field_of = known.get(wire)
            if field_of is None:
                if not isinstance(wire, str):
                    raise RecordInvalid(where, "a field's name is not a string")
                rest[wire] = item
            elif item is not None:
                name, check = field_of
                given[name] = check(item, where, wire)
        try:
            record: Self = _unfrozen(cls)(extra=rest, **given)
        except TypeError as error:
            missing = [
                wire for name, wire, _ in _fields(cls) if name not in given and _default(cls, name) is MISSING
            ]
            raise RecordInvalid(where, f"{', '.join(missing)} missing") from error
        record.__class__ = cls
        problem = record.problem()
        if problem:
            raise RecordInvalid(where, problem)
        return record

    def problem(self) -> str | None:
        """Return what is wrong with the record as a whole, beyond its fields' types; None if nothing is."""
        return None


def on_wire(name: str, **options: Any) -> Any:
    """Return a field that has this name on the journal: ``bindIP``, which no rule makes of ``bind_ip``."""
    return field(metadata={"wire": name}, **options)


def empty_map() -> Any:
    """Return a field that is an empty map unless given; a record that has one is still hashable."""
    return field(default_factory=dict, hash=False)


def wire_name(name: str) -> str:
    """Return ``desiredStatus`` for ``desired_status``."""
    first, *rest = name.split("_")
    return first + "".join(part.title() for part in rest)


def _per_class[T](function: Callable[[type[Record]], T]) -> Callable[[type[Record]], T]:
    """``cache``, with a signature: mypy does not see that a dataclass's class is hashable."""
    return typing.cast(Callable[[type[Record]], T], cache(function))


@_per_class
def _fields(cls: type[Record]) -> tuple[tuple[str, str, Any], ...]:
    """Return (name, name on the wire, type) of each field but ``extra``."""
    hints, own = typing.get_type_hints(cls), (f for f in fields(cls) if f.name != "extra")
    return tuple((f.name, f.metadata.get("wire") or wire_name(f.name), hints[f.name]) for f in own)


@_per_class
def _written(cls: type[Record]) -> tuple[tuple[str, str, Any], ...]:
    """Return (name, name on the wire, its default if that is empty, else None) of each field."""
    defaults = ((name, wire, _default(cls, name)) for name, wire, _ in _fields(cls))
    return tuple((name, wire, it if it in ("", (), {}) else None) for name, wire, it in defaults)


@_per_class
def _unfrozen(cls: type[Record]) -> Any:
    """Return a subclass with plain assignments, whose instances can be turned into ``cls``.

    A frozen dataclass sets each field by a call, which was the largest part of decoding a task.
    """
    same = [
        (it.name, it.type, field(default=it.default, default_factory=it.default_factory))
        for it in fields(cls)
    ]
    # Without a docstring, one would be made from the signature, slowly.
    plain: Any = make_dataclass(
        cls.__name__, same, namespace={"__doc__": "-"}, kw_only=True, repr=False, eq=False
    )
    assigning = {"__setattr__": object.__setattr__, "__delattr__": object.__delattr__}
    return type(cls.__name__, (cls,), {"__slots__": (), "__init__": plain.__init__, **assigning})


def _default(cls: type[Record], name: str) -> Any:
    """Return what a field is where it is not given; ``MISSING`` where it must be."""
    parameter = cls.__dataclass_fields__[name]
    return parameter.default if parameter.default_factory is MISSING else parameter.default_factory()


def _plain(value: Any) -> Any:
    if isinstance(value, Record):
        return value.to_map()
    if isinstance(value, StrEnum):
        return str(value)
    if isinstance(value, (tuple, list)):
        return [_plain(item) for item in value]
    if isinstance(value, Mapping):
        return {key: _plain(value[key]) for key in sorted(value)}
    return value


Checker = Callable[[Any, str, str], Any]
"""Takes a value and where it stands, in two parts that are put together only for an error."""


@_per_class
def _checkers(cls: type[Record]) -> dict[str, tuple[str, Checker]]:
    """Return (name, checker) of each field but ``extra``, by its name on the wire."""
    return {
        wire: (name, _time if name.endswith(_TIMES) and kind in (float, float | None) else _checker(kind))
        for name, wire, kind in _fields(cls)
    }


def _time(value: Any, where: str, part: str) -> float:
    """Refuse what no date, timer or JSON number can hold, NaN included."""
    if type(value) not in (float, int):
        raise RecordInvalid(_join(where, part), f"expected float, got {type(value).__name__}")
    if not TIME_S_MIN <= value <= TIME_S_MAX:
        raise RecordInvalid(_join(where, part), f"{value} is not a time between the years 1 and 9999")
    return float(value)


def _checker(kind: Any) -> Checker:
    """Return what checks a value against a type, and returns it. This is the whole grammar of records."""
    if kind is Any:
        return lambda value, where, part: value
    origin = typing.get_origin(kind)
    if origin in (typing.Union, types.UnionType):  # only ``X | None``
        (inner,) = (argument for argument in typing.get_args(kind) if argument is not type(None))
        return _checker(inner)
    if origin is tuple:
        return _list_checker(_checker(typing.get_args(kind)[0]))
    if origin is not None:  # Mapping[str, X]
        return _map_checker(_checker(typing.get_args(kind)[1]))
    if issubclass(kind, Record):
        return lambda value, where, part: kind.from_map(value, _join(where, part))
    if issubclass(kind, StrEnum):
        return _enum_checker(kind)
    return _plain_checker(kind)


def _list_checker(item: Checker) -> Checker:
    def check(value: Any, where: str, part: str) -> Any:
        if not isinstance(value, list):
            raise RecordInvalid(_join(where, part), f"expected a list, got {type(value).__name__}")
        return tuple([item(one, where, f"{part}[{i}]") for i, one in enumerate(value)])

    return check


def _map_checker(item: Checker) -> Checker:
    def check(value: Any, where: str, part: str) -> Any:
        if not isinstance(value, dict) or not all(isinstance(key, str) for key in value):
            raise RecordInvalid(_join(where, part), "expected a map with string keys")
        return {key: item(one, where, f"{part}.{key}") for key, one in value.items()}

    return check


def _enum_checker(kind: type[StrEnum]) -> Checker:
    members = {str(member): member for member in kind}

    def check(value: Any, where: str, part: str) -> Any:
        member = members.get(value) if isinstance(value, str) else None
        if member is None:
            raise RecordInvalid(_join(where, part), f"{repr(value)[:100]} is not one of {', '.join(kind)}")
        return member

    return check


def _plain_checker(kind: Any) -> Checker:
    def check(value: Any, where: str, part: str) -> Any:
        if type(value) is not kind:
            if kind is float and type(value) is int:
                return float(value)
            raise RecordInvalid(_join(where, part), f"expected {kind.__name__}, got {type(value).__name__}")
        if kind is int and not INT64_MIN <= value <= INT64_MAX:
            raise RecordInvalid(_join(where, part), f"{value} is not a 64-bit number")
        if kind is float and not math.isfinite(value):
            raise RecordInvalid(_join(where, part), f"{value} is not a finite number")
        if kind is str and not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                raise RecordInvalid(_join(where, part), f"{value!r} is not valid UTF-8") from None
        return value

    return check


def _join(where: str, part: str) -> str:
    return f"{where}.{part}" if where else part
