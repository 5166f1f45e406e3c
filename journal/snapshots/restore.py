"""Restore: creates the data directories of a new cluster from a snapshot file.

By default the new cluster has a new id, and rejects the old one's clients and nodes: both clusters may be
running, and their histories diverge here. The whole key space is restored, including history, leases and
client sessions. Memberships are not: the new cluster's first one consists of the nodes being created.

**Point-in-time restore.** With an older revision, the key space is what a reader of that revision saw, and
its history starts there. Three things are not versioned, and are set so that every guarantee still holds:

* *Client sessions* are dropped, and any offer first sent before the journal reached that revision is rejected
  as expired. So no offer is decided twice (``journal.space.sessions``).
* *A lease* with a bound key is kept if it exists in the snapshot. Otherwise it is granted again for
  ``RESTORED_LEASE_TTL_MS``, so that the key soon expires unless the lease is renewed.
* *The hash chain* restarts from a hash of the old chain and the revision, since the later slots are undone.

**Old clients.** If the new cluster reuses an address, the old cluster's clients will connect to it. Those
that identify their history (``journal.model.witness``) are rejected. For the others, old revisions from after
the backup would soon be reused with different content. So the revision can be *raised*, to start the new
history above anything that the old one can have reached. An old tail then gets "compacted", an unresolved
offer gets "expired", and no revision has two meanings.

**Keeping the id.** A restore that keeps the cluster id keeps every certificate valid. A *mark* distinguishes
its history from all others (``journal.model.witness``). Its first revision is derived from the mark's
timestamp, so it is above the lost history and above anything that an earlier restore has reached.

Version 1.0 counted that time from 1970, which gives 15 digits. This version counts from ``EPOCH_S``, unless a
restore may have counted from 1970 before: revisions would then fall. That is so if the backup's revision or
the machine shows such a restore, and for every backup that 1.0 wrote, because 1.0 may have restored it since.
"""

import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import sha256
from pathlib import Path

import trio

from journal.errors import DataFolderError, RevisionCompacted, RevisionInFuture, SnapshotDamaged
from journal.model.witness import MARKED_AT_MAX, marked_at, new_mark
from journal.paxos.membership import Member, Membership
from journal.security.exposure_file import record_exposure
from journal.snapshots.file import reading
from journal.snapshots.format import Header, predates_1_1, read_end
from journal.snapshots.origin import Origin, write_origin
from journal.space import Space
from journal.space.record import ABSENT, succeed
from journal.storage import Storage, Write
from journal.storage.batches import in_batches
from journal.storage.identity import open_folder
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import trimmed_write
from journal.storage.records import (
    BINDING,
    CURRENT,
    LEASE,
    MEMBERSHIP,
    MEMBERSHIP_COPY,
    NUMBER,
    STATE,
    number_key,
    verify_checksum,
    with_checksum,
)
from journal.storage.state import State, read_state
from journal.types import NodeId, Revision
from journal.util.files import exists, sync_path

BATCH_RECORDS = 2_000
RESTORED_LEASE_TTL_MS = 60_000
RAISE_BY = 1_000_000_000
"""More revisions than a journal adds between two backups: eleven days at a thousand offers per second."""
REVISIONS_A_SECOND = 100_000
"""A commit rate that no journal can sustain. A restore that keeps the cluster id starts at this times the
seconds since ``EPOCH_S``, which is above any revision of the lost history."""
EPOCH_S, REVISION_EXACT_BELOW = 1_700_000_000, 10**14
"""A Unix time that keeps revisions within 14 digits until 2055. Lua's JSON, as in APISIX, rounds the rest."""

_PAGE_KEYS = 1_000


