"""The ``journal.security.policy.Policy`` by which journal nodes enforce ``cluster.access.roles``. PURE."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any, Final

from cluster import keys
from cluster.access import applications
from cluster.access.admission import is_providers
from cluster.access.applications import shown
from cluster.access.roles import (
    ALL_KEYS,
    BINDINGS,
    CALLS,
    EVERYTHING,
    LEASES_OF_OTHERS,
    OPENERS,
    OPERATORS,
    READ_ONLY_CALLS,
    READS,
    WRITES,
    Keys,
)
from cluster.codec import Record, RecordInvalid
from cluster.messages.records import SQS
from cluster.records import Cluster, ContainerInstance, DefinitionStatus, ServiceTask, Task, TaskDefinition
from cluster.records.pools import MACHINE_ATTRIBUTE
from cluster.records.tasks import TAKEN_IN
from cluster.secrets import access
from journal.offer_parts import (
    EXPECT,
    KEY,
    KIND,
    LEASE_ID,
    MUTATIONS,
    PUT_LEASE,
    PUT_VALUE,
    RANGE,
    RANGES,
    condition_keys,
)
from journal.offers import ADJUST, DELETE, DELETE_RANGE, LEASE_GRANT, LEASE_REVOKE, PUT, SET_ADD, SET_REMOVE
from journal.security.identity import Identity, Role
from journal.security.policy import Caller, Read

RIGHTS_MAX: Final = 20_000
"""Identities whose rights are kept, so that they are not made anew for each offer."""
TAKEN_IN_REVISION_MAX: Final = 1_000_000
"""The highest revision that an agent may enter: after the very last one, a family could get no other."""

_HOW: Final = {PUT: "put", DELETE: "delete", ADJUST: "change", SET_ADD: "change", SET_REMOVE: "change"}


class Roles:
    """The rules. They keep nothing that changes."""

    def may_call(self, caller: Caller, method: str) -> str:
        name = method.rpartition(".")[2]
        allowed = CALLS.get(name, OPERATORS)
        if (grant := caller.grant) is not None:
            if why := applications.why_reserved(grant):
                return f"{caller} may not call {name}: {why}"
            if grant.is_read_only and name not in READ_ONLY_CALLS:
                return f"{caller} may not call {name}: it is read-only"
        if caller.identity is None or caller.identity.role in allowed:
            return ""
        return f"{caller} may not call {name}: {_any_of(allowed)} may"

    def may_read(self, caller: Caller, start: bytes, end: bytes) -> str:
        if caller.identity is None:
            return ""
        if caller.identity.grant:
            return applications.may_read(caller.identity, start, end)
        readable = _rights(caller.identity, None).readable
        if readable is None or readable.have(start, end):
            return ""
        allowed = [role for role in Role if READS[role] is ALL_KEYS]
        case = shown(start) if end == start + b"\0" else f"{shown(start)} up to {shown(end) or 'the end'}"
        return f"{caller} may not read {_kind(start)} ({case}): {_any_of(allowed)} may"

    def may_hold(self, caller: Caller, lease: int) -> str:
        who = caller.identity
        if who is None or who.owns_lease(lease) or who.role in LEASES_OF_OTHERS:
            return ""
        return f"{caller} may not use another identity's lease ({lease}): {_any_of(LEASES_OF_OTHERS)} may"

    def may_open(self, caller: Caller, name: bytes, reason: bytes, read: Read) -> str:
        who = caller.identity
        if who is None or who.role in OPENERS:
            return ""
        why = f"{_any_of(OPENERS)} may"
        if who.role is Role.AGENT:
            why = access.why_not(who.name, name, reason, read)
        if who.role is Role.BALANCER:
            why = access.why_not_certificate(name, reason, read)
        return why and f"{caller} may not open secrets ({shown(name)}): {why}"

    def is_routine(self, caller: Caller, name: bytes) -> bool:
        return caller.identity is not None and caller.identity.role is Role.API and name.startswith(SQS)

    def may_offer(self, caller: Caller, offers: Sequence[Any], read: Read) -> str:
        who = caller.identity
        if who is None or WRITES[who.role] is EVERYTHING:
            return ""
        if who.grant:
            return next(filter(None, (applications.may_offer(who, offer) for offer in offers)), "")
        rights = _rights(who, None)
        if (binding := read(rights.binding_key)) is not None:
            rights = _rights(who, tuple(sorted(binding.decode("utf-8", "replace").split())))
        if rights.readable is None and _are_simply_allowed(offers, rights.has):
            return ""
        for offer in offers:
            why = self._may_stand_on(caller, rights, offer) or self._may_do(caller, rights, offer, read)
            if why:
                return why
        return ""

    def _may_stand_on(self, caller: Caller, rights: _Rights, offer: Any) -> str:
        """Whether it may read what the offer's conditions are about: a receipt tells what is there."""
        readable = rights.readable
        if readable is None:
            return ""
        for key in condition_keys(offer):
            if not readable.has(key):
                return self.may_read(caller, key, key + b"\0")
        return next((why for start, end in offer[RANGES] if (why := self.may_read(caller, start, end))), "")

    def _may_do(self, caller: Caller, rights: _Rights, offer: Any, read: Read) -> str:
        expect = offer[EXPECT]
        for mutation in offer[MUTATIONS]:
            kind, why = mutation[KIND], ""
            if kind in (LEASE_GRANT, LEASE_REVOKE):
                why = self.may_hold(caller, mutation[LEASE_ID])
            elif kind == DELETE_RANGE:
                start, end = mutation[RANGE]
                if not rights.writable[DELETE].have(start, end):
                    case = f"{shown(start)} up to {shown(end) or 'the end'}"
                    what = f"{caller} may not delete a range of {_kind(start)} ({case})"
                    why = f"{what}: {_any_of(OPERATORS)} may"
            elif not (rights.writable[kind].has(mutation[KEY]) or rights.may(mutation, expect, read)):
                why = _refused(caller, rights, mutation, expect, read)
            elif kind == PUT and mutation[PUT_LEASE]:
                why = self.may_hold(caller, mutation[PUT_LEASE])
            if why:
                return why
        return ""


