"""How Docker Compose writes values: durations, sizes and ports. PURE."""

from __future__ import annotations

import math
import re
from typing import Any

from api.files.shape import Unfit, as_map, join, said, text

PORTS_MAX = 100
"""Of one range. ECS has a mapping for each."""
AMOUNT_CHARACTERS_MAX = 100
"""Of a time or a size: with more digits, no float might hold it."""

_DURATION = re.compile(r"(?:(\d+)h)?(?:(\d+)m(?!s))?(?:(\d+(?:\.\d+)?)s)?(?:(\d+)ms)?(?:\d+[uµ]s)?")
_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([kmgt]?)i?b?", re.IGNORECASE)
_PORT = re.compile(
    r"(?:(?P<ip>\[[^\]]*\]|\d+(?:\.\d+){3}):)?(?:(?P<host>\d*(?:-\d+)?):)?(?P<to>\d+(?:-\d+)?)(?:/(?P<protocol>tcp|udp))?"
)
_SUFFIXES = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


def pairs(value: Any, where: str) -> dict[str, str | None]:
    """Return what is written as ``NAME: value`` or as a list of ``NAME=value``; None where only a name is."""
    if isinstance(value, list):
        split = [text(each, f"{where}[{n}]").partition("=") for n, each in enumerate(value)]
        return {name: after if equals else None for name, equals, after in split}
    return {
        name: None if each is None else text(each, join(where, name))
        for name, each in as_map(value, where).items()
    }


def settings(value: Any, where: str) -> dict[str, str]:
    """Return ``pairs`` in which a name alone has an empty value."""
    return {name: each or "" for name, each in pairs(value, where).items()}


def _amount(form: re.Pattern[str], given: str) -> re.Match[str] | None:
    return form.fullmatch(given) if len(given) <= AMOUNT_CHARACTERS_MAX else None


def seconds(value: Any, where: str) -> int:
    """Return the whole seconds of ``1m30s``, rounded up."""
    found = _amount(_DURATION, text(value, where).replace(" ", ""))
    if not found or not found[0]:
        raise Unfit(f"{where}: expected a time such as 90s or 1m30s, got {said(value)}")
    hours, minutes, whole, thousandths = (float(part or 0) for part in found.groups())
    return math.ceil(hours * 3600 + minutes * 60 + whole + thousandths / 1000)


def mib(value: Any, where: str) -> int:
    """Return the MiB of ``512M``, ``1gb`` or a number of bytes, rounded up."""
    found = _amount(_SIZE, text(value, where).strip())
    if not found:
        raise Unfit(f"{where}: expected a size such as 512M, got {said(value)}")
    return math.ceil(float(found[1]) * _SUFFIXES[found[2].lower()] / (1 << 20))


def cpu_units(value: Any, where: str) -> int:
    """Return the CPU units of a number of cores."""
    if not re.fullmatch(r"\d{1,6}(\.\d{0,9})?|\.\d{1,9}", text(value, where).strip()):
        raise Unfit(f"{where}: expected a number of cores such as 0.5, got {said(value)}")
    return round(float(value) * 1024)


def ports(value: Any, where: str, notes: list[str]) -> list[dict[str, Any]]:
    """Return the port mappings of one line, such as ``8080:80`` or ``127.0.0.1:53:53/udp``, or of its long
    form."""
    if isinstance(value, dict):
        ip, host = value.get("host_ip"), text(value.get("published") or "", join(where, "published"))
        to, protocol = text(value.get("target"), join(where, "target")), value.get("protocol") or "tcp"
        line = f"{host}:{to}/{text(protocol, join(where, 'protocol'))}"
    else:
        line, ip = text(value, where), None
    found = _PORT.fullmatch(line)
    if not found:
        raise Unfit(f"{where}: expected a port such as 80, 8080:80 or 53:53/udp, got {said(line)}")
    if ip or found["ip"]:
        notes.append(f"{where}: the port is open on all addresses of the machine, not on {ip or found['ip']}")
    inner = _range(found["to"], where)
    outer = _range(found["host"], where) if found["host"] else [0] * len(inner)
    if len(outer) != len(inner):
        raise Unfit(f"{where}: {said(line)} has a different number of ports on each side")
    return [
        {"containerPort": port, "hostPort": host_port, "protocol": found["protocol"] or "tcp"}
        for port, host_port in zip(inner, outer, strict=True)
    ]


def _range(given: str, where: str) -> list[int]:
    first, _, last = given.partition("-")
    if len(given) > 11 or not first or not 0 < int(first) <= int(last or first) < 65536:
        raise Unfit(f"{where}: {said(given)} is not a port or a port range within 1 to 65535")
    if int(last or first) - int(first) >= PORTS_MAX:
        raise Unfit(f"{where}: {given} has more than {PORTS_MAX} ports")
    return list(range(int(first), int(last or first) + 1))


_SHELL_PIECE = re.compile(
    r"""(?P<space>[ \t\r\n]+) | (?P<plain>[^ \t\r\n'"\\]+) | \\(?P<escaped>.) | '(?P<single>[^']*)'
        | "(?P<double>(?:[^"\\]|\\.)*+)" | (?P<open>.)""",
    re.VERBOSE | re.DOTALL,
)


def shell_words(command: str) -> list[str]:
    """Return what ``shlex.split`` does, which takes quadratic time for a long word. Raises ``ValueError``."""
    words: list[list[str]] = []
    is_within = False
    for piece in _SHELL_PIECE.finditer(command):
        kind = str(piece.lastgroup)
        if kind == "open":
            raise ValueError("No escaped character" if piece[0] == "\\" else "No closing quotation")
        if kind != "space":
            if not is_within:
                words.append([])
            words[-1].append(re.sub(r'\\(["\\])', r"\1", piece[kind]) if kind == "double" else piece[kind])
        is_within = kind != "space"
    return ["".join(word) for word in words]
