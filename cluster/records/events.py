"""Rules, their deliveries and webhooks, with the keys that hold them. PURE.

None of them is part of ``ClusterState``: schedulers and agents do not pay for them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from cluster.codec import Record, RecordInvalid, empty_map
from cluster.records.memberships import Membership
from journal import versions

RULES = b"events/rule/"
PUBLISHED = b"events/published"
ROUTED = b"events/routed"
FIRED = b"events/fired/"
OUTBOX = b"events/outbox/"
DEAD = b"events/dead/"
DISPATCHER = b"events/dispatcher"
WEBHOOKS = b"webhook/"

R = TypeVar("R", bound=Record)


def readable(kind: type[R], value: bytes | None) -> R | None:
    """Return a record. One that breaks its form counts as absent, as in ``ClusterState``."""
    try:
        return kind.unpack(value) if value else None
    except RecordInvalid:
        return None


def rule_key(name: str) -> bytes:
    return RULES + name.encode()


def fired_key(rule: str) -> bytes:
    return FIRED + rule.encode()


def webhook_key(name: str) -> bytes:
    return WEBHOOKS + name.encode()


@dataclass(frozen=True, slots=True, kw_only=True)
class TargetPayer(Record):
    """As in ``Task``."""

    team: str = ""
    confined: bool = False
    membership: Membership | None = None
    cluster: str = ""
    """Where the jobs of a Batch queue were allowed to run. The ARNs of other targets name it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule(Record):
    name: str
    pattern: str = ""
    schedule: str = ""
    enabled: bool = True
    description: str = ""
    role_arn: str = ""
    tags: Mapping[str, str] = empty_map()
    targets: Mapping[str, Mapping[str, Any]] = empty_map()
    """By id, as PutTargets was given them."""
    payers: Mapping[str, TargetPayer] = empty_map()
    """Of the targets whose tasks are charged to a team."""
    clusters: tuple[str, ...] | None = None
    """Whose events its author may read. "": of no cluster; ``CLUSTER/TEAM``: only a team's. None: all."""
    created_at: float = 0.0
    scheduled_at: float = 0.0
    """When its schedule was set, enabled, or given a first target: what was due before does not count."""

    def problem(self) -> str | None:
        if not all(re.fullmatch(r"[A-Za-z0-9._-]{1,64}", name) for name in (self.name, *self.targets)):
            return "its name or a target's id is invalid"  # they become part of its deliveries' keys
        is_whole = all(isinstance(target.get("Arn"), str) for target in self.targets.values())
        return None if is_whole else "a target has no Arn"


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry(Record):
    """An event that does not follow from the cluster's records."""

    id: str
    source: str
    detail_type: str
    time: float
    resources: tuple[str, ...] = ()
    detail: str = "{}"
    """A JSON object on one line."""

    def problem(self) -> str | None:
        try:
            is_object = isinstance(json.loads(self.detail, parse_int=str), dict)
        except (ValueError, RecursionError):
            is_object = False
        return None if is_object and self.detail.isprintable() else "detail is not a JSON object on one line"


@dataclass(frozen=True, slots=True, kw_only=True)
class Published(Record):
    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Routed(Record):
    """The cursor of the dispatcher."""

    revision: int
    """Every event up to here has its deliveries."""
    last: tuple[str, ...] = ()
    """Order, rule and target of the last delivery of the next revision: one offer may not hold them all."""


def routed(stored: versions.Record | None) -> Routed:
    """Return where the dispatcher goes on, from the cursor's record."""
    cursor = (readable(Routed, stored.value) if stored else None) or Routed(revision=0)
    if stored and stored.mod == cursor.revision + 1:  # its own commit has no event
        return Routed(revision=stored.mod)
    return cursor


@dataclass(frozen=True, slots=True, kw_only=True)
class Fired(Record):
    due_at: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Delivery(Record):
    """One event for one target."""

    rule: str
    target: str
    order: str
    """The event's position, padded so that keys sort by it."""
    event: str
    """Empty in a dead letter that only tells of a loss."""
    queued_at: float
    attempts: int = 0
    retry_at: float = 0.0
    error: str = ""
    """Of the last attempt."""

    def problem(self) -> str | None:
        return None if re.fullmatch(r"[0-9]{18}\.[0-9]{10}", self.order) else "order is not a position"

    @property
    def revision(self) -> int:
        return int(self.order.partition(".")[0])

    @property
    def lane(self) -> bytes:
        """The prefix of all deliveries to its target."""
        return OUTBOX + f"{self.rule}/{self.target}/".encode()

    @property
    def key(self) -> bytes:
        return self.lane + self.order.encode()

    @property
    def dead_key(self) -> bytes:
        return DEAD + f"{self.order}/{self.rule}/{self.target}".encode()


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint(Record):
    """The secret part of a webhook. A chat's URL is its password."""

    url: str
    signing_key: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook(Record):
    origin: str
    """Scheme, host and port, for people to see."""
    endpoint: bytes
    """An ``Endpoint``."""
    sealed: bool
    networks: tuple[str, ...] = ()
    """Private networks in which its host may be."""
    created_at: float = 0.0