def _are_simply_allowed(offers: Sequence[Any], has: Mapping[int, Callable[[bytes], object]]) -> bool:
    """Whether all mutations are of single keys that may be written so, and none names a lease."""
    for offer in offers:
        for mutation in offer[MUTATIONS]:
            kind = mutation[KIND]
            if kind not in has or not has[kind](mutation[KEY]) or (kind == PUT and mutation[PUT_LEASE]):
                return False
    return True


class _Rights:
    """What one identity may do. Most offers ask for no more than ``writable``; ``may`` knows all rules."""

    def __init__(self, who: Identity, clusters: tuple[str, ...] | None) -> None:
        self.who = who
        self.clusters = clusters
        self.binding_key = BINDINGS + who.short.encode()
        reads, writes, name = READS[who.role], WRITES[who.role], who.name
        self.readable = None if reads is ALL_KEYS else Keys(reads, who.name)
        """None: everything."""
        self.writable = {
            kind: Keys([each.keys for each in writes if how in each.how and not each.only], name, clusters)
            for kind, how in _HOW.items()
        }
        """What it may write by each kind of mutation, whatever is there."""
        self.has = {kind: of.has for kind, of in self.writable.items()}
        self._rules = [(Keys([each.keys], name, clusters), each.how, each.only) for each in writes]

    def may(self, mutation: Any, expect: Iterable[tuple[bytes, int]], read: Read) -> bool:
        """``expect``: what the offer says of keys' revisions."""
        how, key = _HOW[mutation[KIND]], mutation[KEY]
        # With a lease it could delete the key later.
        if how == "put" and (key, 0) in expect and not mutation[PUT_LEASE]:
            how = "create"
        return any(
            (how in may or (how == "create" and "put" in may))
            and of.has(key)
            and (not only or _is_met(only, self.who.name, mutation, read))
            for of, may, only in self._rules
        )


_rights = lru_cache(maxsize=RIGHTS_MAX)(_Rights)


def _is_met(condition: str, name: str, mutation: Any, read: Read) -> bool:
    try:
        return CONDITIONS[condition](name, mutation, read)
    except RecordInvalid:
        return False


def _is_of_own_task(name: str, mutation: Any, read: Read) -> bool:
    """Whether a line of a service's index is of a task on the caller's instance, or gone."""
    line = read(mutation[KEY])
    return line is None or ServiceTask.unpack(line).instance == name


