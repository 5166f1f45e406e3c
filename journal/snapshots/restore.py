"""Restore: creates the data directories of a new cluster from a snapshot file.

By default the new cluster has a new id, and rejects the old one's clients and nodes: both clusters may be
running, and their histories diverge here. Unless it is raised, the whole key space is restored, with
history, leases and sessions. Memberships never are: the first one consists of the nodes being created.

**Point-in-time restore.** With an older revision, the key space is what a reader of that revision saw, and
its history starts there. Three things are not versioned, and are set so that every guarantee still holds:

* *Client sessions* are dropped, and any offer first sent before the journal reached that revision is rejected
  as expired. So no offer is decided twice (``journal.space.sessions``).
* *A lease* with a bound key is kept if it exists in the snapshot. Otherwise it is granted again for
  ``RESTORED_LEASE_TTL_MS``, so that the key soon expires unless the lease is renewed.
* *The hash chain* restarts from a hash of the old chain and the revision, since the later slots are undone.

**Old clients.** The old cluster's clients may connect to the new one. Those that identify their history
(``journal.model.witness``) are rejected. But others, and the systems that check fencing tokens, would meet
old revisions again. So the revision is *raised* above anything that an earlier history can have reached
(``first_revision``). An old tail then gets "compacted", an unresolved offer gets "expired", and no revision
has two meanings. Such a history also keeps old and new holders of locks apart (``old_leases``).

**Several machines** would each choose another first revision. So only the node with the lowest id gets the
data. The others get a log that is trimmed and no key space, which makes them fetch its snapshot.

**Keeping the id.** A restore that keeps the cluster id keeps every certificate valid. A *mark* distinguishes
its history from all others (``journal.model.witness``), and has the time that gives its first revision.
"""

import secrets
import shutil
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path

import trio

from journal.errors import DataFolderError, RevisionCompacted, RevisionInFuture, SnapshotDamaged
from journal.model import lease_pause
from journal.model.witness import MARKED_AT_MAX, marked_at, new_mark
from journal.paxos.membership import Member, Membership
from journal.security.exposure_file import record_exposure
from journal.snapshots.file import reading
from journal.snapshots.first_revision import (
    FIRST_REVISION_MAX,
    REVISION_EXACT_BELOW,
    first_revision,
    restore_time,
    time_of,
)
from journal.snapshots.format import Header, predates_1_1
from journal.snapshots.old_leases import Pause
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
from journal.types import NodeId, Revision, Slot
from journal.util.files import exists, sync_path
from journal.versions import Record

BATCH_RECORDS = 2_000
RESTORED_LEASE_TTL_MS = 60_000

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
    pause: Pause = Pause(),  # noqa: B008  # immutable
    is_one_of_several: bool = False,
) -> Header:
    """Create the ``folders`` (by node) of a new ``cluster`` from the snapshot ``file``; return its header.

    Each directory is created atomically. ``at`` selects an older revision, and ``raise_by`` starts the new
    history that much higher. ``check`` sees the restored key space before any directory is published, and may
    reject it by raising. ``is_presence`` selects the keys that show a program to be connected; none is yet,
    so their leases expire as soon as there is a leader. ``mark`` (from ``next_mark``) allows keeping the old
    id, and determines ``raise_by``; ``counts_from_1970`` says that an earlier restore may have done so (see
    ``first_revision``). ``puts`` are keys to create at the first revision of a raised history, and ``pause``
    is its pause. ``is_one_of_several``: other calls may create directories of this cluster (see the module).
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
        counts_from_1970 = counts_from_1970 or is_from_1_0(file)
        raise_by = first_revision(header, marked_at(mark), counts_from_1970=counts_from_1970) - revision
        assert raise_by > 0
    if raise_by and revision + raise_by > FIRST_REVISION_MAX:
        raise DataFolderError(
            f"the history would begin at revision {revision + raise_by}, but JSON readers need it below 2^53"
        )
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
                scratch = partial.with_name(f".{path.name}.scratch")
                own_check = check if node == min(folders) else None
                if raise_by and is_one_of_several and not gets_data(node, endpoints):
                    await storage.write([trimmed_write(first_slot(header.slot))], sync=True)
                    if own_check is not None:
                        async with _unpacked(file, scratch) as whole:
                            own_check(Space.load(whole))
                else:
                    if revision == header.revision and not raise_by:
                        await _copy(file, storage)
                    else:
                        async with _unpacked(file, scratch) as whole:
                            await _store(storage, past(whole, revision, raise_by, pause))
                        await _put(storage, puts or {}, Revision(revision + raise_by))
                    if is_presence is not None:
                        await _expire(storage, is_presence)
                    if own_check is not None:
                        own_check(Space.load(storage))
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


def gets_data(node: int, members: Iterable[int]) -> bool:
    """Return whether ``node`` is the one that gets the data if several commands create a cluster."""
    return node == min(members)


def first_slot(saved: Slot) -> Slot:
    """Return the slot of a raised history's first state. Never 0, which a node without data would have."""
    return Slot(max(saved, 1))


