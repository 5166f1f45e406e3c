"""Buses, rules, their deliveries and webhooks, with the keys that hold them. PURE.

None of them is part of ``ClusterState``: schedulers and agents do not pay for them.
"""

import json
import re
from collections.abc import Mapping
from typing import Any

from cluster.codec import Record, RecordInvalid, empty_map
from cluster.records.memberships import Membership
from journal import versions
from journal.util.lazy import dataclass

RULES = b"events/rule/"
BUS_RULES = b"events/rule-on/"
"""Those of custom buses."""
ALL_RULES = b"events/rule"
BUSES = b"events/bus/"
PUBLISHED = b"events/published"
PUBLISHED_TO = PUBLISHED + b"-to"
"""The events of custom buses and of schedules."""
ROUTED = b"events/routed"
FIRED = b"events/fired/"
OUTBOX = b"events/outbox/"
DEAD = b"events/dead/"
DISPATCHER = b"events/dispatcher"
WEBHOOKS = b"webhook/"
CONNECTIONS = b"events/connection/"
DESTINATIONS = b"events/destination/"
SEALED = b"events/sealed/"

DEFAULT_BUS = "default"
REQUESTS_PER_S_MAX = 300


def readable[R: Record](kind: type[R], value: bytes | None) -> R | None:
    """Return a record. One that breaks its form counts as absent, as in ``ClusterState``."""
    try:
        return kind.unpack(value) if value else None
    except RecordInvalid:
        return None


def rule_key(name: str) -> bytes:
    return (BUS_RULES if "/" in name else RULES) + name.encode()


def rules_prefix(bus: str) -> bytes:
    return rule_key(rule_on(bus, ""))


def rule_on(bus: str, name: str) -> str:
    """Return a rule's full name, as its ARN has it: on a custom bus, ``BUS/NAME``."""
    return name if bus == DEFAULT_BUS else f"{bus}/{name}"


def bus_of(rule: str) -> str:
    return rule.rpartition("/")[0] or DEFAULT_BUS


def bus_key(name: str) -> bytes:
    return BUSES + name.encode()


def sealed_key(key: bytes) -> bytes:
    """Return where the secret of the connection or the API destination at ``key`` is."""
    return SEALED + key.partition(b"/")[2]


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
    other_clusters: tuple[str, ...] = ()
    """Those of the queue's other compute environments, where no team would be charged either."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bus(Record):
    description: str = ""
    tags: Mapping[str, str] = empty_map()
    created_at: float = 0.0
    changed_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule(Record):
    name: str
    """In full: see ``rule_on``."""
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
    region: str = ""
    """In which it sees events; empty: the API's own."""
    created_at: float = 0.0
    scheduled_at: float = 0.0
    """When its schedule was set, enabled, or given a first target: what was due before does not count."""

    def problem(self) -> str | None:
        names = (*self.name.split("/", 1), *self.targets)
        if not all(re.fullmatch(r"[A-Za-z0-9._-]{1,64}", name) for name in names):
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
    bus: str = DEFAULT_BUS

    def problem(self) -> str | None:
        try:
            is_object = isinstance(json.loads(self.detail, parse_int=str), dict)
        except ValueError, RecursionError:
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
    def _rule_and_target(self) -> str:
        """Return a delivery's rule and target as two parts of a key, even for a rule of a custom bus."""
        return f"{self.rule.replace('/', ':')}/{self.target}"

    @property
    def lane(self) -> bytes:
        """The prefix of all deliveries to its target."""
        return OUTBOX + f"{self._rule_and_target}/".encode()

    @property
    def key(self) -> bytes:
        return self.lane + self.order.encode()

    @property
    def dead_key(self) -> bytes:
        return DEAD + f"{self.order}/{self._rule_and_target}".encode()


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint(Record):
    """The secret part of a webhook. A chat's URL is its password."""

    url: str
    signing_key: bytes
    """Empty for an API destination, whose requests are not signed."""
    method: str = "POST"


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook(Record):
    origin: str
    """Scheme, host and port, for people to see."""
    endpoint: bytes
    """An ``Endpoint``."""
    sealed: bool
    networks: tuple[str, ...] = ()
    """Private networks in which its host may be."""
    is_pinged: bool | None = None
    created_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Connection(Record):
    """Its password or API key is at its ``sealed_key``."""

    id: str
    authorization_type: str = "BASIC"
    login: str = ""
    """The user, or the header that carries the API key."""
    description: str = ""
    created_at: float = 0.0
    changed_at: float = 0.0

    def problem(self) -> str | None:
        is_known = self.authorization_type in ("BASIC", "API_KEY")
        return None if is_known else "authorizationType: expected BASIC or API_KEY"


@dataclass(frozen=True, slots=True, kw_only=True)
class Destination(Record):
    """A webhook created through the API, and so has no networks. Its URL is at its ``sealed_key``."""

    id: str
    origin: str = ""
    connection: str = ""
    """``NAME/ID``"""
    method: str = "POST"
    requests_per_s: int = REQUESTS_PER_S_MAX
    description: str = ""
    created_at: float = 0.0
    changed_at: float = 0.0

    def problem(self) -> str | None:
        return None if self.requests_per_s > 0 else "requestsPerS must be positive"