def _is_ended(_name: str, mutation: Any, _read: Read) -> bool:
    """Whether a task definition is one that nothing new is started of, and no secret opened for."""
    definition = TaskDefinition.unpack(mutation[PUT_VALUE])
    return (
        definition.status is DefinitionStatus.INACTIVE
        and definition.registered_by == TAKEN_IN
        and 0 < definition.revision <= TAKEN_IN_REVISION_MAX
        and keys.task_definition(definition.name) == mutation[KEY]
    )


def _is_bare(_name: str, mutation: Any, _read: Read) -> bool:
    """Whether a cluster has the name in its key, and no settings."""
    at = keys.parse(mutation[KEY])
    return at is not None and Cluster.unpack(mutation[PUT_VALUE]) == Cluster(cluster_name=at.cluster)


def _is_taken_in(_name: str, mutation: Any, _read: Read) -> bool:
    """Whether a task says of itself that an agent entered it: no secret is opened for such a one."""
    task = Task.unpack(mutation[PUT_VALUE])
    return task.started_by == TAKEN_IN and not task.service


def _is_status_of_machine(_name: str, mutation: Any, read: Read) -> bool:
    """Whether nothing but the status changes, of an instance that a pool's provider started."""
    stored, new = read(mutation[KEY]), ContainerInstance.unpack(mutation[PUT_VALUE])
    if stored is None or mutation[PUT_LEASE] or not new.attribute(MACHINE_ATTRIBUTE):
        return False
    return new == replace(
        ContainerInstance.unpack(stored), status=new.status, status_reason=new.status_reason
    )


def _is_of_task_role(_name: str, mutation: Any, read: Read) -> bool:
    """Whether a record is a role without access keys, before and after: only operators manage users."""
    values = (read(mutation[KEY]), mutation[PUT_VALUE] if mutation[KIND] == PUT else None)
    records = (Record.unpack(value).extra for value in values if value is not None)
    return all(fields.get("isRole") is True and not fields.get("keys") for fields in records)


CONDITIONS: Final[Mapping[str, Callable[[str, Any, Read], bool]]] = {
    "of its own tasks": _is_of_own_task,
    "as a bare name": _is_bare,
    "as INACTIVE": _is_ended,
    "as taken in": _is_taken_in,
    "of a pool machine's status": _is_status_of_machine,
    "of a task role": _is_of_task_role,
    "as a provider": is_providers,
}


# -- words ----------------------------------------------------------------------------


def _refused(
    caller: Caller, rights: _Rights, mutation: Any, expect: Iterable[tuple[bytes, int]], read: Read
) -> str:
    how, key = _HOW[mutation[KIND]], mutation[KEY]
    what = f"{caller} may not {how} {_kind(key)} ({shown(key)})"
    if rights.clusters is not None and _rights(rights.who, None).may(mutation, expect, read):
        return f"{what}: it is bound to the clusters {', '.join(rights.clusters) or 'of an empty list'}"
    return f"{what}: {_any_of(_who_writes(how, key))} may"


def _who_writes(how: str, key: bytes) -> Iterator[str]:
    """Yield the roles that may, and whose instance it is where that matters."""
    parsed = keys.parse(key)
    instance = (parsed.name or parsed.instance) if parsed else ""
    for role, writes in WRITES.items():
        usual = (rule for rule in writes if how in rule.how and CONDITIONS.get(rule.only) is not is_providers)
        for rule in usual:
            is_own = "{self}" in rule.keys
            if _keys_of(rule.keys, instance if is_own else "").has(key):
                yield f"{role}/{instance}" if is_own else str(role)
                break


@lru_cache(maxsize=1024)
def _keys_of(pattern: str, name: str) -> Keys:
    return Keys([pattern], name)


def _kind(key: bytes) -> str:
    parsed = keys.parse(key)
    if parsed is not None:
        return f"{parsed.kind} records"
    first, slash, _rest = key.partition(b"/")
    return f"{shown(first)}/ records" if slash and first.isalpha() else "records of other kinds"


def _any_of(roles: Iterable[str]) -> str:
    *others, last = sorted(map(str, roles))
    return f"{', '.join(others)} and {last}" if others else last
