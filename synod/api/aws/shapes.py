"""Validates a call's parameters against the service model, and builds responses in model order. PURE.

A parameter is checked in full before a handler sees it, so handlers
trust their parameters' types. An answer is made of the members of its shape and nothing else.
"""

import sys
import unicodedata
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from cluster.query.automaton import Budget, BudgetSpent
from cluster.query.regex import of_model
from synod.api.aws.errors import invalid, shortened

DEPTH_MAX = 40
"""How deep parameters may be nested. The model is not recursive; a request could be."""
TIME_MIN, TIME_MAX = -62_135_596_800, 253_402_300_799
"""Seconds since the epoch: from the year 1 to 9999, which is what dates can be written of."""

INTEGERS = {"integer": 31, "long": 63}
"""Bits of a number, its sign aside."""
_ANY_CASE = {"RetryAction"}
"""Enums that AWS documents as not case-sensitive. Terraform sends them in lower case."""


def check(shape: Any, value: object, where: str = "") -> None:
    """Raise ``ApiError`` that names the first place where ``value`` is wrong."""
    _check(shape, value, where, Budget(), 0)


def _check(shape: Any, value: object, where: str, budget: Budget, depth: int) -> None:
    if depth > DEPTH_MAX:
        raise invalid(f"{where}: nested too deeply.")
    if shape.metadata.get("document"):
        return
    expected, fits = _KINDS[shape.type_name]
    if not fits(value):
        raise invalid(f"{where or 'The request'}: expected {expected}, got {_said(value)}.")
    if isinstance(value, dict) and shape.type_name == "structure":
        _structure(shape, value, where, budget, depth)
    elif isinstance(value, dict):
        for key, item in value.items():
            _check(shape.key, key, f"a key of {where}", budget, depth + 1)
            _check(shape.value, item, f"{where}.{shortened(key)}", budget, depth + 1)
    elif isinstance(value, list):
        _bounds(shape, len(value), where, "item")
        for index, item in enumerate(value):
            _check(shape.member, item, f"{where}[{index}]", budget, depth + 1)
    elif isinstance(value, str):
        _text(shape, value, where, budget)
    elif isinstance(value, (int, float)) and not isinstance(value, bool):
        _number(shape, value, where)


def _structure(shape: Any, value: dict[str, object], where: str, budget: Budget, depth: int) -> None:
    members: Mapping[str, Any] = shape.members
    for name in shape.required_members:
        if value.get(name) is None:
            raise invalid(f"{_path(where, name)} is required.")
    for name, item in value.items():
        if name not in members:
            known = ", ".join(members) or "(none)"
            raise invalid(f"{_path(where, shortened(name))}: no such parameter; expected one of: {known}.")
        if item is not None:  # null says no more than leaving it out
            _check(members[name], item, _path(where, name), budget, depth + 1)


def _text(shape: Any, value: str, where: str, budget: Budget) -> None:
    try:
        value.encode()
    except UnicodeEncodeError:
        raise invalid(f"{where}: not valid Unicode.") from None
    _bounds(shape, len(value), where, "character")
    allowed = shape.metadata.get("enum")
    if allowed and (value.upper() if shape.name in _ANY_CASE else value) not in allowed:
        raise invalid(f"{where}: {shortened(value)!r} is not one of {', '.join(allowed)}.")
    pattern = shape.metadata.get("pattern")
    try:
        if pattern and not _matches(pattern, value, budget):
            is_secret = shape.metadata.get("sensitive") or shape.name == "HttpsEndpoint"  # by its path
            shown = "the value" if is_secret else repr(shortened(value))
            raise invalid(f"{where}: {shown} contains characters that are not allowed.")
    except BudgetSpent:
        raise invalid(f"{where}: the request has too much text to check against its patterns.") from None


def _number(shape: Any, value: float, where: str) -> None:
    bits = INTEGERS.get(shape.type_name)
    if bits and not -(2**bits) <= value < 2**bits:
        raise invalid(f"{where}: {shortened(str(value))} does not fit in {bits + 1} bits.")
    least, most = shape.metadata.get("min"), shape.metadata.get("max")
    if (least is not None and value < least) or (most is not None and value > most):
        one_sided = f"less than {least}" if most is None else f"greater than {most}"
        why = one_sided if None in (least, most) else f"not between {least} and {most}"
        raise invalid(f"{where}: {value} is {why}.")


