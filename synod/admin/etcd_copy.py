"""Copying keys and leases from one server of etcd's API to another, and verifying the copy.

The source is read at one revision, beside the destination, and only the differences are written. So a copy
can be repeated or interrupted, and holds just the leased keys in memory. Its writes are announced first
(``Unfinished``), so that the next copy can tell them from those of a client.

Leased keys come last, in the order of their creation, because that order decides who holds a lock. Their
leases are renewed until the copy is verified.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from enum import IntEnum
from functools import cache
from hashlib import sha256
from itertools import groupby
from math import inf
from operator import attrgetter
from typing import Final, NamedTuple, TypeVar

import msgpack

from journal.errors import JournalError
from journal.offers import prefix_range
from journal.rpc.client.etcd import EtcdClient, EtcdFailed
from journal.rpc.pb import etcd_pb2 as pb

T = TypeVar("T")

BATCH_OPERATIONS, BATCH_BYTES = 128, 512 * 1024
"""The size of a Txn, within etcd's default limits."""
ANNOUNCED_OPERATIONS, ANNOUNCED_BYTES = 4_096, 8 * 1024 * 1024
"""How much may be written after one announcement, plus one Txn."""
CALLS_AT_ONCE: Final = 16
RENEWALS_PER_TTL: Final = 3
RENEWAL_CHECK_S: Final = 0.2
CLOCK_SLACK_S: Final = 2
"""For TTLs that are rounded to seconds, and for a copy that is repeated on another machine."""


class CopyFailed(JournalError):
    """The destination cannot be made equal to the source."""


class CopyDiffers(CopyFailed):
    """Another client has written to the destination."""

    def __init__(self, destination: EtcdClient) -> None:
        super().__init__(f"the copy differs from its source: a client is writing to {destination.name}")


class State(NamedTuple):
    """Enough of a range to tell later whether a client has written to it. Leases may end meanwhile."""

    revision: int
    unleased_keys: int


class Stage(IntEnum):
    UNLEASED_KEYS = 0
    GRANTS = 1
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


class SharedLeases(NamedTuple):
    """The leases of the last copy. They got their whole TTL at ``destination`` between two Unix times. The
    later one is infinite if that copy was interrupted while it renewed them."""

    ids: Sequence[int] = ()
    destination: str = ""
    renewed_after_s: float = 0.0
    renewed_before_s: float = 0.0


class Copied(NamedTuple):
    revision: int
    """The source's revision that was copied."""
    keys: int
    leases: int
    written: int
    deleted: int
    is_current: bool
    """False if the source's range has changed since ``revision``."""
    destination: State
    shared: SharedLeases


@dataclass
class _Contents:
    """A summary of the keys, values and leases of a range, which are added in key order."""

    unleased_keys: int = 0
    digest: bytes = b""
    leased: list[pb.KeyValue] = field(default_factory=list)

    def adding(self, records: Iterable[pb.KeyValue]) -> Iterator[pb.KeyValue]:
        """Add ``records``, and yield those without a lease."""
        for record in records:
            if record.lease:
                self.leased.append(_detached(record))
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
    for record in server.records(*bounds(prefix), header_of(server, prefix).revision, keys_only=True):
        if record.mod_revision > earlier.revision:
            return False
        unleased_keys += not record.lease
    return unleased_keys == earlier.unleased_keys


