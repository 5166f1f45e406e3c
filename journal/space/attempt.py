"""The mutations of one offer, tried on the side, and then made real as a whole or dropped. PURE.

Part of the fold: ``fold`` makes an ``Attempt`` for every offer but the plainest (one put without a
lease), of which nothing remains if one of its mutations cannot be made. Each mutation sees what
the ones before it did.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from journal.limits import FOLD_BINDINGS_MAX, FOLD_LEASE_KEYS_MAX, FOLD_LEASES_MAX
from journal.offers import ADJUST, DELETE, DELETE_RANGE, LEASE_GRANT, PUT, SET_ADD, Reason, Rejected
from journal.space.ground import Ground
from journal.space.mutations import Fields, Refused, adjust, set_add, set_remove
from journal.space.reached import Reached
from journal.space.record import ABSENT, BOUND_TO, MODIFIED, VERSION, Stored, succeed, value_of
from journal.space.versions import Superseded
from journal.space.work import OPERATION, SEARCHING, VALUE_BYTES, Steps
from journal.storage import Write

TOGETHER: Final = 256
"""Keys that one step deletes."""


class Attempt:
    """The mutations of one offer, tried on the side: committed as a whole, or dropped."""

    __slots__ = (
        "_bound",
        "_computed_on",
        "_leased",
        "_leases",
        "_reached",
        "_space",
        "_staged",
        "computed",
        "revision",
    )

    def __init__(self, space: Ground, revision: int) -> None:
        self.revision = revision
        self.computed: list[list[Any]] = []
        """[mutation index, result], as in ``commits``."""
        self._space = space
        self._staged: dict[bytes, Stored] = {}
        self._leases: dict[int, int] = {}  # lease -> ttl in ms; 0: revoked
        self._bound: dict[int, int] = {}  # lease -> how many keys this offer binds to it
        self._leased: dict[int, list[bytes]] = {}  # which ones
        self._reached: Reached | None = None
        self._computed_on: dict[bytes, tuple[Stored, Fields]] = {}
        """(what a mutation made of a key, the same decoded)."""

    def apply(self, mutations: Sequence[Sequence[Any]]) -> Steps[Rejected | None]:
        """Try all mutations in order; return the receipt of the first that cannot be made."""
        for index, mutation in enumerate(mutations):
            try:
                if mutation[0] in SEARCHING:
                    yield OPERATION
                    yield from self._search(index, mutation)
                else:
                    self._apply(index, mutation)
            except Refused as refused:
                key = mutation[1] if mutation[0] < LEASE_GRANT else b""
                if refused.reason is Reason.LEASE:
                    assert type(refused.actual) is int
                    found = self._space.lease_table.leases.get(refused.actual)
                    revision = found.granted_revision if found else 0
                else:
                    record = self._current(key) if key else ABSENT
                    revision = record[MODIFIED] if record[VERSION] and record[MODIFIED] < self.revision else 0
                return Rejected(
                    refused.reason,
                    f"mutations[{index}]",
                    key,
                    revision,
                    actual=refused.actual,
                    field=refused.field,
                )
        return None

    def _apply(self, index: int, mutation: Sequence[Any]) -> None:
        kind = mutation[0]
        if kind == PUT:
            self._put(mutation[1], mutation[2], mutation[3])
        elif kind == DELETE:
            if self._current(mutation[1])[VERSION]:
                self._bury(mutation[1])
                if self._reached is not None:
                    self._reached.staged(mutation[1], self._staged[mutation[1]])
            else:
                self.computed.append([index, None])
        else:
            self._grant(mutation[1], mutation[2])

    def _search(self, index: int, mutation: Sequence[Any]) -> Steps[None]:
        """Try a mutation that may take long (``journal.space.work``)."""
        kind = mutation[0]
        if kind == DELETE_RANGE:
            start, end = mutation[1:]
            if self._reached is None:
                self._reached = Reached(self._space, self._staged)
            keys = yield from self._reached.keys_in(start, end)
            yield from self._delete(index, keys)
            self._reached.deleted(start, end, keys)
        elif kind > LEASE_GRANT:
            yield from self._revoke(index, mutation[1])
        else:
            yield self._compute(index, mutation)

    def commit(self, superseded: list[Superseded], writes: list[Write]) -> Steps[None]:
        """Make the attempt real."""
        space = self._space
        versions, leases, revision = space.versions, space.lease_table, self.revision
        for lease, ttl_ms in self._leases.items():
            if ttl_ms and lease not in leases.leases:
                leases.grant(lease, ttl_ms, revision, writes)
        for count, (key, record) in enumerate(self._staged.items(), 1):
            if count % TOGETHER == 0:
                yield TOGETHER
            old = versions.current(key)
            if record[MODIFIED] != revision:
                continue  # it came and went within the offer
            if old[VERSION] or old[MODIFIED] > space.compacted:
                superseded.append((key, revision, old))
            if old[BOUND_TO] != record[BOUND_TO]:
                leases.rebind(key, old[BOUND_TO], record[BOUND_TO], writes)
            versions.young[key] = space.changed.records[key] = record
        for lease, ttl_ms in self._leases.items():
            if not ttl_ms and lease in leases.leases:
                leases.revoke(lease, writes)

    # -- keys -----------------------------------------------------------------------

    def _current(self, key: bytes) -> Stored:
        return self._staged.get(key) or self._space.versions.current(key)

    def _stage(self, key: bytes, value: bytes, lease: int) -> None:
        """Give ``key`` a new record. Several mutations of a key in one offer make one version."""
        old = self._space.versions.current(key)
        create, modified, version = self._current(key)[:3]
        if not version:
            create, version = self.revision, 1
        elif modified != self.revision:
            version += 1
        compacted = self._space.compacted
        self._staged[key] = succeed(old, create, self.revision, version, lease, value, compacted)
        if self._reached is not None:
            self._reached.staged(key, self._staged[key])

    def _bury(self, key: bytes) -> None:
        """Give ``key`` a tombstone; where this very offer made it, nothing remains to bury."""
        old = self._space.versions.current(key)
        if old[VERSION]:
            old = succeed(old, 0, self.revision, 0, 0, b"", self._space.compacted)
        self._staged[key] = old

    def _put(self, key: bytes, value: bytes, lease: int) -> None:
        if lease and self._current(key)[BOUND_TO] != lease:
            self._bind(lease)
            self._leased.setdefault(lease, []).append(key)
        self._stage(key, value, lease)

    def _compute(self, index: int, mutation: Sequence[Any]) -> int:
        """Compute on a value; return what it cost."""
        kind, key = mutation[0], mutation[1]
        record = self._current(key)
        if not record[VERSION]:
            raise Refused(Reason.ABSENT)
        known = self._computed_on.get(key)
        present = known[1] if known is not None and known[0] is record else Fields(value_of(record))
        if kind == ADJUST:
            value = adjust(present, mutation[2], mutation[3], mutation[4])
        elif kind == SET_ADD:
            value = set_add(present, mutation[2], mutation[3])
        else:
            value = set_remove(present, mutation[2], mutation[3])
        self._stage(key, value, record[BOUND_TO])
        self.computed.append([index, [value, record[BOUND_TO]]])
        self._computed_on[key] = self._staged[key], present
        return len(value) // VALUE_BYTES

    def _delete(self, index: int, keys: list[bytes]) -> Steps[None]:
        for count, key in enumerate(keys, 1):
            self._bury(key)
            if count % TOGETHER == 0:
                yield TOGETHER
        self.computed.append([index, keys])

    # -- leases ---------------------------------------------------------------------

    def _exists(self, lease: int) -> bool:
        staged = self._leases.get(lease)
        return lease in self._space.lease_table.leases if staged is None else staged > 0

    def _bind(self, lease: int) -> None:
        """Count one more key for ``lease``; counted per offer, so it may err to the safe side."""
        if not self._exists(lease):
            raise Refused(Reason.LEASE, actual=lease)
        bound = self._bound[lease] = self._bound.get(lease, 0) + 1
        found = self._space.lease_table.leases.get(lease)
        if bound + (len(found.keys) if found else 0) > FOLD_LEASE_KEYS_MAX:
            raise Refused(Reason.LIMIT, "FOLD_LEASE_KEYS_MAX")
        if self._space.lease_table.bindings + sum(self._bound.values()) > FOLD_BINDINGS_MAX:
            raise Refused(Reason.LIMIT, "FOLD_BINDINGS_MAX")

    def _grant(self, lease: int, ttl_ms: int) -> None:
        # An id that this offer has revoked stays taken: one offer does not end a lease and renew it.
        if lease in self._leases or lease in self._space.lease_table.leases:
            raise Refused(Reason.LEASE, actual=lease)
        if len(self._space.lease_table.leases) + len(self._leases) >= FOLD_LEASES_MAX:
            raise Refused(Reason.LIMIT, "FOLD_LEASES_MAX")
        self._leases[lease] = ttl_ms

    def _revoke(self, index: int, lease: int) -> Steps[None]:
        if not self._exists(lease):
            raise Refused(Reason.LEASE, actual=lease)
        found = self._space.lease_table.leases.get(lease)
        keys = {key for key in (found.keys if found else ()) if self._current(key)[BOUND_TO] == lease}
        keys.update(key for key in self._leased.get(lease, ()) if self._staged[key][BOUND_TO] == lease)
        yield from self._delete(index, sorted(keys))
        if self._reached is not None:
            for key in keys:
                self._reached.staged(key, self._staged[key])
        self._leases[lease] = 0
