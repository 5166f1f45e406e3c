"""Staging of one offer's mutations, which are then committed atomically or discarded. PURE.

``fold`` creates an ``Attempt`` for every offer that misses the fast path (a few puts without a lease).
If any mutation fails, the offer has no effect. Each mutation sees the effects of the earlier ones.
"""

from collections.abc import Sequence
from typing import Any, Final

from journal.limits import (
    FOLD_BINDINGS_MAX,
    FOLD_LEASE_KEYS_MAX,
    FOLD_LEASE_MORE_KEYS_MAX,
    FOLD_LEASES_MAX,
    KEY_BYTES_MAX,
)
from journal.offer_parts import (
    ADJUST_DELTAS,
    ADJUST_MAXIMUM,
    ADJUST_MINIMUM,
    GRANT_TTL_MS,
    KEY,
    KIND,
    LEASE_ID,
    PUT_LEASE,
    PUT_VALUE,
    RANGE,
    SET_FIELD,
    SET_MEMBERS,
)
from journal.offers import (
    ADJUST,
    DELETE,
    DELETE_RANGE,
    LEASE_GRANT,
    MORE_KEYS,
    PUT,
    SET_ADD,
    Reason,
    Rejected,
)
from journal.space import moves
from journal.space.leases import counted_bytes
from journal.space.moves import Move
from journal.space.mutations import Fields, Refused, adjust, set_add, set_remove
from journal.space.reached import RangeIndex
from journal.space.record import (
    ABSENT,
    BOUND_TO,
    MODIFIED,
    PAYLOAD,
    VERSION,
    Stored,
    succeed,
    value_of,
    without_value,
)
from journal.space.versions import Superseded
from journal.space.view import Overlay, StateView
from journal.space.work import OPERATION, STATE_DEPENDENT, VALUE_BYTES, Steps
from journal.storage import Write

KEYS_PER_STEP: Final = 256
"""Keys that an offer stages or commits before the fold pauses to let the node do other work."""
LARGE_BYTES: Final = 16 * 1024
"""The fold also pauses after each key whose old value has this size."""
DECODED_BYTES_MAX: Final = 4 * 1024 * 1024
"""The packed size of the values that an offer keeps decoded. The leader admits no more by default
(``offer_decoded_bytes_max``), but an older log may have any offer."""


