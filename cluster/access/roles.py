"""Permissions of each certificate role. Those on keys are derived from ``cluster.kinds``. PURE.

``docs/reference/security.md`` has the same tables for people; a test compares them. In keys ``*`` is one
name, ``**`` all that follows, ``{self}`` the caller's own name, and ``{cluster}`` a cluster that it may work
in: any, unless the record ``identity/clusters/ROLE/NAME`` names some, with blanks between them.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from cluster.kinds import PLACEHOLDER, Kind
from journal.offers import prefix_range
from journal.security import records
from journal.security.identity import Role

BINDINGS: Final = records.BINDINGS
PROVIDERS: Final = b"identity/providers/"
"""Before ``scheduler/NAME``: it may admit the machines of pools (``cluster.access.admission``)."""


class Write(NamedTuple):
    """Keys that a role may write, and how: any of put, create (where there is nothing yet), change (numbers
    and lists within a record) and delete. ``only``: one of ``cluster.access.policy.CONDITIONS``."""

    keys: str
    how: str
    only: str = ""


EVERYTHING: Final = (Write("**", "put change delete"),)


def _writes(role: Role, **meanings: str) -> Iterator[Write]:
    """Yield what is declared for a role. ``meanings``: the placeholders that restrict it."""
    for kind in Kind:
        keys = PLACEHOLDER.sub(lambda found: meanings.get(found[1], "*"), kind.declared.pattern)
        for rule in filter(None, getattr(kind.declared, role).split("; ")):
            yield Write(keys, *rule.split(", "))


_API_AREAS: Final = dict.fromkeys(kind.area.decode() for kind in Kind if kind.declared.api)

_COLLECTING: Final = (Write("cluster/{cluster}/job/**", "delete"), Write("attempt/{cluster}/**", "delete"))
"""An expired job's records are deleted by the range."""

_PROVIDING: Final = (
    Write("identity/clusters/agent/*", "create", "as a provider"),
    Write("identity/token/*", "create delete", "as a provider"),
    Write("identity/revoked/agent/*", "put", "as a provider"),
)

_TASK_ROLES: Final = (
    Write("identity/user/*", "put delete", "of a task role"),
    Write("identity/user/*/role", "put delete"),
)

WRITES: Final[Mapping[Role, tuple[Write, ...]]] = {
    Role.NODE: EVERYTHING,
    Role.OPERATOR: EVERYTHING,
    Role.API: (*(Write(f"{area}**", "put change delete") for area in _API_AREAS), *_TASK_ROLES),
    Role.SCHEDULER: (*_writes(Role.SCHEDULER, cluster="{cluster}"), *_COLLECTING, *_PROVIDING),
    Role.AGENT: tuple(_writes(Role.AGENT, cluster="{cluster}", instance="{self}")),
    Role.BALANCER: tuple(_writes(Role.BALANCER, process="{self}")),
    Role.READER: (),
    Role.APP: (),  # it has its grant instead: ``cluster.access.applications``
}

ALL_KEYS: Final = ("**",)

WIREGUARD_KEY: Final = "synod/choices/wireguard"
"""Has the ``--wireguard`` that a machine follows when it joins."""
_AGENT_READS: Final = dict.fromkeys(filter(None, (kind.declared.agent_reads for kind in Kind)))
READS: Final[Mapping[Role, tuple[str, ...]]] = {
    **dict.fromkeys(Role, ALL_KEYS),
    Role.AGENT: (*_AGENT_READS, "synod/choices/*"),
    Role.APP: (),
}

LEASES_OF_OTHERS: Final = frozenset({Role.NODE, Role.OPERATOR, Role.API})
"""Who may hold and end anybody's leases: the API ends those of instances that are deregistered."""

OPENERS: Final = frozenset({Role.NODE, Role.OPERATOR, Role.API})
"""Who may see what is sealed."""

