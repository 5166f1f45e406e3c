"""Copying keys and leases from one server of etcd's API to another, and verifying the copy.

The source is read at one revision, beside the destination, and only the differences are written. So a copy
can be repeated or interrupted, and holds just the leased keys in memory. Its writes are announced first
(``Unfinished``), so that the next copy can tell them from those of a client.

A key that must be created anew is deleted first. A client may delete it at that very moment, and the two look
alike afterwards. So that deletion is conditional, and is never taken for the copy's own without a reply.

Leased keys come last, in the order of their creation, because that order decides who holds a lock. Their
leases are renewed until the copy is verified (``etcd_leases``).
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cache
from hashlib import sha256
from itertools import filterfalse, groupby
from operator import attrgetter
from typing import Final, NamedTuple

import msgpack

from journal.offers import prefix_range
from journal.rpc.client.etcd import EtcdClient, EtcdFailed
from journal.rpc.pb import etcd_pb2 as pb
from synod.admin.etcd_leases import CopyDiffers, CopyFailed, LeaseKeeper, SharedLeases

BATCH_OPERATIONS, BATCH_BYTES = 128, 512 * 1024
"""The size of a Txn, within etcd's default limits."""
ANNOUNCED_OPERATIONS, ANNOUNCED_BYTES = 4_096, 8 * 1024 * 1024
"""How much may be written after one announcement, plus one Txn."""
REVISIONS_SEARCHED: Final = 256
"""How far an interrupted copy's last Txn is looked for, after the last one whose keys still exist."""
_SUM_MODULUS: Final = 2**64


class State(NamedTuple):
    """Enough of a range to tell later whether a client has written to it. Leases may end meanwhile."""

    revision: int
    unleased_keys: int


class Stage(IntEnum):
    UNLEASED_KEYS = 0
    GRANTS = 1
    """Data that 1.1.0 reads: builds between 1.0.0 and it stored this one."""
    LEASED_KEYS = 2


class Unfinished(NamedTuple):
    """A copy's announcement: after the destination's ``revision``, it writes only ``operations``."""

    revision: int = 0
    operations: Sequence[bytes] = ()
    """The ``_digest`` of each."""
    began: int = 0
    """The destination's revision when the copy began, or 0 if nothing was written before ``revision``."""
    done: bytes = b""
    """The ``_chain`` of the operations on keys without a lease, from ``began`` to ``revision``."""
    stage: int = Stage.UNLEASED_KEYS
    puts: int = 0
    """``operations`` begins with so many puts, in the order in which they are written."""
    leased: int | None = None
    """The ``_sum`` at ``revision`` of the keys whose leases are kept alive, once the copy writes those."""


class _Version(NamedTuple):
    mod_revision: int
    lease: int


class Copied(NamedTuple):
    revision: int
    """The source's revision that was copied."""
    keys: int
    leases: int
    written: int
    deleted: int
    is_current: bool
    """False if the source's range has changed since ``revision``, or a lease that was copied has ended."""
    destination: State
    shared: SharedLeases


@dataclass
class _Contents:
    """A summary of the keys, values and leases of a range, which are added in key order."""

    unleased_keys: int = 0
    digest: bytes = b""
    leased: list[pb.KeyValue] = field(default_factory=list)
    leased_keys: set[bytes] = field(default_factory=set)

    def adding(self, records: Iterable[pb.KeyValue]) -> Iterator[pb.KeyValue]:
        """Add ``records``, and yield those without a lease."""
        for record in records:
            if record.lease:
                self.leased.append(_detached(record))
                self.leased_keys.add(record.key)
            else:
                self.unleased_keys += 1
                self.digest = sha256(msgpack.packb([self.digest, record.key, record.value])).digest()
                yield record

    def comparable(self) -> tuple[bytes, list[tuple[bytes, bytes, int]]]:
        by_age = sorted(self.leased, key=attrgetter("create_revision"))
        return self.digest, [(record.key, record.value, record.lease) for record in by_age]


