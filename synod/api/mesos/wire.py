"""Mesos's messages in JSON. PURE.

Clients write what their protobuf libraries produce, so reading is lenient: ``null`` is absent, unknown fields
are ignored, a number or a truth value may be a string, and one object may stand for a list.
"""

import json
import math
from collections.abc import Mapping
from typing import Any

from journal.util.lazy import dataclass
from journal.util.text import decode_text

Json = dict[str, Any]

VERSION = "1.11.0"
"""The release of Mesos whose API this is."""
DEPTH_MAX = 32
ID_CHARACTERS_MAX = 255
NUMBER_MAX = 1e19


class Invalid(ValueError):
    """A message is malformed, or asks for what cannot be done. The text begins with the field's path."""


@dataclass(frozen=True, slots=True)
class Message:
    """An object, and where it is in its call. An absent one is empty. Every method raises ``Invalid``."""

    fields: Mapping[str, Any]
    path: str = ""

    def __bool__(self) -> bool:
        return bool(self.fields)

    def has(self, name: str) -> bool:
        return self.fields.get(name) not in (None, "", [], {})

    def invalid(self, name: str, why: str) -> Invalid:
        return Invalid(f"{self._at(name)}: {why}")

    def refuse(self, *names: str, why: str = "is not supported") -> None:
        """Refuse fields that would have no effect."""
        for name in filter(self.has, names):
            raise Invalid(f"{self._at(name)} {why}")

    def part(self, name: str) -> Message:
        value = self.fields.get(name, {})
        if not isinstance(value, dict):
            raise self._expected(name, "an object")
        return Message(value, self._at(name))

    def parts(self, name: str) -> list[Message]:
        items = self._list(name)
        if not all(isinstance(item, dict) for item in items):
            raise self._expected(name, "a list of objects")
        return [Message(item, f"{self._at(name)}[{index}]") for index, item in enumerate(items)]

    def text(self, name: str, default: str = "") -> str:
        return self._text(name, self.fields.get(name, default))

    def texts(self, name: str) -> list[str]:
        return [self._text(name, item) for item in self._list(name)]

    def choice(self, name: str, choices: Mapping[int, str], default: str = "") -> str:
        """Return the name of an enum's value, which may be given by its number."""
        given = self.fields.get(name, default)
        chosen = choices.get(given) if type(given) is int else self.text(name, default).upper()
        if chosen is None or chosen not in (default, *choices.values()):
            raise self._expected(name, f"one of {', '.join(choices.values())}")
        return chosen

    def flag(self, name: str, default: bool = False) -> bool:
        word = str(self.fields.get(name, default)).lower()
        if word not in ("true", "false", "1", "0"):
            raise self._expected(name, "true or false")
        return word in ("true", "1")

    def number(self, name: str, default: float = 0.0) -> float:
        value = self.fields.get(name, default)
        try:
            number = math.nan if isinstance(value, bool) else float(value)
        except TypeError, ValueError, OverflowError:
            number = math.nan
        if math.isnan(number):
            raise self._expected(name, "a number")
        return max(-NUMBER_MAX, min(number, NUMBER_MAX))

    def port(self, name: str) -> int:
        number = self.number(name)
        if number != int(number) or not 0 < number < 65536:
            raise self._expected(name, "a port from 1 to 65535")
        return int(number)

    def id(self, name: str, *, required: bool = False) -> str:
        """Return an id, which is ``{"value": ...}`` or a bare string; "" if it is absent."""
        found = self._id(name, self.fields.get(name, ""))
        if required and not found:
            raise self.invalid(name, "is required")
        return found

    def ids(self, name: str) -> list[str]:
        return [self._id(name, item) for item in self._list(name)]

    def _id(self, name: str, given: object) -> str:
        found = self._text(name, given.get("value", "") if isinstance(given, dict) else given)
        if len(found) > 2 * ID_CHARACTERS_MAX:  # that of a resource offer has two names
            raise self.invalid(name, "is too long")
        return found

    def _text(self, name: str, value: object) -> str:
        if type(value) in (int, float, bool):
            return json.dumps(value)
        if not isinstance(value, str):
            raise self._expected(name, "a string")
        if not value.isascii() and value.encode("utf-8", "replace").decode() != value:
            raise self.invalid(name, "is not valid Unicode")
        return value

    def _list(self, name: str) -> list[Any]:
        value = self.fields.get(name, [])
        return value if isinstance(value, list) else [value]

    def _expected(self, name: str, what: str) -> Invalid:
        return self.invalid(name, f"expected {what}, got {json.dumps(self.fields.get(name))[:60]}")

    def _at(self, name: str) -> str:
        return f"{self.path}.{name}" if self.path else name


def parse(body: bytes | str, depth: int = DEPTH_MAX) -> Message:
    """Read a call, or a message that was stored. Raises ``Invalid``."""
    try:
        value = json.loads(body if isinstance(body, str) else decode_text(body))
    except (ValueError, RecursionError) as error:
        raise Invalid(f"the body is not valid JSON: {str(error)[:200]}") from None
    if not isinstance(value, dict):
        raise Invalid("the body is not a JSON object")
    return Message(_without_nulls(value, depth))


def _without_nulls(value: Any, depth: int) -> Any:
    if depth == 0:
        raise Invalid(f"the body is nested more than {DEPTH_MAX} deep")
    if isinstance(value, dict):
        return {name: _without_nulls(item, depth - 1) for name, item in value.items() if item is not None}
    if isinstance(value, list):
        return [_without_nulls(item, depth - 1) for item in value if item is not None]
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value


def dumps(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def value_of(name: str) -> Json:
    return {"value": name}


def event(kind: str, **body: object) -> Json:
    return {"type": kind, kind.lower(): body} if body else {"type": kind}
