"""The leases of the space and the keys bound to them. PURE.

A lease ends only through an offer (``LeaseRevoke``); the fold never reads a clock. The leader detects that
a TTL has expired and proposes the revocation; the fold determines which keys are deleted.

The record that binds a key to a lease also holds the size of its value, unless that is small. So the leader
knows what the end of a lease will cost. No verdict depends on these sizes: releases up to 1.1.0 neither write
nor update them, and their values are counted only once they are written again.
"""

from collections import Counter
from typing import Final

from journal.security.identity import first_owned_lease
from journal.storage import Write
from journal.storage.records import BINDING, LEASE, NUMBER, number_key, with_checksum
from journal.util.dicts import shrink

SMALL_BYTES: Final = 1024


def counted_bytes(payload_bytes: int) -> int:
    """Return what a record of this size adds to ``Lease.value_bytes``."""
    return payload_bytes if payload_bytes >= SMALL_BYTES else 0


class Lease:
    """A lease that was granted and not revoked."""

    __slots__ = ("granted_revision", "key_bytes", "keys", "ttl_ms", "value_bytes")

    def __init__(self, ttl_ms: int, granted_revision: int) -> None:
        self.ttl_ms = ttl_ms
        self.granted_revision = granted_revision
        self.keys: set[bytes] = set()
        """Bound keys. Sort them before iterating if the order is observable."""
        self.key_bytes = 0
        self.value_bytes = 0
        """The size of the keys' records, without the small ones (``counted_bytes``)."""

    def __repr__(self) -> str:
        return (
            f"Lease(ttl_ms={self.ttl_ms}, granted_revision={self.granted_revision}, keys={sorted(self.keys)})"
        )


class LeaseTable:
    """The active leases, by id. Each change appends its storage records to ``writes``."""

    def __init__(self) -> None:
        self.leases: dict[int, Lease] = {}
        self.bindings = 0
        """The total number of keys bound to leases."""
        self.key_bytes = self.value_bytes = 0
        """The sums of all leases' fields."""
        self.leases_by_owner = Counter[int]()
        self.bindings_by_owner = Counter[int]()
        """The numbers of leases and of their keys, by ``first_owned_lease``."""

    def grant(self, lease: int, ttl_ms: int, revision: int, writes: list[Write]) -> None:
        self.leases[lease] = Lease(ttl_ms, revision)
        _add(self.leases_by_owner, lease, 1)
        key = number_key(LEASE, lease)
        writes.append((key, with_checksum(key, NUMBER.pack(ttl_ms) + NUMBER.pack(revision))))

    def revoke(self, lease: int, writes: list[Write]) -> None:
        """Delete a lease. Its keys must already be unbound."""
        gone = self.leases.pop(lease)
        assert not gone.keys, (lease, gone)
        self.value_bytes -= gone.value_bytes
        shrink(self.leases)
        _add(self.leases_by_owner, lease, -1)
        writes.append((number_key(LEASE, lease), None))

    def rebind(self, key: bytes, old: int, new: int, writes: list[Write]) -> None:
        """Move ``key`` from lease ``old`` to lease ``new``; 0 is no lease."""
        if old:
            self.leases[old].keys.remove(key)
            self.leases[old].key_bytes -= len(key)
            self.key_bytes -= len(key)
            self.bindings -= 1
            _add(self.bindings_by_owner, old, -1)
            writes.append((binding_key(old, key), None))
        if new:
            self.leases[new].keys.add(key)
            self.leases[new].key_bytes += len(key)
            self.key_bytes += len(key)
            self.bindings += 1
            _add(self.bindings_by_owner, new, 1)
            record = binding_key(new, key)
            writes.append((record, with_checksum(record, b"")))

    def count(self, lease: int, more_bytes: int) -> None:
        """Change the size of the values of ``lease``."""
        grant = self.leases[lease]
        more_bytes = max(more_bytes, -grant.value_bytes)
        grant.value_bytes += more_bytes
        self.value_bytes += more_bytes

    def note_size(self, key: bytes, lease: int, payload_bytes: int, writes: list[Write]) -> None:
        """Count the new record of a ``key`` that is bound to ``lease``."""
        size, record = counted_bytes(payload_bytes), binding_key(lease, key)
        self.count(lease, size)
        writes.append((record, with_checksum(record, NUMBER.pack(size) if size else b"")))

    def restore_lease(self, lease: int, payload: bytes) -> None:
        self.leases[lease] = Lease(NUMBER.unpack_from(payload)[0], NUMBER.unpack_from(payload, 8)[0])
        _add(self.leases_by_owner, lease, 1)

    def restore_binding(self, record: bytes, payload: bytes) -> None:
        lease = NUMBER.unpack_from(record, 1)[0]
        self.leases[lease].keys.add(record[9:])
        _add(self.bindings_by_owner, lease, 1)
        self.leases[lease].key_bytes += len(record) - 9
        self.key_bytes += len(record) - 9
        self.bindings += 1
        if payload:
            self.count(lease, int.from_bytes(payload))