async def restore(
    file: Path,
    folders: Mapping[int, Path],
    *,
    cluster: str,
    endpoints: Mapping[int, str],
    at: Revision | None = None,
    raise_by: int = 0,
    on_progress: Callable[[str], None] = lambda _text: None,
    check: Callable[[Space], None] | None = None,
    is_presence: Callable[[bytes], bool] | None = None,
    mark: str = "",
    counts_from_1970: bool = False,
    puts: Mapping[bytes, bytes] | None = None,
) -> Header:
    """Create the ``folders`` (by node) of a new ``cluster`` from the snapshot ``file``; return its header.

    Each directory is created atomically. ``at`` selects an older revision, and ``raise_by`` starts the new
    history that much higher. ``check`` sees the restored key space before any directory is published, and may
    reject it by raising. ``is_presence`` selects the keys that show a program to be connected; none is yet,
    so their leases expire as soon as there is a leader. ``mark`` (from ``next_mark``) allows keeping the old
    id, and determines ``raise_by``; ``counts_from_1970`` says that an earlier restore may have done so (see
    the module). ``puts`` are keys to create at the first revision of a raised history.
    Raises ``SnapshotDamaged``, ``DataFolderError``, ``RevisionCompacted``, ``RevisionInFuture``, ``OSError``.
    """
    for path in folders.values():
        if exists(path) and any(path.iterdir()):
            raise DataFolderError(f"{path} is not empty: restore into a new directory")
    with reading(file) as reader:
        header = reader.header
    if cluster == header.cluster and not mark:
        raise DataFolderError(
            f"the snapshot is of cluster {cluster!r}: a restored cluster needs an id of its own, because the"
            " old one may still be running"
        )
    if at is not None and at > header.revision:
        raise RevisionInFuture(at, header.revision)
    if at is not None and at < header.compacted:
        raise RevisionCompacted(at, header.compacted)
    revision = header.revision if at is None else at
    if mark:
        with file.open("rb") as opened:
            counts_from_1970 = counts_from_1970 or predates_1_1(opened)
        raise_by = _first_revision(header, mark, counts_from_1970) - revision
        assert raise_by > 0
    assert raise_by or not puts
    first = Membership(tuple(Member(NodeId(node), endpoint) for node, endpoint in sorted(endpoints.items())))
    for node, path in sorted(folders.items()):
        on_progress(f"node {node}: {path}")
        partial = path.with_name(f".{path.name}.partial")
        if exists(partial):
            shutil.rmtree(partial)
        partial.parent.mkdir(parents=True, exist_ok=True)
        try:
            storage = await open_folder(
                partial, cluster=cluster, node=NodeId(node), create=True, first=first, mark=mark
            )
            try:
                if revision == header.revision and not raise_by:
                    await _copy(file, storage)
                else:
                    scratch = partial.with_name(f".{path.name}.scratch")
                    await _copy_at_revision(file, storage, revision, raise_by, scratch)
                    await _put(storage, puts or {}, Revision(revision + raise_by))
                if is_presence is not None:
                    await _expire(storage, is_presence)
                if check is not None and node == min(folders):
                    check(Space.load(storage))
            finally:
                storage.close()
            if not mark:
                write_origin(partial, Origin(header.cluster, revision))
                record_exposure(partial)  # or it would pass for an earlier release's, which may stay open
            if exists(path):
                path.rmdir()
            partial.rename(path)
            sync_path(path.parent)
        finally:
            shutil.rmtree(partial, ignore_errors=True)
    return header