def bounds(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the ``key`` and ``range_end`` of all keys with ``prefix``."""
    return prefix or b"\0", (prefix and prefix_range(prefix)[1]) or b"\0"


def header_of(server: EtcdClient, prefix: bytes) -> pb.ResponseHeader:
    return server.range(pb.RangeRequest(key=bounds(prefix)[0], count_only=True)).header


def is_unchanged(server: EtcdClient, prefix: bytes, earlier: State) -> bool:
    """Return whether no client has written under ``prefix`` since the state was ``earlier``."""
    unleased_keys = 0
    for record in server.records(*bounds(prefix), header_of(server, prefix).revision):
        if record.mod_revision > earlier.revision:
            return False
        unleased_keys += not record.lease
    return unleased_keys == earlier.unleased_keys


def has_only(server: EtcdClient, prefix: bytes, unfinished: Unfinished, shared: SharedLeases) -> bool:
    """Like ``is_unchanged``, after an interrupted copy: any of its last operations may have taken effect."""
    own, span = set(unfinished.operations), bounds(prefix)
    now, began = header_of(server, prefix).revision, unfinished.began or unfinished.revision
    kept = shared.ids if unfinished.leased is None else shared.kept()
    own_leases = {0, *kept} if unfinished.stage == Stage.LEASED_KEYS else {0}

    def unleased(revision: int) -> Iterator[pb.KeyValue]:
        return (record for record in server.records(*span, revision) if not record.lease)

    def is_foreign(record: pb.KeyValue) -> bool:
        # The copy's writes from ``began`` to ``revision`` are no longer announced one by one.
        since = unfinished.revision if record.lease in own_leases else began
        return record.mod_revision > since and _digest(_put(record)) not in own

    last = unfinished.revision
    for record in server.records(*span, now):
        if is_foreign(record):
            return False
        last = max(last, record.mod_revision)
    try:
        if _chain(b"", differences(unleased(unfinished.revision), unleased(began))) != unfinished.done:
            return False
        if unfinished.leased is not None:
            records = server.records(*span, unfinished.revision)
            if unfinished.leased != _sum(_put(record) for record in records if record.lease in kept):
                return False
        deleted = [record.key for record in _gone(server, prefix, unfinished.revision) if not record.lease]
        if unfinished.stage != Stage.GRANTS:  # a lease that expired may have been granted again
            since = began if unfinished.stage == Stage.UNLEASED_KEYS else unfinished.revision
            deleted += _released(server, prefix, since)
        if unfinished.puts and not _has_all_written(server, prefix, unfinished, last):
            return False
    except EtcdFailed as error:
        if "compacted" not in error.reason:
            raise
        return False  # a deletion cannot be ruled out
    return all(_digest(_delete(key)) in own for key in deleted)


def _has_all_written(server: EtcdClient, prefix: bytes, unfinished: Unfinished, last: int) -> bool:
    """Return whether no client has deleted a key that was put after the announcement. ``last`` is the
    revision of the last such key that exists."""
    now, count = header_of(server, prefix).revision, _count(server, prefix, last)
    for revision in range(last + 1, min(now, last + REVISIONS_SEARCHED) + 1):
        before, count = count, _count(server, prefix, revision)
        last = revision if count > before else last
    records = server.records(*bounds(prefix), last)
    written = {
        record.key: _digest(_put(record)) for record in records if record.mod_revision > unfinished.revision
    }
    gone = [record.key for record in _gone(server, prefix, last) if not record.lease]
    return set(written.values()) == set(unfinished.operations[: len(written)]) and not any(
        key in written for key in gone + _released(server, prefix, last)
    )


def _count(server: EtcdClient, prefix: bytes, revision: int = 0) -> int:
    start, end = bounds(prefix)
    return server.range(pb.RangeRequest(key=start, range_end=end, revision=revision, count_only=True)).count


def _released(server: EtcdClient, prefix: bytes, revision: int) -> list[bytes]:
    """Return the leased keys of ``revision`` that are gone although their leases are alive."""
    is_alive = cache(lambda lease: server.time_to_live(lease).TTL > 0)
    return [
        record.key for record in _gone(server, prefix, revision) if record.lease and is_alive(record.lease)
    ]


def _gone(server: EtcdClient, prefix: bytes, revision: int) -> Iterator[pb.KeyValue]:
    """Yield the records of ``revision`` whose keys no longer exist."""
    present = server.records(*bounds(prefix), header_of(server, prefix).revision)
    new = next(present, None)
    for old in server.records(*bounds(prefix), revision):
        while new is not None and new.key < old.key:
            new = next(present, None)
        if new is None or new.key != old.key:
            yield old


def missing_keys(
    source: EtcdClient, destination: EtcdClient, prefix: bytes, copied_revision: int, earlier: State
) -> dict[int, bytes]:
    """Return a key for each lease that has lost one at ``destination`` since the last copy. ``is_unchanged``
    ignores these, because leases that nobody renews expire there. ``copied_revision`` is the source's at that
    copy, and ``earlier`` the destination's state."""
    try:
        gone = _gone(destination, prefix, earlier.revision)
        return {record.lease: record.key for record in gone if record.lease}
    except EtcdFailed as error:
        if "compacted" not in error.reason:
            raise
    # The source still knows the keys that it has not changed since.
    start, end = bounds(prefix)

    def leased(server: EtcdClient) -> list[tuple[bytes, int, int]]:
        records = server.records(start, end, header_of(server, prefix).revision)
        return [(record.key, record.lease, record.mod_revision) for record in records if record.lease]

    present = {key for key, _lease, _mod in leased(destination)}
    return {lease: key for key, lease, mod in leased(source) if mod <= copied_revision and key not in present}


def differences(wanted: Iterator[pb.KeyValue], present: Iterator[pb.KeyValue]) -> Iterator[pb.RequestOp]:
    """Yield the operations that turn ``present`` into ``wanted``, which has no leases. Both are sorted."""
    old = next(present, None)
    for new in wanted:
        while old is not None and old.key < new.key:
            yield _delete(old.key)
            old = next(present, None)
        if old is None or (old.key, old.value, old.lease) != (new.key, new.value, 0):
            yield _put(new)
        if old is not None and old.key == new.key:
            old = next(present, None)
    while old is not None:
        yield _delete(old.key)
        old = next(present, None)


def leased_differences(
    wanted: Sequence[pb.KeyValue], present: Mapping[bytes, pb.KeyValue]
) -> Iterator[list[pb.RequestOp]]:
    """Yield the Txns that turn the leased keys ``present`` into ``wanted``, in the same order of creation."""
    moved = _out_of_line(wanted, present)
    kept = {record.key for record in wanted}.difference(record.key for record in moved)
    yield from _batches(_delete(key) for key in present if key not in kept)
    yield from _batches(
        _put(new) for new in wanted if new.key in kept and present[new.key].value != new.value
    )
    for _revision, created_together in groupby(moved, attrgetter("create_revision")):
        yield from _batches(map(_put, created_together))


def _out_of_line(wanted: Sequence[pb.KeyValue], present: Mapping[bytes, pb.KeyValue]) -> list[pb.KeyValue]:
    """Return the keys to create, oldest first: one that is missing or in the wrong place, and all younger."""
    by_age, last = sorted(wanted, key=attrgetter("create_revision")), (0, b"")
    for index, new in enumerate(by_age):
        old = present.get(new.key)
        if old is None or old.lease != new.lease or (old.create_revision, old.key) < last:
            return by_age[index:]
        last = old.create_revision, old.key
    return []


def copy(
    source: EtcdClient,
    destination: EtcdClient,
    prefix: bytes,
    began: int,
    leases: LeaseKeeper,
    announce: Callable[[Unfinished], None],
    tell: Callable[[str], None],
) -> Copied:
    """Make the keys under ``prefix`` at ``destination`` equal to those at ``source``, and verify that. No
    client's write after the destination's revision ``began`` is undone. ``announce`` must store its argument,
    and ``tell`` gets the progress. Raises ``CopyFailed`` or ``EtcdFailed``."""
    start, end = bounds(prefix)
    revision, wanted = header_of(source, prefix).revision, _Contents()
    writer = _Writer(destination, prefix, began, leases, announce, tell, wanted.leased_keys)
    announce(Unfinished(began))
    with leases.keeping():
        writer.write_unleased(wanted.adding(source.records(start, end, revision)))
        ids = {record.lease for record in wanted.leased}.union(() if prefix else source.leases())
        ttls = leases.granted_at_source(sorted(ids))
        wanted.leased = [record for record in wanted.leased if record.lease in ttls]  # the others just ended
        writer.write_leased(wanted.leased, ttls)
        leases.revoke_ended(ttls)
        tell("verifying")
        verified, actual = header_of(destination, prefix).revision, _Contents()
        for _record in actual.adding(destination.records(start, end, verified)):
            pass
        if actual.comparable() != wanted.comparable():
            leases.check()  # an expiry is no client's doing
            raise CopyDiffers(destination)
        keys = wanted.unleased_keys + len(wanted.leased)
        is_current = (
            is_unchanged(source, prefix, State(revision, wanted.unleased_keys))
            and _count(source, prefix) == keys
            and (bool(prefix) or set(source.leases()) == ttls.keys())
        )
        leases.renew_all()
    state, shared = State(verified, wanted.unleased_keys), leases.shared(ttls)
    return Copied(revision, keys, len(ttls), writer.written, writer.deleted, is_current, state, shared)


@dataclass
class _Writer:
    """Announces and writes the differences. The first fields are arguments of ``copy``."""

    destination: EtcdClient
    prefix: bytes
    began: int
    leases: LeaseKeeper
    announce: Callable[[Unfinished], None]
    tell: Callable[[str], None]
    leased_keys: Container[bytes]
    """The source's, as far as it has been read. If the copy deletes one of these, it creates it again."""
    written: int = 0
    deleted: int = 0
    done: bytes = b""
    replaced: dict[bytes, _Version] = field(default_factory=dict)
    """The destination's keys that may be overwritten, or deleted and created again."""

    def write_unleased(self, wanted: Iterator[pb.KeyValue]) -> None:
        last_read = pb.KeyValue()

        def present() -> Iterator[pb.KeyValue]:
            nonlocal last_read
            for record in self._records(self.began):
                if record.lease:  # the source may have it without a lease
                    self.replaced[record.key] = _Version(record.mod_revision, record.lease)
                else:
                    last_read = record
                    yield record

        def operations() -> Iterator[pb.RequestOp]:
            for operation in differences(wanted, present()):
                if _key_of(operation) == last_read.key and (
                    _is_put(operation) or self._is_recreated(operation)
                ):
                    self.replaced[last_read.key] = _Version(last_read.mod_revision, 0)
                yield operation

        for group in _groups(_batches(operations()), self._is_recreated):
            self.done = _chain(self.done, self._write(group, Stage.UNLEASED_KEYS, None))

    def write_leased(self, wanted: Sequence[pb.KeyValue], ttls: Mapping[int, int]) -> None:
        absent = self.leases.adopt(ttls)
        now = header_of(self.destination, self.prefix).revision
        held = {record.key: _detached(record) for record in self._records(now) if record.lease}
        # Before the grants, after which a key that expired would look as if a client had deleted it.
        if any(record.mod_revision > self.began for record in held.values()) or _released(
            self.destination, self.prefix, self.began
        ):
            raise CopyDiffers(self.destination)
        kept = self.leases.kept()
        in_place = {key: _sum([_put(record)]) for key, record in held.items() if record.lease in kept}
        total = sum(in_place.values()) % _SUM_MODULUS
        self.announce(Unfinished(now, (), self.began, self.done, Stage.LEASED_KEYS, 0, total))
        self.leases.grant(absent)

        moved = {record.key for record in _out_of_line(wanted, held)}
        self.leased_keys = {new.key for new in wanted}
        self.replaced = {
            key: _Version(old.mod_revision, old.lease) for key, old in held.items() if key in self.leased_keys
        }
        for group in _groups(leased_differences(wanted, held), self._is_recreated):
            for operation in self._write(group, Stage.LEASED_KEYS, total):
                key, new = _key_of(operation), _sum([operation] if _is_put(operation) else [])
                total, in_place[key] = (total - in_place.get(key, 0) + new) % _SUM_MODULUS, new
        self.deleted -= len(moved.intersection(held))  # they came back

    def _records(self, revision: int) -> Iterator[pb.KeyValue]:
        return self.destination.records(*bounds(self.prefix), revision)

    def _write(self, group: list[list[pb.RequestOp]], stage: Stage, leased: int | None) -> list[pb.RequestOp]:
        """Announce and write ``group``; return its operations."""
        operations = [operation for batch in group for operation in batch]
        announced = filterfalse(self._is_recreated, operations)
        digests = [*map(_digest, sorted(announced, key=_is_put, reverse=True))]
        puts, now = sum(map(_is_put, operations)), header_of(self.destination, self.prefix).revision
        self.leases.check(may_expire=stage == Stage.UNLEASED_KEYS)
        self.announce(Unfinished(now, digests, self.began, self.done, stage, puts, leased))
        # Puts and deletions go apart, so that ``_has_all_written`` sees each new key in the count of keys.
        parts = ([each for each in batch if _is_put(each) == put] for batch in group for put in (False, True))
        for batch in filter(None, parts):
            try:
                self._write_batch(batch)
            except CopyDiffers:
                self.leases.check()  # an expiry is no client's doing
                raise
        self.written, self.deleted = self.written + puts, self.deleted + len(operations) - puts
        self.tell(f"{self.written:,} keys written")
        return operations

    def _is_recreated(self, operation: pb.RequestOp) -> bool:
        """Return whether ``operation`` deletes a key that the copy then creates again."""
        return not _is_put(operation) and _key_of(operation) in self.leased_keys

    def _write_batch(self, batch: list[pb.RequestOp]) -> None:
        """Write ``batch`` unless a client has touched one of its keys. If it is refused, write its operations
        one by one, to name the key at fault."""
        destination, keys = self.destination, [*map(_key_of, batch)]
        try:
            while not destination.write(batch, [*map(self._untouched, keys)]):
                if not any(map(self._is_recreated, batch)) and _is_applied(destination, batch):
                    break
                if not self._forget_expired(keys):
                    raise CopyDiffers(destination)
        except EtcdFailed as error:
            if not error.is_invalid:
                raise
            if len(batch) == 1:
                why = f"{destination.name} refuses the key {keys[0][:200]!r}: {error.reason}"
                raise CopyFailed(why) from None
            for operation in batch:
                self._write_batch([operation])
        for key in keys:
            self.replaced.pop(key, None)

    def _untouched(self, key: bytes) -> pb.Compare:
        """Return the condition that no client has put ``key``, or deleted what the copy would replace."""
        if old := self.replaced.get(key):
            return pb.Compare(key=key, target="MOD", result="EQUAL", mod_revision=old.mod_revision)
        return pb.Compare(key=key, target="MOD", result="LESS", mod_revision=self.began + 1)

    def _forget_expired(self, keys: Iterable[bytes]) -> bool:
        """Stop expecting those of ``keys`` that went with a lease which had ended at the source, and so was
        left to expire. Return whether there were any."""
        kept = self.leases.kept()
        leases = {key: old.lease for key in keys if (old := self.replaced.get(key)) and old.lease}
        ended = {
            lease for lease in set(leases.values()) - kept if self.destination.time_to_live(lease).TTL <= 0
        }
        for key, lease in leases.items():
            if lease in ended:
                del self.replaced[key]
        return bool(ended)


def _put(record: pb.KeyValue) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=record.key, value=record.value, lease=record.lease))