def has_only(server: EtcdClient, prefix: bytes, unfinished: Unfinished, shared: SharedLeases) -> bool:
    """Like ``is_unchanged``, after an interrupted copy: any of its last operations may have taken effect."""
    own, span = set(unfinished.operations), bounds(prefix)
    now, began = header_of(server, prefix).revision, unfinished.began or unfinished.revision
    own_leases = {0, *shared.ids} if unfinished.stage == Stage.LEASED_KEYS else {0}

    def unleased(revision: int) -> Iterator[pb.KeyValue]:
        return (record for record in server.records(*span, revision) if not record.lease)

    def is_foreign(record: pb.KeyValue) -> bool:
        # The copy's writes from ``began`` to ``revision`` are no longer announced one by one.
        since = unfinished.revision if record.lease in own_leases else began
        return record.mod_revision > since and _digest(_put(record)) not in own

    if any(map(is_foreign, server.records(*span, now))):
        return False
    try:
        if _chain(b"", differences(unleased(unfinished.revision), unleased(began))) != unfinished.done:
            return False
        deleted = [record.key for record in _gone(server, prefix, unfinished.revision) if not record.lease]
        if unfinished.stage != Stage.GRANTS:  # a lease that expired may have been granted again
            since = began if unfinished.stage == Stage.UNLEASED_KEYS else unfinished.revision
            deleted += _released(server, prefix, since)
    except EtcdFailed as error:
        if "compacted" not in error.reason:
            raise
        return False  # a deletion cannot be ruled out
    return all(_digest(_delete(key)) in own for key in deleted)


def _released(server: EtcdClient, prefix: bytes, revision: int) -> list[bytes]:
    """Return the leased keys of ``revision`` that are gone although their leases are alive."""
    is_alive = cache(lambda lease: server.time_to_live(lease).TTL > 0)
    return [
        record.key for record in _gone(server, prefix, revision) if record.lease and is_alive(record.lease)
    ]


def _gone(server: EtcdClient, prefix: bytes, revision: int) -> Iterator[pb.KeyValue]:
    """Yield the records of ``revision``, without values, whose keys no longer exist."""
    present = server.records(*bounds(prefix), header_of(server, prefix).revision, keys_only=True)
    new = next(present, None)
    for old in server.records(*bounds(prefix), revision, keys_only=True):
        while new is not None and new.key < old.key:
            new = next(present, None)
        if new is None or new.key != old.key:
            yield old


