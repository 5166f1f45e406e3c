"""The keys and values of a job file. Every function raises ``Unfit``, which begins with the place. PURE."""

import math
import re
from collections.abc import Callable, Collection, Mapping
from enum import StrEnum
from typing import Any

from cluster.batch.submission import DURATION_S_MAX
from synod import units
from synod.files.shape import Unfit, as_map, integer, items, join, said, text, unknown

type Reader[T] = Callable[[Any, str], T]

AMOUNT_MAX = 2**31 - 1

_CPU_UNITS = {"": 1, **dict.fromkeys(("vcpu", "vcpus", "core", "cores"), 1_024)}


class Fields:
    """A mapping with known keys, in any case and with any separator: ``stop_timeout``, ``stopTimeout``.

    A key without a value counts as absent. Keys that begin with ``x-`` hold anchors, and are skipped.
    """

    def __init__(
        self, value: Any, where: str, known: Collection[str], elsewhere: Mapping[str, str] | None = None
    ) -> None:
        """``elsewhere``: what other tools call some of the keys, for suggestions."""
        self.where = where
        self._given: dict[str, tuple[Any, str]] = {}
        names, seen = {folded(name): name for name in known}, set()
        for written, item in as_map(value, where).items():
            if written.lower().startswith("x-"):
                continue
            name, place = names.get(folded(written)), join(where, written)
            if name is None:
                meant = (elsewhere or {}).get(folded(written))
                if meant in known:
                    raise Unfit(f"{place}: unknown field; did you mean {meant}?")
                raise unknown(written, known, where)
            if name in seen:
                raise Unfit(f"{place}: {name} appears twice")
            seen.add(name)
            if item is not None:
                self._given[name] = item, place

    def __contains__(self, name: object) -> bool:
        return name in self._given

    def set(self, name: str, value: Any, place: str) -> None:
        """Give a key a value from elsewhere, in place of the file's."""
        self._given[name] = value, place

    def get[T](self, name: str, read: Reader[T], default: Any) -> T:
        value: T = read(*self._given[name]) if name in self._given else default
        return value

    def read(self, **readers: Reader[Any]) -> dict[str, Any]:
        """Return those of these keys that are given."""
        return {name: read(*self._given[name]) for name, read in readers.items() if name in self._given}

    def place(self, name: str) -> str:
        return self._given[name][1] if name in self._given else self.where

    def refuse(self, names: Collection[str], why: str) -> None:
        for name in self._given:
            if name in names:
                raise Unfit(f"{self.place(name)}: {why}")


def folded(key: str) -> str:
    return re.sub("[-_ ]", "", key).lower()


def several(value: Any, where: str) -> list[tuple[str, Any]]:
    """Return the items of a list after their places. A single value counts as a list of one."""
    return items(value, where) if isinstance(value, list) else [(where, value)]


def string(value: Any, where: str) -> str:
    """Return a text that a process can be given."""
    given = text(value, where)
    if re.search("[\0\ud800-\udfff]", given):
        raise Unfit(f"{where}: it has a NUL or an unpaired surrogate")
    return given


def name(value: Any, where: str, most: int = 255) -> str:
    given = text(value, where).strip()
    if not re.fullmatch(rf"[A-Za-z0-9_-]{{1,{most}}}", given):
        raise Unfit(
            f"{where}: expected 1 to {most} letters, digits, hyphens and underscores, got {said(value)}"
        )
    return given


def between(least: int, most: int) -> Reader[int]:
    def read(value: Any, where: str) -> int:
        if not least <= (number := integer(value, where)) <= most:
            raise Unfit(f"{where}: expected {least} to {most}, got {number}")
        return number

    return read


def one_of[E: StrEnum](choices: type[E]) -> Reader[E]:
    def read(value: Any, where: str) -> E:
        try:
            return choices(text(value, where).strip().lower())
        except ValueError:
            raise Unfit(f"{where}: expected one of {', '.join(choices)}, got {said(value)}") from None

    return read


def duration(value: Any, where: str) -> float:
    if (seconds := units.seconds(text(value, where))) is None:
        raise Unfit(f"{where}: expected a duration such as 30s, 10m or 1h30m, got {said(value)}")
    if seconds > DURATION_S_MAX:
        raise Unfit(f"{where}: expected at most {DURATION_S_MAX // 86_400} days, got {said(value)}")
    return seconds


def timeout(value: Any, where: str) -> float:
    if (seconds := duration(value, where)) <= 0:
        raise Unfit(f"{where}: expected a duration above 0, got {said(value)}")
    return seconds


def whole_seconds(value: Any, where: str) -> int:
    return math.ceil(timeout(value, where))


def retention(value: Any, where: str) -> int:
    if doubt := units.doubt_about(text(value, where)):
        raise Unfit(f"{where}: {doubt}")
    return whole_seconds(value, where)


def mib(value: Any, where: str) -> int:
    return _amount(value, where, units.MIB, "MiB, or a size such as 512M or 2G")


def size(value: Any, where: str) -> int:
    return _amount(value, where, units.BYTES, "bytes, or a size such as 64K or 2M")


def cpu(value: Any, where: str) -> int:
    return _amount(value, where, _CPU_UNITS, "CPU units (1024 is one core), or a value such as '0.5 vCPU'")


def _amount(value: Any, where: str, factors: Mapping[str, float], expected: str) -> int:
    if (exact := units.amount(text(value, where), factors)) is None:
        raise Unfit(f"{where}: expected {expected}, got {said(value)}")
    if not 0 < (amount := math.ceil(exact)) <= AMOUNT_MAX:
        raise Unfit(f"{where}: expected 1 to {AMOUNT_MAX} {expected.partition(',')[0]}, got {said(value)}")
    return amount