class LeaseOverlay(LeaseTable):
    """A copy-on-write view of the leases, which hides a half-folded slot's changes until ``finish``."""

    def __init__(self, table: LeaseTable) -> None:
        self.leases = table.leases
        self.bindings, self.key_bytes, self.value_bytes = table.bindings, table.key_bytes, table.value_bytes
        self.leases_by_owner, self.bindings_by_owner = Counter(), Counter()  # only this slot's changes
        self._table = table
        self._copies: dict[int, tuple[Lease, Lease]] = {}
        """By id, for leases whose keys have changed: (the lease in the table, its copy here)."""

    def grant(self, lease: int, ttl_ms: int, revision: int, writes: list[Write]) -> None:
        self._begin()
        super().grant(lease, ttl_ms, revision, writes)

    def revoke(self, lease: int, writes: list[Write]) -> None:
        self._begin()
        super().revoke(lease, writes)

    def rebind(self, key: bytes, old: int, new: int, writes: list[Write]) -> None:
        self._copy(old)
        self._copy(new)
        super().rebind(key, old, new, writes)

    def count(self, lease: int, more_bytes: int) -> None:
        self._copy(lease)
        super().count(lease, more_bytes)

    def finish(self) -> None:
        """Publish the changes. A surviving lease keeps its object identity, so its expiry timer continues."""
        for lease, (original, copy) in self._copies.items():
            if self.leases.get(lease) is copy:
                original.keys, original.key_bytes = copy.keys, copy.key_bytes
                original.value_bytes = copy.value_bytes
                self.leases[lease] = original
        self._table.leases, self._table.bindings = self.leases, self.bindings
        for owner, more in self.leases_by_owner.items():
            _add(self._table.leases_by_owner, owner, more)
        for owner, more in self.bindings_by_owner.items():
            _add(self._table.bindings_by_owner, owner, more)
        self._table.key_bytes, self._table.value_bytes = self.key_bytes, self.value_bytes

    def _copy(self, lease: int) -> None:
        self._begin()
        original = self._table.leases.get(lease)
        if original is not None and self.leases[lease] is original:
            copy = self.leases[lease] = Lease(original.ttl_ms, original.granted_revision)
            copy.keys, copy.key_bytes = set(original.keys), original.key_bytes
            copy.value_bytes = original.value_bytes
            self._copies[lease] = original, copy

    def _begin(self) -> None:
        if self.leases is self._table.leases:
            self.leases = dict(self.leases)


def _add(by_owner: Counter[int], lease: int, more: int) -> None:
    if owner := first_owned_lease(lease):
        by_owner[owner] += more
        if not by_owner[owner]:
            del by_owner[owner]


def binding_key(lease: int, key: bytes) -> bytes:
    return number_key(BINDING, lease) + key