def lease_conflict(
    source: EtcdClient, destination: EtcdClient, prefix: bytes, copied_revision: int, shared: SharedLeases
) -> str:
    """Describe what a client of ``destination`` has done with a shared lease that a copy would undo, if any.

    ``is_unchanged`` cannot see that, because leases that nobody renews expire there, with their keys. Only
    the time tells an expiry from a revocation. ``copied_revision`` is the source's at the last copy.
    """
    start, end = bounds(prefix)

    def leased(server: EtcdClient) -> list[tuple[bytes, int, int]]:
        records = server.records(start, end, header_of(server, prefix).revision, keys_only=True)
        return [(record.key, record.lease, record.mod_revision) for record in records if record.lease]

    present = {key for key, _lease, _mod in leased(destination)}
    missing = {
        lease: key for key, lease, mod in leased(source) if mod <= copied_revision and key not in present
    }
    statuses = _for_each(
        lambda lease: (time.time(), destination.time_to_live(lease), time.time()), shared.ids
    )
    for lease, (began_s, status, ended_s) in list(statuses):
        left_s, ttl_s = status.TTL, status.grantedTTL
        if left_s > 0 and lease in missing:
            return f"deleted the key {missing[lease][:200]!r}"
        if shared.destination != destination.name:
            continue  # the time of its last renewal there is unknown
        if not ttl_s:
            if ended_s + CLOCK_SLACK_S < shared.renewed_after_s + source.granted_s(lease):
                return f"revoked the lease {lease:x}"
        else:
            renewed_s = began_s - (ttl_s - left_s)
            if (
                left_s > 0
                and renewed_s > shared.renewed_before_s + CLOCK_SLACK_S
                and not source.granted_s(lease)
            ):
                return f"renewed the lease {lease:x}, which has ended at {source.name}"
    return ""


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
    earlier: SharedLeases,
    announce: Callable[[Unfinished, SharedLeases], None],
    tell: Callable[[str], None],
) -> Copied:
    """Make the keys under ``prefix`` at ``destination`` equal to those at ``source``, and verify that.
    ``earlier`` is the last copy's. ``announce`` must store its arguments, and ``tell`` gets the progress.
    Raises ``CopyFailed`` or ``EtcdFailed``."""
    start, end = bounds(prefix)
    revision, wanted = header_of(source, prefix).revision, _Contents()
    began, done = header_of(destination, prefix).revision, b""
    written = deleted = 0
    shared = earlier

    def present(at: int, *, is_leased: bool) -> Iterator[pb.KeyValue]:
        return (record for record in destination.records(start, end, at) if bool(record.lease) == is_leased)

    def enter(stage: Stage, operations: Iterable[pb.RequestOp] = ()) -> None:
        now = header_of(destination, prefix).revision
        announce(Unfinished(now, [*map(_digest, operations)], began, done, stage), shared)

    def write(stage: Stage, batches: Iterable[list[pb.RequestOp]]) -> None:
        nonlocal written, deleted, done
        for group in _groups(batches):
            enter(stage, operations := [operation for batch in group for operation in batch])
            for batch in group:
                _write(destination, batch, began)
            if stage == Stage.UNLEASED_KEYS:
                done = _chain(done, operations)
            puts = sum(operation.HasField("request_put") for operation in operations)
            written, deleted = written + puts, deleted + len(operations) - puts
            tell(f"{written:,} keys written")

    enter(Stage.UNLEASED_KEYS)
    unleased = wanted.adding(source.records(start, end, revision))
    write(Stage.UNLEASED_KEYS, _batches(differences(unleased, present(began, is_leased=False))))

    leases = sorted({record.lease for record in wanted.leased}.union(() if prefix else source.leases()))
    ttls = {lease: ttl_s for lease, ttl_s in _for_each(source.granted_s, leases) if ttl_s > 0}
    wanted.leased = [record for record in wanted.leased if record.lease in ttls]  # the others have just ended
    if earlier.ids and _released(destination, prefix, began):
        raise CopyDiffers(destination)
    shared = earlier._replace(renewed_before_s=inf)
    enter(Stage.GRANTS)
    with _granted(destination, ttls) as renewed_after_s:  # first, so that no key expires once it is in place
        shared = SharedLeases(sorted({*earlier.ids, *ttls}), destination.name, renewed_after_s, inf)
        enter(Stage.LEASED_KEYS)
        granted_at = header_of(destination, prefix).revision
        held = {record.key: _detached(record) for record in present(granted_at, is_leased=True)}
        if any(record.mod_revision > began for record in held.values()):
            raise CopyDiffers(destination)
        write(Stage.LEASED_KEYS, leased_differences(wanted.leased, held))
        deleted -= sum(record.key in held for record in _out_of_line(wanted.leased, held))  # they came back
        for lease in sorted(set(earlier.ids) - ttls.keys()):  # keys with another prefix keep a lease
            if not source.granted_s(lease) and not destination.time_to_live(lease, keys=True).keys:
                destination.revoke(lease)
        tell("verifying")
        verified, actual = header_of(destination, prefix).revision, _Contents()
        for _record in actual.adding(destination.records(start, end, verified)):
            pass
        if actual.comparable() != wanted.comparable():
            raise CopyDiffers(destination)
        is_current = is_unchanged(source, prefix, State(revision, wanted.unleased_keys))
        renewed_after_s = time.time()
    shared = SharedLeases([*ttls], destination.name, renewed_after_s, time.time())
    keys, state = wanted.unleased_keys + len(wanted.leased), State(verified, wanted.unleased_keys)
    return Copied(revision, keys, len(ttls), written, deleted, is_current, state, shared)


def _put(record: pb.KeyValue) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=record.key, value=record.value, lease=record.lease))


def _delete(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))


def _detached(record: pb.KeyValue) -> pb.KeyValue:
    """Return a copy, which does not keep the record's whole page in memory."""
    return pb.KeyValue.FromString(record.SerializeToString())


