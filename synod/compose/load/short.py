"""The short syntax of ports, mounts, devices, hosts and commands. PURE."""

import ipaddress
import re
from typing import Any

from synod.compose.load.forms import Place, untagged
from synod.compose.load.values import string
from synod.files.shape import as_map, items, said

PORTS_MAX = 1000
"""Of one range of container ports: each becomes an item."""

_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_PROPAGATIONS = ("shared", "slave", "private", "rshared", "rslave", "rprivate")
_WITHOUT_EFFECT = ("cached", "delegated", "consistent")
_WORD_PART = re.compile(
    r"""(?P<space>[ \t\r\n]+)|(?P<operator>[;&|<>])|'(?P<single>[^']*)'|"(?P<double>(?:[^"\\]|\\.)*+)"|"""
    r"""(?P<bare>\\.|`[^`]*`|\$\([^()]*\)|[^ \t\r\n;&|<>'"`()\\])""",
    re.S,
)


def _range(written: str, place: Place, line: str) -> range:
    ends = _RANGE.fullmatch(written)
    if not ends or not int(ends[1]) <= int(ends[2] or ends[1]) <= 65535:
        raise place.invalid(
            f"expected ports up to 65535 such as 8080:80 or 127.0.0.1:53:53/udp, got {said(line)}"
        )
    return range(int(ends[1]), int(ends[2] or ends[1]) + 1)


def host_ip(value: Any, place: Place) -> str:
    address = string(value, place)
    try:
        if address:
            ipaddress.ip_address(address)
    except ValueError:
        raise place.invalid(f"expected an IP address, got {said(value)}") from None
    return address


def ports(value: Any, place: Place) -> list[Any]:
    """Return the ports of ``[[IP:]HOST:]CONTAINER[/PROTOCOL]``, in which both can be ranges."""
    if isinstance(value, dict):
        return [value]
    line = string(value, place)
    rest, _, last = line.rpartition(":")
    address, _, host = rest.rpartition(":")
    container, _, protocol = last.partition("/")
    if protocol.lower() not in ("", "tcp", "udp", "sctp"):
        raise place.invalid(f"expected the protocol tcp, udp or sctp, got {said(protocol)}")
    targets = _range(container, place, line)
    if len(targets) > PORTS_MAX:
        raise place.invalid(f"a range may have {PORTS_MAX} ports at most, got {said(line)}")
    if 0 in targets:
        raise place.invalid(f"expected a container port from 1 to 65535, got {said(line)}")
    published = (
        [str(port) for port in _range(host, place, line)[: PORTS_MAX + 1]] if host else [""] * len(targets)
    )
    if len(targets) == 1 < len(published):
        published = [host]
    if len(published) != len(targets):
        raise place.invalid(f"the ranges of {said(line)} differ in length")
    common = {
        "host_ip": host_ip(address.removeprefix("[").removesuffix("]"), place),
        "protocol": protocol.lower() or "tcp",
    }
    each = [{**common, "target": str(to), "published": on} for to, on in zip(targets, published, strict=True)]
    place.reading.count(each, place.where)
    return each


def mount(value: Any, place: Place) -> dict[str, Any]:
    """Return the long syntax of ``[SOURCE:]TARGET[:OPTIONS]``."""
    parts = string(value, place).split(":")
    if len(parts) > 3 or "" in parts:
        raise place.invalid(f"expected [SOURCE:]TARGET[:OPTIONS], got {said(value)}")
    if len(parts) == 1:
        return {"type": "volume", "target": parts[0], "volume": {}}
    kind = "bind" if parts[0][0] in "./~" else "volume"
    long: dict[str, Any] = {"type": kind, "source": parts[0], "target": parts[1], kind: {}}
    for option in parts[2].split(",") if parts[2:] else ():
        if option in ("ro", "rw"):
            long["read_only"] = option == "ro"
        elif option == "nocopy":
            long.setdefault("volume", {})["nocopy"] = True
        elif option in ("z", "Z", *_PROPAGATIONS):
            long.setdefault("bind", {})["propagation" if option in _PROPAGATIONS else "selinux"] = option
        elif option not in _WITHOUT_EFFECT:
            place.note(f"the option {said(option)} is unknown, and is ignored as in Compose")
    return long


def device(value: Any, place: Place) -> dict[str, Any]:
    source, *rest = string(value, place).split(":")
    if len(rest) > 2:
        raise place.invalid(f"expected SOURCE[:TARGET[:PERMISSIONS]], got {said(value)}")
    return {
        "source": source,
        "target": "".join(rest[:1]) or source,
        "permissions": "".join(rest[1:]) or "rwm",
    }


def hosts(value: Any, place: Place) -> list[str]:
    """Return ``extra_hosts`` as ``NAME=ADDRESS``."""
    pairs = []
    if isinstance(value, list):
        for index, line in enumerate(untagged(value)):
            written = string(line, place / index)
            name, separator, addresses = written.partition("=" if "=" in written else ":")
            if not separator:
                raise (place / index).invalid(f"expected NAME=ADDRESS, got {said(line)}")
            pairs += [(name, address) for address in addresses.split(",")]
    else:
        for name, given in as_map(untagged(value), place.where).items():
            pairs += [
                (name, string(each, place / name)) for each in (given if isinstance(given, list) else [given])
            ]
    for name, _ in pairs:
        if not name or ":" in name or "=" in name:
            raise place.invalid(f"expected a host name, got {said(name)}")
    return [f"{name}={address.removeprefix('[').removesuffix(']')}" for name, address in pairs]


def _strings(value: Any, place: Place) -> list[str]:
    return [string(item, place / index) for index, (_, item) in enumerate(items(value, place.where))]


def command(value: Any, place: Place) -> list[str] | None:
    """Return a command's words. A string is split as a shell would, but no shell runs it."""
    if not isinstance(value, str):
        return None if value is None else _strings(value, place)
    words: list[list[str]] = []
    position, is_in_word = 0, False
    while position < len(value):
        part = _WORD_PART.match(value, position)
        if part is None:
            raise place.invalid(f"{said(value)} has an unmatched quote, or a parenthesis outside quotes")
        if part["operator"]:
            if part[0] == ">" and is_in_word and words[-1][0][:1].isdigit():
                words.pop()  # the 2 of 2>file
            place.note(f"no shell runs it, so it ends before {part[0]}, as in Compose; use sh -c '...'")
            break
        if not part["space"]:
            if not is_in_word:
                words.append([])
            escaped = part["bare"] or part["double"] or ""
            words[-1].append(part["single"] or re.sub(r"\\(.)", _unescaped, escaped, flags=re.S))
        position, is_in_word = part.end(), not part["space"]
    return ["".join(word) for word in words]


def _unescaped(escape: re.Match[str]) -> str:
    return {"n": "\n", "t": "\t"}.get(escape[1], escape[1])


def health_test(value: Any, place: Place) -> list[str]:
    words = ["CMD-SHELL", str(value)] if isinstance(value, str) else _strings(value, place)
    if words and words[0] not in ("CMD", "CMD-SHELL", "NONE"):
        raise place.invalid(f"expected CMD, CMD-SHELL or NONE as the first item, got {said(words[0])}")
    return words
