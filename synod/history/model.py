"""The checker's reference model of the key space: every version of every key, in plain lists.

It is an independent implementation of the fold, written from ``docs/`` and the design. It
imports nothing from ``journal``, so that agreement between the two is meaningful. It keeps
every version, so any past revision can be queried, and it is written to be obviously
correct rather than fast.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, NamedTuple

import msgpack

from synod.history.format import Change, HistoryInvalid, OfferRequest, Record
from synod.history.leases import Leases

INT_MIN, INT_MAX = -(2**63), 2**63 - 1
_MOD = attrgetter("mod")


class Version(NamedTuple):
    """A key's state from revision ``mod`` on. ``record`` is None if the key was deleted at ``mod``."""

    mod: int
    record: Record | None


class Failure(NamedTuple):
    """The cause of an offer's rejection in some state. ``reason`` is the journal's reason in lower case."""

    reason: str
    key: str
    revision: int
    """The revision that the journal's rejection must name. For a failed condition, it is the key's last
    modification. For a mutation that the key's value made fail, it is that value's revision (0 if the key is
    absent, or this same offer wrote it)."""
    text: str


@dataclass(slots=True)
class Effects:
    """An offer's effect on a state: the final value of every key that it touches."""

    changes: dict[str, Change] = field(default_factory=dict)
    computed: set[str] = field(default_factory=set)
    """Keys whose value is a map computed by the journal. They are compared decoded, not byte by byte."""
    deleted: set[str] = field(default_factory=set)
    """Keys deleted at some point in the offer: a later put in the same offer recreates them."""
    granted: set[int] = field(default_factory=set)
    revoked: set[int] = field(default_factory=set)
    assumed: dict[int, bool] = field(default_factory=dict)
    """For each lease in doubt (see ``leases``): whether it must have existed, if the offer was accepted."""


def decode(value: str | None) -> Any:
    """Decode a value as msgpack; return the raw string if it is not valid msgpack."""
    if value is None:
        return None
    try:
        return msgpack.unpackb(value.encode("latin-1"), strict_map_key=False)
    except ValueError, msgpack.UnpackException:
        return value


def encode(value: Any) -> str:
    packed: bytes = msgpack.packb(value)
    return packed.decode("latin-1")


class Model:
    """The checker's reference key-value store, which keeps every version of every key."""

    def __init__(self, revision: int = 0, items: Iterable[tuple[str, Record]] = ()) -> None:
        """Start at ``revision``, with ``items`` as the contents of the key space."""
        self.base = self.revision = revision
        self._versions = {key: [Version(record.mod, record)] for key, record in items}
        self._keys = sorted(self._versions)
        self._foreign: set[int] = set()
        self.leases = Leases()
        if revision:  # what came before was not recorded
            for _key, record in self.now.scan("", ""):
                self.leases.rebind(0, record.lease)
            self.leases.foreign_commit(revision)

    def at(self, revision: int) -> State:
        """Return the state after ``revision``."""
        return State(self, revision)

    @property
    def now(self) -> State:
        return State(self, self.revision)

    def apply(self, revision: int, changes: Mapping[str, Change], effects: Effects | None = None) -> None:
        """Apply ``changes`` as the next revision. Without ``effects`` it is foreign: its offer is unknown."""
        assert revision == self.revision + 1, (revision, self.revision)
        now = self.now
        deleted = effects.deleted if effects is not None else set()
        for key, change in changes.items():
            old = now.get(key)
            if change.value is None and old is None:
                continue  # created and deleted within one offer: no visible change
            create, nth = (old.create, old.version + 1) if old and key not in deleted else (revision, 1)
            new = None if change.value is None else Record(create, revision, nth, change.lease, change.value)
            if key not in self._versions:
                insort(self._keys, key)
            self._versions.setdefault(key, []).append(Version(revision, new))
            self.leases.rebind(old.lease if old else 0, new.lease if new else 0)
        if effects is None:
            self._foreign.add(revision)
            self.leases.foreign_commit(revision)
        else:
            changed = dict.fromkeys(effects.granted, True) | dict.fromkeys(effects.revoked, False)
            self.leases.commit(revision, effects.assumed, changed)
        self.revision = revision

    def recreated(self, key: str, record: Record, create: int) -> Record:
        """Return ``record`` as it would be if revision ``create`` had deleted and put ``key``. A tail does
        not show that, so any foreign commit that put the key may have. Otherwise it is unchanged."""
        since = self.modifications(key, create - 1, record.mod)
        is_possible = create > record.create and create in self._foreign and since[:1] == [create]
        return record._replace(create=create, version=len(since)) if is_possible else record

    def modifications(self, key: str, after: int, upto: int) -> list[int]:
        """Return the revisions in (after, upto] that changed ``key``."""
        versions = self._versions.get(key, [])
        first, end = bisect_right(versions, after, key=_MOD), bisect_right(versions, upto, key=_MOD)
        return [version.mod for version in versions[first:end]]


