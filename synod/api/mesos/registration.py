"""Parses a framework's ``FrameworkInfo``, and decides whether it may subscribe. PURE."""

import random
import re
from dataclasses import replace
from functools import lru_cache

from cluster.kinds import NAME, Kind
from cluster.records.frameworks import Framework
from cluster.records.tasks import TAKEN_IN
from cluster.state import ClusterState
from cluster.storage.mesos_paths import marathon_id
from journal.util.lazy import dataclass
from synod.api.auth.policy.charging import Payer
from synod.api.mesos.wire import ID_CHARACTERS_MAX, Invalid, Message, dumps, parse, value_of

FRAMEWORKS_MAX = 1_000
"""Of a cluster, connected or not."""
TENANT_FRAMEWORKS_MAX = 100
INFO_BYTES_MAX = 32 * 1024
FAILOVER_S_MAX = 10 * 365 * 86_400.0
REMOVED = "Framework has been removed"
"""Frameworks know this text, and subscribe again without an id."""

_ISSUED = re.compile(r"synod-[0-9a-f]{20}")
_CAPABILITIES = {2: "TASK_KILLING_STATE", 3: "GPU_RESOURCES", 5: "PARTITION_AWARE", 6: "MULTI_ROLE"}


class Refused(Exception):
    """A framework cannot subscribe. It is told so by an ERROR event."""


@dataclass(frozen=True, slots=True)
class Info:
    """A ``FrameworkInfo``."""

    message: Message
    id: str
    name: str
    user: str
    role: str
    has_role: bool
    failover_timeout_s: float
    capabilities: frozenset[str]


def info_of(message: Message) -> Info:
    """Raises ``Invalid``."""
    if not message:
        raise Invalid(f"{message.path} is required")
    if len(dumps(message.fields)) > INFO_BYTES_MAX:
        raise Invalid(f"{message.path} has more than {INFO_BYTES_MAX >> 10} KiB")
    kinds = (each.text("type") for each in message.parts("capabilities"))
    numbered = {str(number): name for number, name in _CAPABILITIES.items()}
    capabilities = frozenset(numbered.get(kind, kind) for kind in kinds)
    roles = message.texts("roles") or [message.text("role")]
    name, role = message.text("name"), roles[0] or "*"
    for field, text in (("name", name), ("role", role)):
        if len(text) > ID_CHARACTERS_MAX or not text.isprintable():
            raise message.invalid(field, f"expected at most {ID_CHARACTERS_MAX} printable characters")
    if (given := message.id("id")) and not NAME.fullmatch(given):
        raise message.invalid("id", "expected 1 to 255 letters, digits, hyphens and underscores")
    timeout_s = max(0.0, min(message.number("failover_timeout"), FAILOVER_S_MAX))
    has_role = bool(roles[0]) or "MULTI_ROLE" not in capabilities
    return Info(message, given, name, message.text("user"), role, has_role, timeout_s, capabilities)


def stored_info(framework: Framework) -> Info:
    return _stored(framework.info)


@lru_cache(maxsize=FRAMEWORKS_MAX)
def _stored(text: str) -> Info:
    try:
        return info_of(parse(text))
    except Invalid:
        return info_of(Message({"name": ""}))


def new_id(rng: random.Random) -> str:
    return f"synod-{rng.getrandbits(80):020x}"


def registered(
    state: ClusterState, cluster: str, framework: str, info: Info, payer: Payer, owner: str, now: float
) -> Framework:
    """Return the record of a framework that subscribes, or updates itself. Raises ``Refused``.

    An unknown id that Synod issued is that of a removed framework. Any other is taken, so that a framework
    can keep the id that Mesos gave it.
    """
    frameworks = state.records(Kind.FRAMEWORK, cluster)
    at = frameworks.get(framework)
    if at.record.removed_at is not None if at else _ISSUED.fullmatch(info.id):
        raise Refused(REMOVED)
    # Its tasks would be placed without a charge, or their sandboxes taken for those of apps.
    if framework in (TAKEN_IN, marathon_id(cluster)):
        raise Refused(f"The id {framework} is reserved")
    if at is None and len(frameworks) >= FRAMEWORKS_MAX:
        raise Refused(f"Cluster {cluster} has {FRAMEWORKS_MAX} frameworks, which is the limit")
    own = (each for each in frameworks.values() if each.record.team == payer.team)
    if at is None and payer.confined and sum(1 for _ in own) >= TENANT_FRAMEWORKS_MAX:
        raise Refused(f"Team {payer.team} has {TENANT_FRAMEWORKS_MAX} frameworks, which is the limit")
    if at and info.role != at.record.role and payer.team != at.record.team:
        raise Refused(f"The role cannot change from {at.record.role} to {info.role}, which is another team's")
    first = Framework(
        name="", info="", team=payer.team, confined=payer.confined, owner=owner, registered_at=now
    )
    record: Framework = at.record if at else first
    may_move = record.team != payer.team and not (record.confined or payer.confined)
    if may_move and framework not in state.framework_tasks(cluster):
        record = replace(record, team=payer.team)  # its role may have got a share, or lost it
    return replace(
        record,
        name=info.name,
        info=dumps({**info.message.fields, "id": value_of(framework)}),
        role=info.role,
        wants_gpus="GPU_RESOURCES" in info.capabilities,
        failover_timeout_s=info.failover_timeout_s,
    )


def is_suppressed(info: Info, call: Message) -> bool:
    """Say whether a SUBSCRIBE or UPDATE_FRAMEWORK asks for no offers."""
    return not info.has_role or info.role in call.texts("suppressed_roles")


def family_of(name: str, team: str) -> str:
    """Return the family of a framework's task definitions. A team owns only what is named after it."""
    slug = re.sub(r"[^A-Za-z0-9_]+", "-", name).strip("-")[:100] or "framework"
    return (f"{team}-mesos-{slug}" if team else f"mesos-{slug}")[:255]
