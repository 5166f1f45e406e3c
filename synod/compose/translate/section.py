"""A mapping of the model that remembers which of its keys were read. PURE."""

import re
from collections.abc import Callable, Collection, Iterable
from typing import Any

from cluster.syntax.docker_units import NANOSECONDS, parse_mib, parse_nanoseconds
from synod.compose.translate.unheld import IGNORED, NEEDLESS, REFUSED
from synod.files import shape
from synod.files.shape import Unfit, as_map, join, said

AMOUNT_CHARACTERS_MAX = 40
"""Of a time or a size: with more digits, no float might hold it."""
LISTED_MAX = 8


class Section:
    """``kind`` is its path without names and indexes, such as ``services.ports``. Getters raise ``Unfit``."""

    def __init__(self, given: Any, where: str, kind: str, notes: list[str]) -> None:
        self._given = as_map({} if given is None else given, where)
        self.where = where
        self._kind = kind
        self._notes = notes
        self._read: set[str] = set()
        self._parts: dict[str, Section] = {}

    def __bool__(self) -> bool:
        return bool(self._given)

    def at(self, key: str) -> str:
        return join(self.where, key) if key else self.where

    def note(self, key: str, effect: str) -> None:
        if (line := f"{self.at(key)}: {effect}") not in self._notes:
            self._notes.append(line)

    def remark(self, line: str) -> None:
        """Add a note that is about no single place."""
        self._notes.append(line)

    def refuse(self, key: str, why: str) -> Unfit:
        return Unfit(f"{self.at(key)}: {why}")

    def get(self, key: str) -> Any:
        self._read.add(key)
        return self._given.get(key)

    def text(self, key: str) -> str:
        return "" if (value := self.get(key)) is None else _text(value, self.at(key))

    def choice(self, key: str, choices: Collection[str]) -> str:
        if (value := self.text(key)) and value not in choices:
            raise self.refuse(key, f"expected {' or '.join(choices)}, got {said(value)}")
        return value

    def texts(self, key: str) -> list[str]:
        given = self.get(key)
        return [] if given is None else [_text(it, at) for at, it in shape.items(given, self.at(key))]

    def settings(self, key: str) -> dict[str, str]:
        """Return a mapping of texts, without the names that have no value."""
        given = as_map(self.get(key) or {}, self.at(key))
        return {name: _text(it, join(self.at(key), name)) for name, it in given.items() if it is not None}

    def flag(self, key: str) -> bool | None:
        return None if (value := self.get(key)) is None else shape.flag(value, self.at(key))

    def integer(self, key: str, least: int = 0) -> int | None:
        if self.get(key) is None:
            return None
        if (number := shape.integer(self.text(key), self.at(key))) < least:
            raise self.refuse(key, f"expected at least {least}, got {number}")
        return number

    def mode(self, key: str) -> int | None:
        """Return permissions. The model has them as a number, or as octal digits after a 0."""
        found = re.fullmatch(r"0o?([0-7]{1,6})", self.text(key))
        return int(found[1], 8) if found else self.integer(key)

    def cores(self, key: str) -> float:
        if (value := self.text(key)) and not re.fullmatch(r"[0-9]{1,6}(\.[0-9]{0,20})?|\.[0-9]{1,20}", value):
            raise self.refuse(key, f"expected a number of cores such as 0.5, got {said(value)}")
        return float(value or 0)

    def mib(self, key: str) -> int:
        return mib(value, self.at(key)) if (value := self.text(key)) else 0

    def milliseconds(self, key: str) -> int | None:
        """Return a time such as ``1m30s``, rounded up."""
        if not (value := self.text(key)):
            return None
        if (nanoseconds := parse_nanoseconds(value)) is None:
            raise self.refuse(key, f"expected a time such as 90s or 1m30s, got {said(value)}")
        return -(-nanoseconds // NANOSECONDS["ms"])

    def part(self, key: str) -> Section:
        return self._part(self.get(key), self.at(key), key)

    def parts(self, key: str) -> list[Section]:
        return [self._part(it, at, key) for at, it in shape.items(self.get(key) or [], self.at(key))]

    def named(self, key: str, long: Callable[[Any], Any] = lambda it: it) -> dict[str, Section]:
        """Return the mappings of a mapping. ``long`` makes one of a value's short form."""
        given = as_map(self.get(key) or {}, self.at(key))
        return {name: self._part(long(it), join(self.at(key), name), key) for name, it in given.items()}

    def entry(self, key: str, name: str, user: Section) -> Section:
        """Return what a top-level key defines under a name that ``user`` refers to."""
        given = as_map(self.get(key) or {}, key)
        if name not in given:
            raise user.refuse("", f"{said(name)} is not defined in the top-level {key}")
        return self._part(given[name], join(key, name), key)

    def _part(self, given: Any, where: str, key: str) -> Section:
        place = f"{where}\0{id(given)}"  # long names are cut in ``where``
        if place not in self._parts:
            self._parts[place] = Section(given, where, join(self._kind, key), self._notes)
        return self._parts[place]

    def account(self) -> None:
        """Note or refuse each key that was not read, here and in the parts that were."""
        for key, value in self._given.items():
            path = f"{self._kind}.{key}".lstrip(".")
            if key in self._read or key.startswith("x-") or path in NEEDLESS:
                continue
            if path not in IGNORED and path not in REFUSED:
                raise shape.unknown(key, self._read, self.where)
            if value and path in REFUSED:
                raise self.refuse(key, f"not supported: {REFUSED[path]}")
            if value:
                self.note(key, f"ignored: {IGNORED[path]}")
        for part in self._parts.values():
            part.account()


def listed(names: Iterable[str]) -> str:
    """Return names for a note: the first few, and how many more there are."""
    known = sorted(set(names))
    more = f" and {len(known) - LISTED_MAX} more" if len(known) > LISTED_MAX else ""
    return ", ".join(known[:LISTED_MAX]) + more


def mib(value: str, where: str) -> int:
    """Return the MiB of ``512M``, ``1gb`` or a number of bytes, rounded up."""
    if (size_mib := parse_mib(value)) is None:
        raise Unfit(f"{where}: expected a size such as 512M, got {said(value)}")
    return size_mib


def _text(value: Any, where: str) -> str:
    return str(value) if type(value) in (int, float) else shape.text(value, where)