def next_mark(header: Header, known: str, now: float) -> str:
    """Return the timestamped id (*mark*) for a history that is restored under its old cluster id.

    It is later than the snapshot's own mark and than ``known``, even if the clock is wrong. Raises
    ``DataFolderError`` if that would exceed the latest possible mark.
    """
    last_s = max(_epoch_s(header) + header.revision // REVISIONS_A_SECOND, marked_at(known))
    # A clock that is behind gives no bound on how far the lost history advanced, so add a margin.
    is_behind = now < max(last_s, header.time_ms // 1000)
    at_s = max(int(now), last_s + (RAISE_BY // REVISIONS_A_SECOND if is_behind else 1))
    if at_s > MARKED_AT_MAX:
        why = "this machine's clock is past the year 2128" if now > last_s else "its revision is too high"
        raise DataFolderError(f"the backup cannot be restored under its old id: {why}")
    return new_mark(at_s, secrets.token_bytes(8))


def _first_revision(header: Header, mark: str, counts_from_1970: bool) -> int:
    """Return where a history begins. With 15 digits it always counts from 1970, as ``_epoch_s`` assumes."""
    first = (marked_at(mark) - _epoch_s(header)) * REVISIONS_A_SECOND
    if counts_from_1970 or first >= REVISION_EXACT_BELOW:
        return marked_at(mark) * REVISIONS_A_SECOND
    return first


def counts_from_epoch(mark: str, revision: int) -> bool:
    """Return whether a ``revision`` of the history ``mark`` shows that it counts from ``EPOCH_S``."""
    return 0 <= marked_at(mark) - EPOCH_S <= revision // REVISIONS_A_SECOND < EPOCH_S


def _epoch_s(header: Header) -> int:
    """Return the time from which a backup's revisions count."""
    return EPOCH_S if header.revision < REVISION_EXACT_BELOW else 0


async def _put(storage: Storage, puts: Mapping[bytes, bytes], revision: Revision) -> None:
    """Create keys at the restored history's first ``revision``. Any that they replace must have no lease."""
    for key, value in puts.items():
        stored = succeed(ABSENT, revision, revision, 1, 0, value, revision)
        await storage.write([(CURRENT + key, with_checksum(CURRENT + key, stored[4]))], sync=True)


async def _copy(file: Path, storage: Storage) -> None:
    """Store all records of the snapshot ``file`` except the memberships. The state record sorts last."""
    with reading(file) as reader:
        records = (record for record in reader.records() if record[0][:1] not in _DROPPED)
        for batch in in_batches(records, BATCH_RECORDS):
            for key, value in batch:
                verify_checksum(key, value)
            await storage.write(batch, sync=False)
        state = read_state(storage)
        if state is None or (state.applied, state.chain) != (reader.header.slot, reader.header.chain):
            raise SnapshotDamaged(0, "its state does not match its header", str(file))
        await storage.write([trimmed_write(state.applied)], sync=True)


async def _expire(storage: Storage, selects: Callable[[bytes], bool]) -> None:
    """Set a 1 ms TTL on the leases of the selected keys. The leader then expires them by a normal commit."""
    writes: list[Write] = []
    for lease, lease_state in Space.load(storage).leases.items():
        if any(map(selects, lease_state.keys)):
            key = number_key(LEASE, lease)
            writes.append(
                (key, with_checksum(key, NUMBER.pack(1) + NUMBER.pack(lease_state.granted_revision)))
            )
    if writes:
        await storage.write(writes, sync=True)


def reuses_address(file: Path, endpoints: Iterable[str]) -> bool:
    """Return whether ``endpoints`` reuse an address of the snapshot's cluster, whose clients would then
    connect to the restored one. Raises ``SnapshotDamaged`` or ``OSError``."""
    with file.open("rb") as opened:
        end = read_end(opened)
    old = {endpoint for _first, membership in end.memberships for endpoint in membership.endpoints().values()}
    return not old.isdisjoint(endpoints)


_DROPPED = (MEMBERSHIP, MEMBERSHIP_COPY)


async def _copy_at_revision(file: Path, storage: Storage, at: Revision, raise_by: int, scratch: Path) -> None:
    """Store the key space as of revision ``at``, using a full copy of the snapshot in ``scratch``."""
    shutil.rmtree(scratch, ignore_errors=True)
    await trio.Path(scratch).mkdir(mode=0o700)
    whole = LevelDBStorage(scratch)
    try:
        await _copy(file, whole)
        records = past(whole, at, raise_by)
        for batch in in_batches(records, BATCH_RECORDS):
            await storage.write(batch, sync=False)
        state = read_state(storage)
        assert state is not None
        await storage.write([trimmed_write(state.applied)], sync=True)
    finally:
        whole.close()
        shutil.rmtree(scratch, ignore_errors=True)


def past(whole: Storage, at: Revision, raise_by: int = 0) -> Iterator[Write]:
    """Yield the records of the key space in ``whole`` as of revision ``at``, with the state record last. The
    new revision is ``at + raise_by``; earlier ones cannot be read or used in conditions."""
    space = Space.load(whole)
    bound: dict[int, None] = {}
    start: bytes | None = b""
    while start is not None:
        items, start = space.scan(start, b"", at, _PAGE_KEYS, 1 << 20)
        for key, record in items:
            stored = succeed(
                ABSENT, record.create, record.mod, record.version, record.lease, record.value, at
            )
            yield CURRENT + key, with_checksum(CURRENT + key, stored[4])
            if record.lease:
                bound[record.lease] = None
                binding = number_key(BINDING, record.lease) + key
                yield binding, with_checksum(binding, b"")
    living = {lease for lease, lease_state in space.leases.items() if lease_state.granted_revision <= at}
    for lease in sorted(living | bound.keys()):
        lease_state = space.leases.get(lease)
        ttl_ms = RESTORED_LEASE_TTL_MS if lease_state is None else lease_state.ttl_ms
        granted = at if lease_state is None else min(at, lease_state.granted_revision)
        key = number_key(LEASE, lease)
        yield key, with_checksum(key, NUMBER.pack(ttl_ms) + NUMBER.pack(granted))
    chain = sha256(b"synod restore" + space.chain + NUMBER.pack(at)).digest()
    # Every offer decided at or before ``at`` had a lower base revision, so its retries expire.
    begin = Revision(at + raise_by)
    state = State(
        space.applied,
        begin,
        chain,
        compacted=begin,
        forgotten_floor=begin,
        recent_floor=begin,
        settled=space.applied,
        pages=0,
    )
    yield STATE, state.with_checksum()
