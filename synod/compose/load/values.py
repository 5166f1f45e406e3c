"""Compose's strings, numbers, times, sizes and paths, each as ``docker compose config`` prints it. PURE."""

import posixpath
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from cluster.syntax.docker_units import NANOSECONDS, parse_bytes, parse_nanoseconds
from synod.compose.load.forms import Place
from synod.files import shape
from synod.files.read import Plain
from synod.files.shape import said

AMOUNT_CHARACTERS_MAX = 40
"""Of a number."""

_DECIMAL = r"(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)"
_FLOAT = re.compile(rf"[-+]?{_DECIMAL}(?:[eE][-+]?[0-9]{{1,2}})?")
_INTEGER = re.compile(r"[-+]?(?:0[xX][0-9a-fA-F]+|0[oO][0-7]+|0[bB][01]+|(?P<octal>0[0-7]+)|[1-9][0-9]*|0)")
_REMOTE = re.compile(r"[a-z][a-z0-9+.-]*://|git@|github\.com/|service:")


def string(value: Any, place: Place) -> str:
    return str(shape.text(value, place.where))


def one_of(*choices: str) -> Callable[[Any, Place], str]:
    def parse(value: Any, place: Place) -> str:
        if value not in choices:
            raise place.invalid(f"expected one of {', '.join(choices)}, got {said(value)}")
        return str(value)

    return parse


def flag(value: Any, place: Place) -> bool:
    word = value.lower() if isinstance(value, str) else None
    return word == "y" if word in ("y", "n") else shape.flag(value, place.where)


def _yaml_number(value: Any) -> int | float | None:
    """Return the number that Compose's YAML parser makes of a value without quotes, if it makes one."""
    if not isinstance(value, Plain) or len(value) > AMOUNT_CHARACTERS_MAX or value.startswith("_"):
        return None
    digits = value.replace("_", "")
    if whole := _INTEGER.fullmatch(digits):
        number = int(digits, 8 if whole["octal"] else 0)
        if -(1 << 63) <= number < 1 << 64:
            return number
    return float(digits) if _FLOAT.fullmatch(digits) else None


def _as_go_prints(number: float) -> str:
    if isinstance(number, int):
        return str(number)
    exact = Decimal(repr(number)).normalize()
    if -4 <= exact.adjusted() < 6:
        return f"{exact:f}"
    return f"{exact.scaleb(-exact.adjusted()):f}e{exact.adjusted():+03d}"


def setting(value: Any, place: Place) -> str:
    """Return the value of a variable or a label. Without quotes, 1.10 is 1.1 and 010 is 8."""
    if isinstance(value, Plain) and value in ("True", "TRUE", "False", "FALSE"):
        return value.lower()
    if (number := _yaml_number(value)) is None:
        return string(value, place)
    if (printed := _as_go_prints(number)) != value:
        place.note("YAML reads the value as a number, which Compose writes differently; quote it to keep it")
    return printed


def integer(value: Any, place: Place) -> int:
    number = _yaml_number(value)
    return number if isinstance(number, int) else shape.integer(value, place.where)


def count(value: Any, place: Place) -> int:
    if (number := integer(value, place)) < 0:
        raise place.invalid(f"expected 0 or more, got {number}")
    return number


def device_count(value: Any, place: Place) -> int:
    return -1 if isinstance(value, str) and value.lower() == "all" else integer(value, place)


def number(value: Any, place: Place) -> float:
    written = string(value, place).strip()
    if len(written) > AMOUNT_CHARACTERS_MAX or not _FLOAT.fullmatch(written) or float(written) < 0:
        raise place.invalid(f"expected a number such as 0.5, got {said(value)}")
    return int(float(written)) if float(written).is_integer() else float(written)


def file_mode(value: Any, place: Place) -> str:
    """Return permissions in octal. Without quotes and a leading 0, they are written in decimal."""
    mode = _yaml_number(value)
    if mode is None and re.fullmatch(r"[0-7]{1,6}", string(value, place)):
        mode = int(value, 8)
    if not isinstance(mode, int) or mode < 0:
        raise place.invalid(f"expected permissions such as 0440, got {said(value)}")
    return f"0{mode:o}"


def size(value: Any, place: Place) -> str:
    """Return the bytes of ``512M`` or ``1gb``; empty for none."""
    written = string(value, place).strip()
    if written == "-1":
        return written
    if (size_bytes := parse_bytes(written)) is None:
        raise place.invalid(f"expected a size such as 512M, got {said(value)}")
    return str(size_bytes or "")


def duration(value: Any, place: Place) -> str:
    """Return a time as Go prints it: ``1m30s`` for ``90s``."""
    if (total := parse_nanoseconds(string(value, place).replace(" ", ""))) is None:
        raise place.invalid(f"expected a time such as 90s or 1m30s, got {said(value)}")
    if total >= 1 << 63:
        raise place.invalid(f"expected less than 292 years, got {said(value)}")

    def in_unit(nanoseconds: int, unit: str) -> str:
        return f"{(Decimal(nanoseconds) / NANOSECONDS[unit]).normalize():f}{unit}"

    if 0 < total < NANOSECONDS["s"]:
        return in_unit(total, next(unit for unit in ("ms", "µs", "ns") if total >= NANOSECONDS[unit]))
    all_minutes, rest = divmod(total, NANOSECONDS["m"])
    hours, minutes = divmod(all_minutes, 60)
    return (f"{hours}h" if hours else "") + (f"{minutes}m" if all_minutes else "") + in_unit(rest, "s")


def path(value: Any, place: Place) -> str:
    """Return an absolute path."""
    written = string(value, place)
    if written.startswith("~"):
        home = place.reading.source.variables.get("HOME")
        if not home:
            raise place.invalid(f"{said(value)} needs the variable HOME; write an absolute path")
        return posixpath.normpath(f"{home.rstrip('/')}/{written[1:].lstrip('/')}")
    if written.startswith("/") or not written:
        return written
    if not place.folder:
        raise place.invalid(
            f"a pasted file has no directory for the relative path {said(value)}; use `synod apply`"
        )
    return posixpath.normpath(posixpath.join(place.folder, written))


def is_remote(location: str) -> bool:
    return _REMOTE.match(location) is not None


def context(value: Any, place: Place) -> str:
    """Return what an image is built from: a directory, or an address."""
    written = string(value, place)
    return written if is_remote(written) else path(written or ".", place)


def local_file(value: Any, place: Place) -> str:
    if is_remote(string(value, place)):
        raise place.invalid(f"remote files are not supported; download {said(value)} and give its path")
    return path(value, place)