class Attempt:
    __slots__ = (
        "_allows_more_keys",
        "_bound",
        "_bound_bytes",
        "_decoded",
        "_decoded_bytes",
        "_leased",
        "_leases",
        "_moves",
        "_range_index",
        "_space",
        "_staged",
        "computed",
        "revision",
    )

    def __init__(self, space: StateView, revision: int) -> None:
        self.revision = revision
        self.computed: list[list[Any]] = []
        """[mutation index, result] of the mutations whose effect depends on the state, for tails to read."""
        self._space = space
        self._staged: dict[bytes, Stored] = {}
        self._moves: dict[bytes, Move] = {}  # for the staged keys whose old values are left in storage
        self._leases: dict[int, int] = {}  # lease -> ttl in ms; 0: revoked
        self._bound: dict[int, int] = {}  # lease -> how many keys this offer binds to it
        self._bound_bytes = 0
        self._allows_more_keys = False
        self._leased: dict[int, list[bytes]] = {}  # lease -> those keys
        self._range_index: RangeIndex | None = None
        self._decoded: dict[bytes, tuple[Stored, Fields]] = {}
        """Avoids decoding a value twice. By key: (the record last staged by ``_compute``, its value)."""
        self._decoded_bytes = 0

    def apply(self, mutations: Sequence[Sequence[Any]]) -> Steps[Rejected | None]:
        """Stage all mutations in order; return the rejection for the first that fails, or None."""
        for index, mutation in enumerate(mutations):
            if index % KEYS_PER_STEP == KEYS_PER_STEP - 1:
                yield KEYS_PER_STEP
            try:
                if mutation[KIND] in STATE_DEPENDENT:
                    yield OPERATION
                    yield from self._apply_in_steps(index, mutation)
                else:
                    self._apply(index, mutation)
                    if self._moves:
                        yield OPERATION
            except Refused as refused:
                key = mutation[KEY] if mutation[KIND] < LEASE_GRANT else b""
                if refused.reason is Reason.LEASE:
                    assert type(refused.actual) is int
                    lease = self._space.lease_table.leases.get(refused.actual)
                    revision = lease.granted_revision if lease else 0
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
        kind = mutation[KIND]
        if kind == PUT:
            self._put(mutation[KEY], mutation[PUT_VALUE], mutation[PUT_LEASE])
        elif kind == DELETE:
            if self._current(mutation[KEY])[VERSION]:
                self._stage_tombstone(mutation[KEY])
                if self._range_index is not None:
                    self._range_index.staged(mutation[KEY], self._staged[mutation[KEY]])
            else:
                self.computed.append([index, None])
        elif mutation[GRANT_TTL_MS] == MORE_KEYS:
            self._allows_more_keys = True
        else:
            self._grant(mutation[LEASE_ID], mutation[GRANT_TTL_MS])

    def _apply_in_steps(self, index: int, mutation: Sequence[Any]) -> Steps[None]:
        """Stage a range deletion, lease revocation or read-modify-write, yielding as the work proceeds."""
        kind = mutation[KIND]
        if kind == DELETE_RANGE:
            start, end = mutation[RANGE]
            if self._range_index is None:
                self._range_index = RangeIndex(self._space, self._staged)
            keys = yield from self._range_index.keys_in(start, end)
            yield from self._delete(index, keys)
            self._range_index.deleted(start, end, keys)
        elif kind > LEASE_GRANT:
            yield from self._revoke(index, mutation[LEASE_ID])
        else:
            yield self._compute(index, mutation)

    def commit(self, superseded: list[Superseded], writes: list[Write]) -> Steps[None]:
        """Apply the staged changes to the key space."""
        space = self._space
        versions, leases, revision = space.versions, space.lease_table, self.revision
        for lease, ttl_ms in self._leases.items():
            if ttl_ms and lease not in leases.leases:
                leases.grant(lease, ttl_ms, revision, writes)
        for count, (key, record) in enumerate(self._staged.items(), 1):
            if count % KEYS_PER_STEP == 0:
                yield KEYS_PER_STEP
            if record[MODIFIED] != revision:
                continue  # created and deleted within this offer
            if (move := self._moves.get(key)) is not None:
                old, old_size = move.head, move.size
                space.changed.moves[key] = move
            else:
                old = versions.current(key)
                old_size = len(old[PAYLOAD])
                if old[VERSION] or old[MODIFIED] > space.compacted:
                    superseded.append((key, revision, old))
            if old[BOUND_TO] != record[BOUND_TO]:
                leases.rebind(key, old[BOUND_TO], record[BOUND_TO], writes)
            if old[BOUND_TO] and counted_bytes(old_size):
                leases.count(old[BOUND_TO], -counted_bytes(old_size))
            if record[BOUND_TO] and counted_bytes(max(old_size, len(record[PAYLOAD]))):
                leases.note_size(key, record[BOUND_TO], len(record[PAYLOAD]), writes)
            versions.young[key] = space.changed.records[key] = record
        for lease, ttl_ms in self._leases.items():
            if not ttl_ms and lease in leases.leases:
                leases.revoke(lease, writes)

    # -- keys -----------------------------------------------------------------------

    def _current(self, key: bytes) -> Stored:
        return self._staged.get(key) or self._space.versions.current(key)

    def _replaced(self, key: bytes) -> Stored:
        """Return the record that this offer replaces if it changes ``key``, maybe without its value."""
        if key in self._moves:
            return self._moves[key].head
        space = self._space
        old = space.versions.current(key)
        size = len(old[PAYLOAD])
        is_large = old[VERSION] and size >= moves.VALUE_BYTES_MIN
        if is_large and isinstance(space, Overlay) and key not in self._staged:
            if space.changed.kept_bytes >= moves.KEPT_BYTES_MAX and space.versions.leave_in_storage(key, old):
                self._moves[key] = Move(key, self.revision, without_value(old), size)
            else:
                space.changed.kept_bytes += size
        return old

    def _stage(self, key: bytes, value: bytes, lease: int) -> None:
        """Stage a new value for ``key``. Several mutations of a key in one offer make one version."""
        old = self._replaced(key)
        create, modified, version = (self._staged.get(key) or old)[:3]
        if not version:
            create, version = self.revision, 1
        elif modified != self.revision:
            version += 1
        compacted = self._space.compacted
        self._staged[key] = succeed(old, create, self.revision, version, lease, value, compacted)
        if self._range_index is not None:
            self._range_index.staged(key, self._staged[key])

    def _stage_tombstone(self, key: bytes) -> None:
        """Stage a tombstone for ``key``. A key that this same offer created needs none."""
        old = self._replaced(key)
        if old[VERSION]:
            old = succeed(old, 0, self.revision, 0, 0, b"", self._space.compacted)
        self._staged[key] = old

    def _put(self, key: bytes, value: bytes, lease: int) -> None:
        if lease and self._current(key)[BOUND_TO] != lease:
            self._bind(lease, key)
            self._leased.setdefault(lease, []).append(key)
        self._stage(key, value, lease)

    def _compute(self, index: int, mutation: Sequence[Any]) -> int:
        """Stage a read-modify-write mutation; return its cost."""
        kind, key = mutation[KIND], mutation[KEY]
        record = self._current(key)
        if not record[VERSION]:
            raise Refused(Reason.ABSENT)
        cached = self._decoded.get(key)
        fields = cached[1] if cached is not None and cached[0] is record else self._decode(value_of(record))
        if kind == ADJUST:
            value = adjust(
                fields, mutation[ADJUST_DELTAS], mutation[ADJUST_MINIMUM], mutation[ADJUST_MAXIMUM]
            )
        elif kind == SET_ADD:
            value = set_add(fields, mutation[SET_FIELD], mutation[SET_MEMBERS])
        else:
            value = set_remove(fields, mutation[SET_FIELD], mutation[SET_MEMBERS])
        self._stage(key, value, record[BOUND_TO])
        self.computed.append([index, [value, record[BOUND_TO]]])
        self._decoded[key] = self._staged[key], fields
        return len(value) // VALUE_BYTES

    def _decode(self, value: bytes) -> Fields:
        self._decoded_bytes += len(value)
        if self._decoded_bytes > DECODED_BYTES_MAX:
            self._decoded.clear()
            self._decoded_bytes = len(value)
        return Fields(value)

    def _delete(self, index: int, keys: list[bytes]) -> Steps[None]:
        for count, key in enumerate(keys, 1):
            self._stage_tombstone(key)
            if count % KEYS_PER_STEP == 0:
                yield KEYS_PER_STEP
            elif key in self._moves and self._moves[key].size >= LARGE_BYTES:
                yield OPERATION
        self.computed.append([index, keys])

    # -- leases ---------------------------------------------------------------------

    def _exists(self, lease: int) -> bool:
        staged = self._leases.get(lease)
        return lease in self._space.lease_table.leases if staged is None else staged > 0

    def _bind(self, lease: int, key: bytes) -> None:
        """Check that ``lease`` can take one more key. Keys that the offer unbinds still count, to be safe."""
        if not self._exists(lease):
            raise Refused(Reason.LEASE, actual=lease)
        bound = self._bound[lease] = self._bound.get(lease, 0) + 1
        existing = self._space.lease_table.leases.get(lease)
        self._bound_bytes += len(key)
        count = bound + (len(existing.keys) if existing else 0)
        if count > FOLD_LEASE_KEYS_MAX:
            if not self._allows_more_keys:
                raise Refused(Reason.LIMIT, "FOLD_LEASE_KEYS_MAX")
            # The commit that ends a lease lists its keys, and must still fit a tail's message.
            size = self._bound_bytes + (existing.key_bytes if existing else 0)
            if count > FOLD_LEASE_MORE_KEYS_MAX or size > FOLD_LEASE_KEYS_MAX * KEY_BYTES_MAX:
                raise Refused(Reason.LIMIT, "FOLD_LEASE_MORE_KEYS_MAX")
        if self._space.lease_table.bindings + sum(self._bound.values()) > FOLD_BINDINGS_MAX:
            raise Refused(Reason.LIMIT, "FOLD_BINDINGS_MAX")

    def _grant(self, lease: int, ttl_ms: int) -> None:
        # An id that this offer has revoked stays taken: one offer cannot revoke a lease and grant it again.
        if lease in self._leases or lease in self._space.lease_table.leases:
            raise Refused(Reason.LEASE, actual=lease)
        if len(self._space.lease_table.leases) + len(self._leases) >= FOLD_LEASES_MAX:
            raise Refused(Reason.LIMIT, "FOLD_LEASES_MAX")
        self._leases[lease] = ttl_ms

    def _revoke(self, index: int, lease: int) -> Steps[None]:
        if not self._exists(lease):
            raise Refused(Reason.LEASE, actual=lease)
        existing = self._space.lease_table.leases.get(lease)
        staged = self._staged
        keys = {  # without reading their records, which is left to the steps of ``_delete``
            key
            for key in (*(existing.keys if existing else ()), *self._leased.get(lease, ()))
            if key not in staged or staged[key][BOUND_TO] == lease
        }
        yield from self._delete(index, sorted(keys))
        if self._range_index is not None:
            for key in keys:
                self._range_index.staged(key, self._staged[key])
        self._leases[lease] = 0