class State:
    """A view of the model's key space at one revision."""

    def __init__(self, model: Model, revision: int) -> None:
        self._model = model
        self.revision = revision

    def version(self, key: str) -> Version:
        """Return the latest version, including deletions. A key that never existed counts as deleted at 0."""
        versions = self._model._versions.get(key, [])
        index = bisect_right(versions, self.revision, key=_MOD)
        return versions[index - 1] if index else Version(0, None)

    def get(self, key: str) -> Record | None:
        return self.version(key).record

    def keys(self, start: str, end: str, *, reverse: bool = False) -> Iterator[str]:
        """Yield, in order, every key in [start, end) that has ever existed. An empty ``end`` is unbounded."""
        keys = self._model._keys
        indexes = range(bisect_left(keys, start), bisect_left(keys, end) if end else len(keys))
        return (keys[index] for index in (reversed(indexes) if reverse else indexes))

    def scan(self, start: str, end: str) -> list[tuple[str, Record]]:
        records = ((key, self.get(key)) for key in self.keys(start, end))
        return [(key, record) for key, record in records if record is not None]

    def lease_exists(self, lease: int) -> bool | None:
        """Return None if the history does not show it."""
        return self._model.leases.exists(lease, self.revision)


def failed_conditions(offer: OfferRequest, state: State) -> Iterator[Failure]:
    """Yield every condition of ``offer`` that does not hold in ``state``."""
    if (offer.reads or offer.ranges) and offer.at > state.revision:
        yield Failure("future", "", 0, f"at {offer.at} is beyond revision {state.revision}")
        return
    for key in offer.reads:
        mod = state.version(key).mod
        if mod > offer.at:
            yield Failure("read", key, mod, f"{key!r} was read at {offer.at} but modified at {mod}")
    for start, end in offer.ranges:
        for key in state.keys(start, end):
            mod = state.version(key).mod
            if mod > offer.at:
                text = f"{key!r} of range [{start!r}, {end!r}) read at {offer.at} was modified at {mod}"
                yield Failure("range", key, mod, text)
    for key, expected in offer.expect:
        record = state.get(key)
        present = record.mod if record else 0
        if present != expected:
            yield Failure("expect", key, present, f"{key!r} is at {present}, not at {expected}")


