"""New node folders from a snapshot file: a new cluster with the old one's space.

It is another cluster, with an id of its own: a client or a node of the old one is refused, because
both may live, and their histories part here. The space comes whole, with its history, its leases
and what it remembers of clients. The memberships do not: the new one's first is of the nodes that are made.

**A point in time.** Restored to an older revision, the space is what a reader of that revision saw; what
came after is undone, and its history begins there. Three things are not kept by revision, and are
made so that no promise is broken:

* *what is remembered of clients* is forgotten, and everything first sent before the journal stood at that
  revision is refused as expired: what was decided before is never decided again (``journal.space.sessions``);
* *a lease* that a key is bound to lives on if it lives in the snapshot; else it is granted anew for
  ``RESTORED_LEASE_TTL_MS``, so that the key goes soon if nobody keeps it alive;
* *the chain* starts from a hash of the old one and the revision: the slots in between have no meaning here.

**Old programs.** Where the new cluster is at an address of the old one, programs come that have followed
that one. Those that say of which history they are (``journal.witness``) are refused. To others, revisions of
the old history that came after the backup would soon be revisions of the new one, with other content. So the
revision may be *raised*: the new history begins above all that the old one can have come to. A tail from
before is told that its revision is compacted, an offer whose fate is open that it is expired, and no number
means two things.

**The same id.** A restore that keeps the id keeps every certificate valid. Its history is told from all
others by a mark (``journal.witness``), and begins at a revision that grows with the mark's time: above the
lost history, and above whatever an earlier restore has come to since.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import islice
from pathlib import Path

import trio

from journal.errors import DataFolderError, RevisionCompacted, RevisionInFuture, SnapshotDamaged
from journal.files import sync_path
from journal.paxos.membership import Member, Membership
from journal.snapshots.file import reading
from journal.snapshots.format import Header, read_end
from journal.snapshots.origin import Origin, write_origin
from journal.space import Space
from journal.space.record import ABSENT, succeed
from journal.storage import Storage, Write
from journal.storage.identity import open_folder
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import trimmed_write
from journal.storage.records import (
    BINDING,
    CURRENT,
    LEASE,
    MEMBERSHIP,
    MEMBERSHIP_AGAIN,
    NUMBER,
    STATE,
    number_key,
    seal,
    unseal,
)
from journal.storage.state import State, read_state
from journal.types import NodeId, Revision
from journal.witness import MARKED_AT_MAX, marked_at, new_mark

BATCH_RECORDS = 2_000
RESTORED_LEASE_TTL_MS = 60_000
RAISE_BY = 1_000_000_000
"""More than a journal comes to between two backups: eleven days of a thousand offers a second."""
REVISIONS_A_SECOND = 100_000
"""More than a journal keeps up. Times the seconds since 1970, it is still exact as a float."""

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
    puts: Mapping[bytes, bytes] | None = None,
) -> Header:
    """Make ``folders``, by node, of a new ``cluster`` with the space of ``file``; return its header.

    ``at``: as it was at that revision. ``raise_by``: the new history begins so much above that. Each folder
    is there whole or not at all. ``check`` sees the restored space before any folder is there, and refuses it
    by raising. ``is_presence`` picks the keys that say that a program is connected: none is to the new
    cluster, so their leases expire as soon as it has a leader. ``mark``: from ``next_mark``; the id may
    then be the old one, and ``raise_by`` is set by it. ``puts``: keys that a raised history has from its
    first revision. Raises ``SnapshotDamaged``, ``DataFolderError``, ``RevisionCompacted``,
    ``RevisionInFuture`` or ``OSError``.
    """
    for path in folders.values():
        if path.exists() and any(path.iterdir()):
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
    then = header.revision if at is None else at
    if mark:
        raise_by = marked_at(mark) * REVISIONS_A_SECOND - then
        assert raise_by > 0
    assert raise_by or not puts
    first = Membership(tuple(Member(NodeId(node), endpoint) for node, endpoint in sorted(endpoints.items())))
    for node, path in sorted(folders.items()):
        on_progress(f"node {node}: {path}")
        partial = path.with_name(f".{path.name}.partial")
        if partial.exists():
            shutil.rmtree(partial)
        partial.parent.mkdir(parents=True, exist_ok=True)
        try:
            storage = await open_folder(
                partial, cluster=cluster, node=NodeId(node), create=True, first=first, mark=mark
            )
            try:
                if then == header.revision and not raise_by:
                    await _copy(file, storage)
                else:
                    scratch = partial.with_name(f".{path.name}.scratch")
                    await _copy_past(file, storage, then, raise_by, scratch)
                    await _put(storage, puts or {}, Revision(then + raise_by))
                if is_presence is not None:
                    await _expire(storage, is_presence)
                if check is not None and node == min(folders):
                    check(Space.load(storage))
            finally:
                storage.close()
            if not mark:
                write_origin(partial, Origin(header.cluster, then))
            if path.exists():
                path.rmdir()
            partial.rename(path)
            sync_path(path.parent)
        finally:
            shutil.rmtree(partial, ignore_errors=True)
    return header


def next_mark(header: Header, known: str, now: float) -> str:
    """Return a mark for a restore: later than the snapshot's own and than ``known``, whatever the clock.

    Raises ``DataFolderError`` where no mark is that late.
    """
    last_s = max(header.revision // REVISIONS_A_SECOND, marked_at(known))
    # A clock that is behind does not tell how far the lost history can have come.
    is_behind = now < max(last_s, header.time_ms // 1000)
    at_s = max(int(now), last_s + (RAISE_BY // REVISIONS_A_SECOND if is_behind else 1))
    if at_s > MARKED_AT_MAX:
        why = "this machine's clock is past the year 2128" if now > last_s else "its revision is too high"
        raise DataFolderError(f"the backup cannot be restored under its old id: {why}")
    return new_mark(at_s, secrets.token_bytes(8))


async def _put(storage: Storage, puts: Mapping[bytes, bytes], revision: Revision) -> None:
    """Create keys at the first revision, in the place of any without a lease that have their names."""
    for key, value in puts.items():
        made = succeed(ABSENT, revision, revision, 1, 0, value, revision)
        await storage.write([(CURRENT + key, seal(CURRENT + key, made[4]))], sync=True)


async def _copy(file: Path, storage: Storage) -> None:
    """Store all records of ``file`` but the memberships. The state comes last, by its key."""
    with reading(file) as reader:
        records = (record for record in reader.records() if record[0][:1] not in _DROPPED)
        while batch := list(islice(records, BATCH_RECORDS)):
            for key, value in batch:
                unseal(key, value)
            await storage.write(batch, sync=False)
        state = read_state(storage)
        if state is None or (state.applied, state.chain) != (reader.header.slot, reader.header.chain):
            raise SnapshotDamaged(0, "its state does not match its header", str(file))
        await storage.write([trimmed_write(state.applied)], sync=True)


async def _expire(storage: Storage, picks: Callable[[bytes], bool]) -> None:
    """Leave the leases of some keys 1 ms. The leader then ends them as any other, by a commit."""
    writes: list[Write] = []
    for lease, found in Space.load(storage).leases.items():
        if any(map(picks, found.keys)):
            key = number_key(LEASE, lease)
            writes.append((key, seal(key, NUMBER.pack(1) + NUMBER.pack(found.granted_revision))))
    if writes:
        await storage.write(writes, sync=True)


def comes_back(file: Path, endpoints: Iterable[str]) -> bool:
    """Whether one of ``endpoints`` is an address of the cluster that ``file`` is of: its programs come there.

    Raises ``SnapshotDamaged`` or ``OSError``.
    """
    with file.open("rb") as opened:
        end = read_end(opened)
    old = {endpoint for _first, membership in end.memberships for endpoint in membership.endpoints().values()}
    return not old.isdisjoint(endpoints)


_DROPPED = (MEMBERSHIP, MEMBERSHIP_AGAIN)


async def _copy_past(file: Path, storage: Storage, at: Revision, raise_by: int, scratch: Path) -> None:
    """Store the space as it was at ``at``, read from a copy of the whole in ``scratch``."""
    shutil.rmtree(scratch, ignore_errors=True)
    await trio.Path(scratch).mkdir(mode=0o700)
    whole = LevelDBStorage(scratch)
    try:
        await _copy(file, whole)
        records = past(whole, at, raise_by)
        while batch := list(islice(records, BATCH_RECORDS)):
            await storage.write(batch, sync=False)
        state = read_state(storage)
        assert state is not None
        await storage.write([trimmed_write(state.applied)], sync=True)
    finally:
        whole.close()
        shutil.rmtree(scratch, ignore_errors=True)


def past(whole: Storage, at: Revision, raise_by: int = 0) -> Iterator[Write]:
    """Yield the records of the space in ``whole`` as it was at revision ``at``, the state last.

    With ``raise_by`` it stands so much above ``at``, and nothing below that can be read or built upon.
    """
    space = Space.load(whole)
    bound: dict[int, None] = {}
    start: bytes | None = b""
    while start is not None:
        items, start = space.scan(start, b"", at, _PAGE_KEYS, 1 << 20)
        for key, record in items:
            made = succeed(ABSENT, record.create, record.mod, record.version, record.lease, record.value, at)
            yield CURRENT + key, seal(CURRENT + key, made[4])
            if record.lease:
                bound[record.lease] = None
                binding = number_key(BINDING, record.lease) + key
                yield binding, seal(binding, b"")
    living = {lease for lease, found in space.leases.items() if found.granted_revision <= at}
    for lease in sorted(living | bound.keys()):
        found = space.leases.get(lease)
        ttl_ms = RESTORED_LEASE_TTL_MS if found is None else found.ttl_ms
        granted = at if found is None else min(at, found.granted_revision)
        key = number_key(LEASE, lease)
        yield key, seal(key, NUMBER.pack(ttl_ms) + NUMBER.pack(granted))
    chain = sha256(b"synod restore" + space.chain + NUMBER.pack(at)).digest()
    # What was decided at or before ``at`` had a base below it.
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
    yield STATE, state.seal()