_EVERYBODY: Final = frozenset(Role)
_CLUSTER_ROLES: Final = _EVERYBODY - {Role.APP}
_WRITERS: Final = _EVERYBODY - {Role.READER}
OPERATORS: Final = frozenset({Role.NODE, Role.OPERATOR})
CALLS: Final[Mapping[str, frozenset[Role]]] = {
    **dict.fromkeys(("Journal/Get", "Journal/Scan", "Journal/ScanInParts", "Journal/Tail"), _EVERYBODY),
    **dict.fromkeys(("Journal/Outcome", "Journal/LeaseInfo", "Journal/Status"), _EVERYBODY),
    **dict.fromkeys(("Admin/Status", "Admin/Chain"), _CLUSTER_ROLES),
    **dict.fromkeys(("Admin/Activity", "Admin/Usage", "Admin/Leases"), _CLUSTER_ROLES - {Role.AGENT}),
    "Identity/Rotate": OPERATORS,
    "Vault/Keys": OPERATORS,
    "Vault/Seal": OPENERS | {Role.SCHEDULER},  # for the messages of schedules
    "Vault/Open": OPENERS | {Role.BALANCER, Role.AGENT},
    **dict.fromkeys(("Journal/Submit", "Journal/SubmitOnce", "Journal/LeaseGrant"), _WRITERS),
    **dict.fromkeys(("Journal/LeaseKeepAlive", "Journal/LeaseRenew", "Journal/LeaseRevoke"), _WRITERS),
    "Admin/ReadSnapshot": OPERATORS | {Role.READER},
    **dict.fromkeys(("Admin/TransferLeadership", "Admin/Compact", "Admin/ChangeMembers"), OPERATORS),
    "Peer/Exchange": frozenset({Role.NODE}),
    **dict.fromkeys(("Identity/Trusted", "Identity/Join", "Identity/Renew"), _EVERYBODY),
    **dict.fromkeys(("Health/Check", "Health/Watch"), _EVERYBODY),
    "ServerReflection/ServerReflectionInfo": _EVERYBODY,
}
"""Who may call what. A method that is not here is for operators and nodes."""

READ_ONLY_CALLS: Final = frozenset(name for name, roles in CALLS.items() if Role.READER in roles) - {
    "Journal/Outcome"
}
"""The calls to which a read-only application is narrowed. It makes no offers, so none has an outcome."""

_WITHIN: Final = "cluster/{cluster}/"
_NAME: Final = r"(?P<name>[^\x00]*+)\x00"


class Keys:
    """The keys that patterns mean for one caller. ``clusters``: those that it is bound to, None: to none."""

    def __init__(self, patterns: Iterable[str], name: str, clusters: tuple[str, ...] | None = None) -> None:
        self._name = name.encode() + b"\0"
        either, self._heads = _compiled(tuple(patterns), clusters)
        self.has: Callable[[bytes], object] = either.fullmatch
        """Whether a key is among them."""
        if either.groups:
            self.has = lambda key: either.fullmatch(self._name + key)

    def have(self, start: bytes, end: bytes) -> bool:
        """Whether all keys from ``start`` up to ``end`` (empty: to the last one) are among them."""
        if end == start + b"\0":
            return self.has(start) is not None
        for head in self._heads:
            if matched := head.match(self._name + start):
                last = prefix_range(matched[0][len(self._name) :])[1]
                if not last or b"" < end <= last:
                    return True
        return False


@lru_cache(maxsize=4_096)
def _compiled(
    patterns: tuple[str, ...], clusters: tuple[str, ...] | None
) -> tuple[re.Pattern[bytes], list[re.Pattern[bytes]]]:
    """Return what matches the keys, and what matches the beginnings of those that end in ``**``.

    The caller's name is no part of them: it goes before the key, and ``{self}`` refers back to it. Compiling
    them for each of thousands of agents would hold up a new leader for minutes.
    """
    # Possessive: a name always ends at a slash, and backtracking into it would cost every offer.
    of_clusters = "[^/]++" if clusters is None else f"(?:{'|'.join(map(re.escape, clusters)) or '(?!)'})"
    meanings = {"{self}": "(?P=name)", "{cluster}": of_clusters, "*": "[^/]++", "**": ".*"}

    def meaning(pattern: str) -> str:
        parts = re.split(r"(\{self\}|\{cluster\}|\*\*|\*)", pattern)
        return "".join(meanings.get(part, re.escape(part)) for part in parts)

    # Most patterns begin alike: that part is matched once.
    within = [each.removeprefix(_WITHIN) for each in patterns if each.startswith(_WITHIN)]
    choices = [f"{meaning(_WITHIN)}(?:{'|'.join(map(meaning, within))})"] if within else []
    choices += [meaning(each) for each in patterns if not each.startswith(_WITHIN)]
    either = "|".join(choices) or "(?!)"
    if any("{self}" in pattern for pattern in patterns):
        either = f"{_NAME}(?:{either})"
    heads = [_NAME + meaning(pattern[:-2]) for pattern in patterns if pattern.endswith("**")]
    return re.compile(either.encode(), re.DOTALL), [re.compile(head.encode()) for head in heads]