class _Overlay:
    """The key space as an offer's next mutation sees it: a ``State`` plus the offer's earlier mutations."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.effects = Effects()

    def value(self, key: str) -> str | None:
        if key in self.effects.changes:
            return self.effects.changes[key].value
        record = self.state.get(key)
        return record.value if record else None

    def lease(self, key: str) -> int:
        if key in self.effects.changes:
            return self.effects.changes[key].lease
        record = self.state.get(key)
        return record.lease if record else 0

    def put(self, key: str, value: str | None, lease: int = 0, *, computed: bool = False) -> None:
        self.effects.changes[key] = Change(key, value, lease)
        if value is None:
            self.effects.deleted.add(key)
        (self.effects.computed.add if computed else self.effects.computed.discard)(key)

    def revision(self, key: str) -> int:
        record = None if key in self.effects.changes else self.state.get(key)
        return record.mod if record else 0

    def live_keys(self, start: str, end: str) -> list[str]:
        keys = {key for key, _ in self.state.scan(start, end)}
        keys |= {key for key in self.effects.changes if start <= key and (not end or key < end)}
        return sorted(key for key in keys if self.value(key) is not None)

    def lease_exists(self, lease: int, *, if_in_doubt: bool = True) -> bool:
        if lease in self.effects.granted or lease in self.effects.revoked:
            return lease in self.effects.granted
        exists = self.state.lease_exists(lease)
        return self.effects.assumed.setdefault(lease, if_in_doubt) if exists is None else exists


def effects_of(offer: OfferRequest, state: State) -> Effects | Failure:
    """Apply the mutations of ``offer`` in order. Return their effects, or the first failure."""
    return _mutate_all(_Overlay(state), offer)


def possible_failures(offer: OfferRequest, state: State) -> Iterator[Failure]:
    """Yield every reason for which ``offer`` may be rejected in ``state``."""
    yield from failed_conditions(offer, state)
    overlay = _Overlay(state)
    if isinstance(failure := _mutate_all(overlay, offer), Failure):
        yield failure
    for lease in overlay.effects.assumed:
        yield Failure("lease", "", 0, f"lease {lease} is in doubt")


def _mutate_all(overlay: _Overlay, offer: OfferRequest) -> Effects | Failure:
    for mutation in offer.mutations:
        failure = _mutate(overlay, mutation)
        if failure is not None:
            return failure
    return overlay.effects


def _mutate(overlay: _Overlay, m: Mapping[str, Any]) -> Failure | None:
    if "put" in m:
        lease = m.get("lease", 0)
        if lease and not overlay.lease_exists(lease):
            return Failure("lease", m["put"], overlay.revision(m["put"]), f"lease {lease} does not exist")
        overlay.put(m["put"], m["value"], lease)
    elif "delete" in m:
        if overlay.value(m["delete"]) is not None:
            overlay.put(m["delete"], None)
    elif "delete_range" in m:
        for key in overlay.live_keys(*m["delete_range"]):
            overlay.put(key, None)
    elif "adjust" in m:
        return _adjust(overlay, m)
    elif "add" in m:
        return _members(overlay, m["add"], m, add=True)
    elif "remove" in m:
        return _members(overlay, m["remove"], m, add=False)
    elif "lease_grant" in m:
        lease = m["lease_grant"]
        # An offer cannot revoke a lease and then grant it again.
        if overlay.lease_exists(lease, if_in_doubt=False) or lease in overlay.effects.revoked:
            return Failure("lease", "", 0, f"lease {lease} exists already")
        overlay.effects.granted.add(lease)
    elif "lease_revoke" in m:
        return _revoke(overlay, m["lease_revoke"])
    else:
        raise HistoryInvalid(f"unknown mutation {sorted(m)}")
    return None


def _revoke(overlay: _Overlay, lease: int) -> Failure | None:
    if not overlay.lease_exists(lease):
        return Failure("lease", "", 0, f"lease {lease} does not exist")
    for key in overlay.live_keys("", ""):
        if overlay.lease(key) == lease:
            overlay.put(key, None)
    overlay.effects.revoked.add(lease)
    overlay.effects.granted.discard(lease)
    return None


def _map_at(overlay: _Overlay, key: str) -> dict[Any, Any] | Failure:
    value = overlay.value(key)
    if value is None:
        return Failure("absent", key, overlay.revision(key), f"{key!r} is absent")
    decoded = decode(value)
    if not isinstance(decoded, dict):
        return Failure("type", key, overlay.revision(key), f"{key!r} is not a map")
    return decoded


def _number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _adjust(overlay: _Overlay, m: Mapping[str, Any]) -> Failure | None:
    key = m["adjust"]
    fields = _map_at(overlay, key)
    if isinstance(fields, Failure):
        return fields
    mod = overlay.revision(key)
    for name, delta in m["deltas"].items():
        present = fields.get(name, 0)
        if not _number(present):
            return Failure("type", key, mod, f"field {name!r} of {key!r} is {present!r}, not a number")
        result = present + delta
        low = m.get("minimum", {}).get(name, INT_MIN)
        high = m.get("maximum", {}).get(name, INT_MAX)
        if not low <= result <= high or (isinstance(result, int) and not INT_MIN <= result <= INT_MAX):
            text = f"field {name!r} of {key!r} would go from {present} to {result}, outside {low}..{high}"
            return Failure("bounds", key, mod, text)
        fields[name] = result
    overlay.put(key, encode(fields), overlay.lease(key), computed=True)
    return None


def _members(overlay: _Overlay, key: str, m: Mapping[str, Any], *, add: bool) -> Failure | None:
    fields = _map_at(overlay, key)
    if isinstance(fields, Failure):
        return fields
    mod = overlay.revision(key)
    present = fields.get(m["field"], [])
    if not isinstance(present, list):
        return Failure("type", key, mod, f"field {m['field']!r} of {key!r} is not a set")
    for member in m["members"]:
        if add == (member in present):
            state = "already in" if add else "not in"
            return Failure("set", key, mod, f"{member!r} is {state} {m['field']!r} of {key!r}")
        if add:
            present.append(member)
        else:
            present.remove(member)
    fields[m["field"]] = sorted(present, key=lambda member: (isinstance(member, str), member))
    overlay.put(key, encode(fields), overlay.lease(key), computed=True)
    return None


def wrong_change(effects: Effects, actual: Mapping[str, Change]) -> str | None:
    """Describe the first difference between a commit's changes and ``effects``, if there is one."""
    for key in sorted(effects.changes.keys() | actual.keys()):
        expected, got = effects.changes.get(key), actual.get(key)
        if (
            expected is None
            or got is None
            or expected.lease != got.lease
            or not same_value(expected.value, got.value, computed=key in effects.computed)
        ):
            return f"changed {key!r} to {_value(got)} instead of {_value(expected)}"
    return None


def _value(change: Change | None) -> str:
    if change is None:
        return "nothing"
    if change.value is None:
        return "deleted"
    return repr(change.value) + (f" lease {change.lease}" if change.lease else "")


def same_value(expected: str | None, actual: str | None, *, computed: bool) -> bool:
    """Return whether the model's value equals the journal's. ``computed`` values, the maps that ``adjust``
    and the set mutations produce, are compared after decoding."""
    if not computed or expected is None or actual is None:
        return expected == actual
    same: bool = _canonical(decode(expected)) == _canonical(decode(actual))
    return same


def _canonical(value: Any) -> Any:
    """Return a decoded value with its lists sorted, because they represent unordered sets."""
    if isinstance(value, dict):
        return {name: _canonical(item) for name, item in value.items()}
    if isinstance(value, list):
        return sorted((_canonical(item) for item in value), key=repr)
    return value