def _bounds(shape: Any, count: int, where: str, what: str) -> None:
    least, most = shape.metadata.get("min", 0), shape.metadata.get("max")
    if count < least:
        raise invalid(f"{where}: expected at least {least} {what}s, got {count}.")
    if most is not None and count > most:
        raise invalid(f"{where}: at most {most} {what}s are allowed, not {count}.")


# -- answers ------------------------------------------------------------------------


def answer(shape: Any, value: object) -> Any:
    """Return ``value`` as a value of an output shape.

    What is None is left out, and so is what the shape has no member for, or of another type: a
    record may have fields of its own, and whoever writes to the journal may write anything.
    """
    made = _maker(shape)(value)
    assert made is not _UNFIT, f"{shape.name} is a {shape.type_name}, not {value!r}"
    return made


_UNFIT = sentinel("_UNFIT")
_Maker = Callable[[Any], Any]
"""Makes a value of one shape; ``_UNFIT`` of what is none."""


@cache
def _maker(shape: Any) -> _Maker:
    """Return what makes the values of a shape. Half the time of a large answer goes here, so what a shape
    says is looked up once and not for each value."""
    kind = shape.type_name
    if kind == "structure":
        return (lambda value: value) if shape.metadata.get("document") else _structures(shape)
    if kind == "list":
        return _lists(shape)
    if kind == "map":
        return _maps(shape)
    if kind == "string":
        return lambda value: str(value) if isinstance(value, str) else _UNFIT
    fits = _KINDS[kind][1]
    if kind == "timestamp":
        return lambda value: float(value) if fits(value) else _UNFIT
    return lambda value: value if fits(value) else _UNFIT


def _structures(shape: Any) -> _Maker:
    members: dict[str, _Maker] = {}

    def make(value: Any) -> Any:
        if not isinstance(value, Mapping):
            return _UNFIT
        if not members:  # only now, because a shape may contain itself
            members.update({name: _maker(member) for name, member in shape.members.items()})
        found = {}
        for name, item in value.items():
            if item is not None and name in members and (made := members[name](item)) is not _UNFIT:
                found[name] = made
        return found

    return make


def _lists(shape: Any) -> _Maker:
    def make(value: Any) -> Any:
        if not isinstance(value, (list, tuple)):
            return _UNFIT
        one = _maker(shape.member)
        return [made for item in value if (made := one(item)) is not _UNFIT]

    return make


def _maps(shape: Any) -> _Maker:
    def make(value: Any) -> Any:
        if not isinstance(value, Mapping):
            return _UNFIT
        one = _maker(shape.value)
        return {str(key): made for key, item in value.items() if (made := one(item)) is not _UNFIT}

    return make


# -- what fits ----------------------------------------------------------------------


def _is_number(value: object) -> bool:
    """Compared, not converted: an integer may be too large for a float."""
    return (
        isinstance(value, (int, float)) and not isinstance(value, bool) and abs(value) <= sys.float_info.max
    )


def _is_time(value: object) -> bool:
    return _is_number(value) and TIME_MIN <= value <= TIME_MAX  # type: ignore[operator]


def _is_integer(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


_KINDS: Mapping[str, tuple[str, Callable[[object], bool]]] = {
    "structure": ("an object", lambda value: isinstance(value, dict)),
    "map": ("an object", lambda value: isinstance(value, dict)),
    "list": ("a list", lambda value: isinstance(value, list)),
    "string": ("a string", lambda value: isinstance(value, str)),
    "boolean": ("true or false", lambda value: isinstance(value, bool)),
    "integer": ("an integer", _is_integer),
    "long": ("an integer", _is_integer),
    "double": ("a number", _is_number),
    "float": ("a number", _is_number),
    "timestamp": ("a time", _is_time),
    "blob": ("base64", lambda value: isinstance(value, bytes)),
}


def _matches(pattern: str, value: str, budget: Budget) -> bool:
    """Say whether a value fits a pattern of the model, which may name Unicode's categories (``\\p{L}``)."""
    if "\\p{" not in pattern:
        program = of_model(pattern)
        return program is None or program.matches(value, budget)
    # Only tags have such: letters, blanks, digits of any script, and some signs.
    return all(unicodedata.category(c)[0] in "LZN" or c in "_.:/=+-@" for c in value)


def _path(where: str, name: str) -> str:
    return f"{where}.{name}" if where else name


def _said(value: object) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (int, float, str)):
        return repr(shortened(str(value)))
    return "a list" if isinstance(value, list) else "an object"
