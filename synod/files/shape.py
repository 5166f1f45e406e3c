"""Converts a file's values to the parameters of an API call, each to its expected type. PURE."""

import difflib
import re
from collections.abc import Collection, Mapping
from typing import Any

from journal.util.text import printable

_TRUE, _FALSE = ("true", "yes", "on"), ("false", "no", "off")
_INTEGER = re.compile(r"([+-]?[0-9]{1,30})(\.0{0,30})?")
_NUMBER = re.compile(r"[+-]?([0-9]{1,300}(\.[0-9]{0,300})?|\.[0-9]{1,300})([eE][+-]?[0-9]{1,3})?")


class Unfit(ValueError):
    """A value is not what is wanted there; the message begins with its place in the file."""


def fit(shape: Any, value: Any, where: str) -> Any:
    """Return ``value`` as botocore's ``shape`` wants it, without nulls. Raises ``Unfit``."""
    kind = shape.type_name
    if kind == "structure":
        return structure(shape.members, value, where)
    if kind == "map":
        given = as_map(value, where)
        return {
            key: fit(shape.value, item, join(where, key)) for key, item in given.items() if item is not None
        }
    if kind == "list":
        return [fit(shape.member, item, place) for place, item in items(value, where) if item is not None]
    if kind == "boolean":
        return flag(value, where)
    if kind in ("integer", "long"):
        return integer(value, where)
    if kind in ("double", "float"):
        if not isinstance(value, str) or not _NUMBER.fullmatch(value.strip()):
            raise Unfit(f"{where}: expected a number, got {said(value)}")
        return float(value)
    return text(value, where)


def structure(
    members: Mapping[str, Any], value: Any, where: str, *, ignored: Collection[str] = ()
) -> dict[str, Any]:
    """Return the fields that ``members`` has shapes for; ``ignored`` ones are left out, others refused."""
    fields = {}
    for name, item in as_map(value, where).items():
        if name in members:
            if item is not None:
                fields[name] = fit(members[name], item, join(where, name))
        elif name not in ignored:
            raise unknown(name, members, where)
    return fields


def unknown(name: str, known: Collection[str], where: str) -> Unfit:
    """Return the fault of a field that there is not, with the one that may have been meant."""
    lower = {each.lower(): each for each in known}
    close = difflib.get_close_matches(name.lower(), lower, n=1, cutoff=0.7)
    close = close or [each for each in lower if name.lower().startswith(f"{each}_")]
    meant = f"; did you mean {lower[close[0]]}?" if close else ""
    return Unfit(f"{join(where, name)}: unknown field{meant}")


def as_map(value: Any, where: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise Unfit(f"{where}: expected a mapping, got {said(value)}")
    return value


def items(value: Any, where: str) -> list[tuple[str, Any]]:
    """Return each item of a list, after its place."""
    if not isinstance(value, list):
        raise Unfit(f"{where}: expected a list, got {said(value)}")
    return [(f"{where}[{index}]", item) for index, item in enumerate(value)]


def text(value: Any, where: str) -> str:
    """Return a text, a number or a truth value as it was written."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if not isinstance(value, str):
        raise Unfit(f"{where}: expected a string, got {said(value)}")
    return value


def integer(value: Any, where: str) -> int:
    found = _INTEGER.fullmatch(value.strip()) if isinstance(value, str) else None
    if found is None:
        raise Unfit(f"{where}: expected a whole number, got {said(value)}")
    return int(found[1])


def flag(value: Any, where: str) -> bool:
    if isinstance(value, bool):
        return value
    word = value.strip().lower() if isinstance(value, str) else ""
    if word not in (*_TRUE, *_FALSE):
        raise Unfit(f"{where}: expected true or false, got {said(value)}")
    return word in _TRUE


def join(where: str, name: str) -> str:
    shown = printable(name if len(name) <= 60 else f"{name[:60]}…")
    return f"{where}.{shown}" if where else shown


def said(value: Any) -> str:
    """Return how a value is named in an error."""
    if value is None:
        return "nothing"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return repr(printable(value if len(value) <= 60 else f"{value[:60]}…"))
    return "a list" if isinstance(value, list) else "a mapping"