def _for_each(call: Callable[[int], T], leases: Sequence[int]) -> Iterator[tuple[int, T]]:
    """Yield each lease with the result of ``call``. etcd has no call for many, so several run at once."""
    with ThreadPoolExecutor(CALLS_AT_ONCE) as pool:
        yield from zip(leases, pool.map(call, leases), strict=True)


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


def _groups(batches: Iterable[list[pb.RequestOp]]) -> Iterator[list[list[pb.RequestOp]]]:
    """Yield the batches of each announcement."""
    group: list[list[pb.RequestOp]] = []
    count = size = 0
    for batch in batches:
        group.append(batch)
        count, size = count + len(batch), size + sum(operation.ByteSize() for operation in batch)
        if count >= ANNOUNCED_OPERATIONS or size >= ANNOUNCED_BYTES:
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


def _key_of(operation: pb.RequestOp) -> bytes:
    return operation.request_put.key or operation.request_delete_range.key


def _write(destination: EtcdClient, batch: list[pb.RequestOp], began: int) -> None:
    """Write ``batch``, unless a client has put one of its keys after revision ``began``. If it is refused,
    write its operations one by one, to name the key at fault."""
    untouched = [
        pb.Compare(key=key, target=pb.Compare.MOD, result=pb.Compare.LESS, mod_revision=began + 1)
        for key in map(_key_of, batch)
    ]
    try:
        if not destination.write(batch, untouched) and not _is_applied(destination, batch):
            raise CopyDiffers(destination)
    except EtcdFailed as error:
        if not error.is_invalid:
            raise
        if len(batch) == 1:
            key = _key_of(batch[0])
            raise CopyFailed(f"{destination.name} refuses the key {key[:200]!r}: {error.reason}") from None
        for operation in batch:
            _write(destination, [operation], began)


def _is_applied(destination: EtcdClient, batch: list[pb.RequestOp]) -> bool:
    """Return whether the keys are as ``batch`` leaves them, as after an attempt whose reply was lost."""
    for operation in batch:
        records = destination.range(pb.RangeRequest(key=(key := _key_of(operation)))).kvs
        if _digest(_put(records[0]) if records else _delete(key)) != _digest(operation):
            return False
    return True


@contextmanager
def _granted(destination: EtcdClient, ttls: dict[int, int]) -> Iterator[float]:
    """Grant the leases of ``ttls``, and keep them alive. Each has had its whole TTL left after the Unix time
    that is yielded, and has it again on exit."""
    due: dict[int, float] = {}
    stop = threading.Event()

    def renew() -> None:
        while not stop.wait(RENEWAL_CHECK_S):
            now = time.monotonic()
            if leases := [lease for lease, due_at in due.copy().items() if due_at <= now]:
                with suppress(EtcdFailed):  # it is tried again; a lease that ends is noticed below
                    destination.renew(leases)
                    due.update({lease: now + ttls[lease] / RENEWALS_PER_TTL for lease in leases})

    def grant(lease: int) -> None:
        ttl_s, status = ttls[lease], destination.time_to_live(lease)
        if status.grantedTTL not in (0, ttl_s):
            raise CopyFailed(f"{destination.name} has another lease with the id {lease:x}")
        left_s = status.TTL
        if 2 * left_s <= ttl_s and (left_s := destination.grant(lease, ttl_s)) < ttl_s:
            raise CopyFailed(f"lease {lease:x} lasts {left_s} s at {destination.name}, not {ttl_s} s")
        due[lease] = time.monotonic() + left_s / RENEWALS_PER_TTL

    def renew_all() -> None:
        if not all(destination.renew(ttls)):
            raise CopyFailed(f"a lease has ended at {destination.name} during the copy")

    renewer = threading.Thread(target=renew, daemon=True)
    renewer.start()
    try:
        list(_for_each(grant, [*ttls]))
        granted_s = time.time()
        renew_all()
        yield granted_s
        renew_all()
    finally:
        stop.set()
        renewer.join()
