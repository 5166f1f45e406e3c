"""Reads the members of a JSON object, with errors that name their path. PURE.

Null is the same as absent. A number or a boolean may also be text, as ``synod apply`` reads it from a file.
"""

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping
from difflib import get_close_matches
from typing import Any, NoReturn

from synod.api.marathon.errors import unprocessable

Json = dict[str, Any]

ITEMS_MAX = 500
"""Of a list or a map."""

_NUMBER = re.compile(r"[-+]?([0-9]{1,20}(\.[0-9]{0,30})?|\.[0-9]{1,30})([eE][-+]?[0-9]{1,2})?")
_UNSTORABLE = re.compile("[\0\ud800-\udfff]")


def quoted(value: object) -> str:
    if isinstance(value, dict | list):
        return "an object" if isinstance(value, dict) else "a list"
    return json.dumps(value)[:60]


def text(value: object, path: str) -> str:
    if not isinstance(value, str):
        raise unprocessable(path, f"expected a string, got {quoted(value)}")
    if _UNSTORABLE.search(value):
        raise unprocessable(path, "it contains a NUL or an unpaired surrogate")
    return value


def number(value: object, path: str, low: float, high: float) -> float:
    """A whole number is returned as an int."""
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        value = float(value)
    if isinstance(value, bool) or not isinstance(value, int | float) or not low <= value <= high:
        raise unprocessable(path, f"expected a number from {low} to {high}, got {quoted(value)}")
    return int(value) if value == int(value) else value


def integer(value: object, path: str, low: int, high: int) -> int:
    whole = number(value, path, low, high)
    if not isinstance(whole, int):
        raise unprocessable(path, f"expected a whole number, got {whole}")
    return whole


def items(value: object, path: str) -> list[tuple[Any, str]]:
    """Return a list's items, each with its path."""
    if not isinstance(value, list):
        raise unprocessable(path, f"expected a list, got {quoted(value)}")
    if len(value) > ITEMS_MAX:
        raise unprocessable(path, f"it has more than {ITEMS_MAX} items")
    return [(item, f"{path}({index})") for index, item in enumerate(value)]


class Fields:
    """One object. ``done`` refuses the members that nobody has asked for."""

    def __init__(self, value: object, path: str) -> None:
        if not isinstance(value, dict):
            raise unprocessable(path, f"expected an object, got {quoted(value)}")
        self.path = path
        self.given: Json = {name: item for name, item in value.items() if item is not None}
        self._known: set[str] = set()

    def at(self, name: str) -> str:
        return f"{self.path}/{name}"

    def fail(self, name: str, why: str) -> NoReturn:
        raise unprocessable(self.at(name), why)

    def raw(self, name: str, default: Any = None) -> Any:
        self._known.add(name)
        return self.given.get(name, default)

    def text(self, name: str, default: str = "") -> str:
        return text(self.raw(name, default), self.at(name))

    def required(self, name: str) -> str:
        return self.text(name) or self.fail(name, "it is required")

    def choice(self, name: str, *choices: str) -> str:
        """The first choice is the default."""
        given = self.text(name, choices[0])
        known = {choice.lower(): choice for choice in choices}
        if given.lower() not in known:
            self.fail(name, f"expected {' or '.join(filter(None, choices))}, got {quoted(given)}")
        return known[given.lower()]

    def number(self, name: str, default: float, high: float) -> float:
        return number(self.raw(name, default), self.at(name), 0, high)

    def integer(self, name: str, default: int, low: int, high: int) -> int:
        return integer(self.raw(name, default), self.at(name), low, high)

    def flag(self, name: str) -> bool:
        given = self.raw(name, False)
        if isinstance(given, str) and given.lower() in ("true", "false"):
            return given.lower() == "true"
        if not isinstance(given, bool):
            self.fail(name, f"expected true or false, got {quoted(given)}")
        return given

    def items(self, name: str) -> list[tuple[Any, str]]:
        return items(self.raw(name, []), self.at(name))

    def texts(self, name: str) -> list[str]:
        return [text(*item) for item in self.items(name)]

    def inner(self, name: str) -> Fields:
        return Fields(self.raw(name, {}), self.at(name))

    def objects(self, name: str) -> Iterator[Fields]:
        """Yield a list's objects. Each is ``done`` when the next is asked for."""
        for item in self.items(name):
            fields = Fields(*item)
            yield fields
            fields.done()

    def strings(self, name: str, is_name: Callable[[str], object] = bool) -> dict[str, str]:
        """Return a map of strings, sorted."""
        inner = self.inner(name)
        if len(inner.given) > ITEMS_MAX:
            self.fail(name, f"it has more than {ITEMS_MAX} items")
        for key in inner.given:
            if not is_name(text(key, inner.path)):
                self.fail(name, f"{quoted(key)} is not a valid name")
        return {key: inner.text(key) for key in sorted(inner.given)}

    def ignore(self, names: Collection[str]) -> None:
        self._known.update(names)

    def refuse(self, reasons: Mapping[str, str]) -> None:
        """Refuse these members, unless they are empty or false."""
        for name, why in reasons.items():
            if self.raw(name) not in (None, "", [], {}, False, "false"):
                self.fail(name, f"not supported: {why}")

    def done(self) -> None:
        for name in sorted(self.given.keys() - self._known):
            shown = ascii(name[:60])[1:-1]
            near = get_close_matches(shown, sorted(self._known), 1)
            self.fail(shown, "unknown field" + (f"; did you mean {near[0]}?" if near else ""))