def next_mark(header: Header, known: str, now: float, earlier: int = 0) -> str:
    """Return the timestamped id (*mark*) for a history that is restored under its old cluster id.

    It is later than the snapshot's own mark, than ``known`` and than a restore that began at the revision
    ``earlier``, even if the clock is wrong. Raises ``DataFolderError`` past the latest possible mark.
    """
    at_s = restore_time(header, max(marked_at(known), earlier and time_of(earlier)), now)
    if at_s > MARKED_AT_MAX:
        why = (
            "this machine's clock is past the year 2128"
            if now > MARKED_AT_MAX
            else "its revision is too high"
        )
        raise DataFolderError(f"the backup cannot be restored under its old id: {why}")
    return new_mark(at_s, secrets.token_bytes(8))


def next_revision(header: Header, now: float, earlier: int = 0, *, is_from_1_0: bool = False) -> int:
    """Like ``next_mark``, for a history with a new cluster id: return its first revision."""
    at_s = restore_time(header, earlier and time_of(earlier), now)
    return first_revision(header, at_s, counts_from_1970=is_from_1_0 or earlier >= REVISION_EXACT_BELOW)


def is_from_1_0(file: Path) -> bool:
    with file.open("rb") as opened:
        return predates_1_1(opened)


async def _put(storage: Storage, puts: Mapping[bytes, bytes], revision: Revision) -> None:
    """Create keys at the restored history's first ``revision``. Any that they replace must have no lease."""
    for key, value in puts.items():
        await storage.write([*_key_writes(key, Record(revision, revision, 1, 0, value), revision)], sync=True)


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
            writes.append(_lease_write(lease, 1, lease_state.granted_revision))
    if writes:
        await storage.write(writes, sync=True)


_DROPPED = (MEMBERSHIP, MEMBERSHIP_COPY)


@asynccontextmanager
async def _unpacked(file: Path, scratch: Path) -> AsyncIterator[Storage]:
    """Yield a full copy of the snapshot, which is in the directory ``scratch`` meanwhile."""
    shutil.rmtree(scratch, ignore_errors=True)
    await trio.Path(scratch).mkdir(mode=0o700)
    whole = LevelDBStorage(scratch)
    try:
        await _copy(file, whole)
        yield whole
    finally:
        whole.close()
        shutil.rmtree(scratch, ignore_errors=True)


async def _store(storage: Storage, records: Iterator[Write]) -> None:
    """Store a key space, with an empty log."""
    for batch in in_batches(records, BATCH_RECORDS):
        await storage.write(batch, sync=False)
    state = read_state(storage)
    assert state is not None
    await storage.write([trimmed_write(state.applied)], sync=True)


def past(
    whole: Storage,
    at: Revision,
    raise_by: int = 0,
    pause: Pause = Pause(),  # noqa: B008  # immutable
) -> Iterator[Write]:
    """Yield the records of the key space in ``whole`` as of revision ``at``, with the state record last. The
    new revision is ``at + raise_by``; earlier ones cannot be read or used in conditions. If it is raised,
    the history begins with ``pause``."""
    space, begin = Space.load(whole), Revision(at + raise_by)
    bound: dict[int, None] = {}
    start: bytes | None = b""
    while start is not None:
        items, start = space.scan(start, b"", at, _PAGE_KEYS, 1 << 20)
        for key, record in items:
            if not (raise_by and pause.is_dropped(key, record.lease)):
                yield from _key_writes(key, record, at)
                if record.lease:
                    bound[record.lease] = None
    living = {lease for lease, lease_state in space.leases.items() if lease_state.granted_revision <= at}
    for lease in sorted(living | bound.keys()):
        if raise_by and lease == lease_pause.LEASE and lease not in bound:
            continue
        lease_state = space.leases.get(lease)
        ttl_ms = RESTORED_LEASE_TTL_MS if lease_state is None else lease_state.ttl_ms
        granted = at if lease_state is None else min(at, lease_state.granted_revision)
        yield _lease_write(lease, ttl_ms, lease_pause.INHERITED if raise_by else granted)
    if raise_by and (pause_ms := pause.duration_ms(space.leases)):
        yield from _key_writes(
            lease_pause.KEY, Record(begin, begin, 1, lease_pause.LEASE, pause.exempt), begin
        )
        yield _lease_write(lease_pause.LEASE, pause_ms, lease_pause.INHERITED)
    raised = NUMBER.pack(begin) if raise_by else b""
    chain = sha256(b"synod restore" + space.chain + NUMBER.pack(at) + raised).digest()
    applied = first_slot(space.applied) if raise_by else space.applied
    # Every offer decided at or before ``at`` had a lower base revision, so its retries expire.
    state = State(
        applied,
        begin,
        chain,
        compacted=begin,
        forgotten_floor=begin,
        recent_floor=begin,
        settled=applied,
        pages=0,
    )
    yield STATE, state.with_checksum()


def _key_writes(key: bytes, record: Record, at: Revision) -> Iterator[Write]:
    stored = succeed(ABSENT, record.create, record.mod, record.version, record.lease, record.value, at)
    yield CURRENT + key, with_checksum(CURRENT + key, stored[4])
    if record.lease:
        binding = number_key(BINDING, record.lease) + key
        yield binding, with_checksum(binding, b"")


def _lease_write(lease: int, ttl_ms: int, granted_revision: int) -> Write:
    key = number_key(LEASE, lease)
    return key, with_checksum(key, NUMBER.pack(ttl_ms) + NUMBER.pack(granted_revision))