def _delete(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))


def _detached(record: pb.KeyValue) -> pb.KeyValue:
    """Return a copy, which does not keep the record's whole page in memory."""
    return pb.KeyValue.FromString(record.SerializeToString())


def _batches(operations: Iterable[pb.RequestOp]) -> Iterator[list[pb.RequestOp]]:
    batch: list[pb.RequestOp] = []
    size = 0
    for operation in operations:
        if batch and (len(batch) == BATCH_OPERATIONS or size + operation.ByteSize() > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(operation)
        size += operation.ByteSize()
    if batch:
        yield batch


def _groups(
    batches: Iterable[list[pb.RequestOp]], is_last: Callable[[pb.RequestOp], bool]
) -> Iterator[list[list[pb.RequestOp]]]:
    """Yield the batches of each announcement. One with an operation that ``is_last`` ends its group."""
    group: list[list[pb.RequestOp]] = []
    count = size = 0
    for batch in batches:
        group.append(batch)
        count, size = count + len(batch), size + sum(operation.ByteSize() for operation in batch)
        if count >= ANNOUNCED_OPERATIONS or size >= ANNOUNCED_BYTES or any(map(is_last, batch)):
            yield group
            group, count, size = [], 0, 0
    if group:
        yield group


def _digest(operation: pb.RequestOp) -> bytes:
    put = operation.request_put
    fields = [operation.request_delete_range.key, put.key, put.value, put.lease]
    return sha256(msgpack.packb(fields)).digest()[:8]


def _chain(earlier: bytes, operations: Iterable[pb.RequestOp]) -> bytes:
    """Return a digest of ``operations`` in their order, after those whose digest is ``earlier``."""
    for operation in operations:
        earlier = sha256(earlier + _digest(operation)).digest()
    return earlier


def _sum(operations: Iterable[pb.RequestOp]) -> int:
    """Return a digest of ``operations`` in any order, from which that of one can be subtracted."""
    return sum(int.from_bytes(_digest(operation), "big") for operation in operations) % _SUM_MODULUS


def _is_put(operation: pb.RequestOp) -> bool:
    return operation.HasField("request_put")


def _key_of(operation: pb.RequestOp) -> bytes:
    return operation.request_put.key or operation.request_delete_range.key


def _is_applied(destination: EtcdClient, batch: list[pb.RequestOp]) -> bool:
    """Return whether the keys are as ``batch`` leaves them, as after an attempt whose reply was lost."""
    for operation in batch:
        records = destination.range(pb.RangeRequest(key=(key := _key_of(operation)))).kvs
        if _digest(_put(records[0]) if records else _delete(key)) != _digest(operation):
            return False
    return True
