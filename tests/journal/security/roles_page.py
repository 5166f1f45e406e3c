"""A parser for the tables in docs/reference/security.md, so that tests can compare the policy with them."""

from functools import cache
from pathlib import Path
from typing import NamedTuple

from journal.security.identity import Role

PAGE = Path(__file__).parents[3] / "docs/reference/security.md"


class Line(NamedTuple):
    """One table row: a role's permissions on a key pattern."""

    role: Role
    keys: str
    how: frozenset[str]
    only: str

    def means(self, key: str, name: str, clusters: list[str] | None = None) -> bool:
        """Return whether the row's pattern matches ``key``, for a caller with this name."""
        return _means(self.keys.split("/"), key.split("/"), name, clusters)


def _means(pattern: list[str], parts: list[str], name: str, clusters: list[str] | None) -> bool:
    if pattern == ["**"]:
        return bool(parts)
    if not pattern or not parts:
        return pattern == parts
    first, part = pattern[0], parts[0]
    match first:
        case "*":
            fits = part != ""
        case "{self}":
            fits = part == name
        case "{cluster}":
            fits = part != "" if clusters is None else part in clusters
        case _:
            fits = part == first
    return fits and _means(pattern[1:], parts[1:], name, clusters)


def _tables() -> list[list[list[str]]]:
    tables: list[list[list[str]]] = [[]]
    for line in PAGE.read_text().splitlines():
        if line.startswith("| "):
            tables[-1].append([cell.strip() for cell in line.strip("|").split("|")])
        elif tables[-1] and not line.startswith("|"):
            tables.append([])
    return tables


@cache
def lines() -> list[Line]:
    """Return the documented key permissions."""
    [(_head, *rows)] = [table for table in _tables() if table and table[0] == ["role", "keys", "may"]]
    permissions = []
    for role, keys, may in rows:
        words = may.split(", ")
        only = words.pop() if words[-1].split()[0] in ("of", "as") else ""
        permissions += [
            Line(Role(role), each.strip("`"), frozenset(words), only) for each in keys.split(", ")
        ]
    everything = frozenset(("put", "change", "delete"))
    permissions += [Line(role, "**", everything, "") for role in (Role.NODE, Role.OPERATOR)]
    readers = (Role.NODE, Role.OPERATOR, Role.API, Role.SCHEDULER, Role.BALANCER, Role.READER)
    return permissions + [Line(role, "**", frozenset(("read",)), "") for role in readers]


def _roles(cell: str) -> frozenset[Role]:
    """Return the roles of a list, or of "all" or "all but" a list."""
    named = frozenset(Role(name) for name in cell.replace(",", "").split() if name not in ("all", "but"))
    return frozenset(Role) - named if cell.startswith("all") else named


def calls() -> dict[str, frozenset[Role]]:
    """Return the roles that may make each call, by the call's name."""
    [(_head, *rows)] = [table for table in _tables() if table and table[0] == ["calls", "roles"]]
    return {call.partition(" ")[0]: _roles(roles) for named, roles in rows for call in named.split(", ")}
