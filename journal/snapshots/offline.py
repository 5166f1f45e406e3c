"""A snapshot file from the data folders of nodes that do not run, be they all that is left of a cluster.

The folders are not written to: what is done is done to copies beside the file, which share the tables with
them where the file system can (LevelDB never changes a table). So a node may be started on its folder
afterwards, and what was tried here costs nothing. The rules are in ``survivors``.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import trio

from journal.entries import KIND_OFFERS, kind_of, unpack_offers
from journal.errors import DataFolderError, FolderDamaged, ProtocolViolation, RecordDamaged
from journal.lazy import dataclass
from journal.limits import Limits
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership
from journal.repair.old_copies import old_copies
from journal.repair.rebuild import check_space, is_of_space, mark, needs_rebuild, rebuild
from journal.snapshots.file import SnapshotWriter
from journal.snapshots.format import FORMAT, Header
from journal.snapshots.records import End, unpack_records
from journal.snapshots.serve import Source
from journal.snapshots.survivors import Survivor, could_agree_without, furthest, rest
from journal.space import Space
from journal.storage.identity import Identity, read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import LogStore
from journal.storage.records import TRANSFER
from journal.storage.state import read_state
from journal.types import NodeId, Revision, Slot
from journal.witness import describe_mark

_TABLES = (".ldb", ".sst")
_LOOK_BACK_SLOTS = 1_000
"""So far the last entry with a time is looked for."""
OnProgress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class FolderFacts:
    """What one folder had."""

    path: Path
    node: NodeId
    slot: Slot
    revision: Revision


@dataclass(frozen=True, slots=True)
class Salvage:
    """What was saved, and what may be missing in it."""

    header: Header
    records: int
    bytes: int
    folders: tuple[FolderFacts, ...]
    undecided: int
    """So many of the last revisions are of entries that were accepted and not known to be chosen."""
    others: tuple[NodeId, ...]
    """The nodes that could have agreed on more without those of the folders (old copies do not count); none:
    nothing acknowledged is missing."""
    old_copies: Mapping[NodeId, NodeId]
    """The nodes whose folder was put back from an old copy, each with one whose folder knows better."""
    last_ms: int
    """When the last entry was written, by the clock of who led then; 0: that is not known."""
    damaged: Slot | None
    """What follows from this slot on could not be read."""


@dataclass(slots=True)
class _Opened:
    path: Path
    storage: LevelDBStorage
    identity: Identity
    survivor: Survivor
    revision: Revision
    synced: int
    """Batches that were synced in it."""


async def save_folders(
    folders: Sequence[Path], file: Path, on_progress: OnProgress = lambda _text: None
) -> Salvage:
    """Write a snapshot of all that ``folders``, each of another node of one cluster, tell together.

    Raises ``DataFolderError`` where a folder is not such a one, or its node runs; ``FolderDamaged``,
    ``RecordDamaged``, ``StorageFailed`` or ``OSError``.
    """
    scratch = file.with_name(f".{file.name}.scratch-{os.getpid()}")
    opened: list[_Opened] = []
    try:
        scratch.mkdir(mode=0o700)  # it holds copies of the folders
        for number, folder in enumerate(folders):
            on_progress(str(folder))
            copy = scratch / str(number)
            await trio.to_thread.run_sync(_borrow, folder, copy)
            opened.append(await _open(folder, copy))
            _require_one_cluster(opened)
        return await _save(opened, file, on_progress)
    finally:
        for each in opened:
            each.storage.close()
        shutil.rmtree(scratch, ignore_errors=True)


def _borrow(folder: Path, copy: Path) -> None:
    """Make ``copy`` hold what ``folder`` does. Raises ``DataFolderError`` where it is no data, or in use."""
    if not (folder / "CURRENT").exists():
        nodes = sorted(path.parent.name for path in folder.glob("*/CURRENT")) if folder.is_dir() else []
        inside = f"; it contains nodes' directories: {', '.join(nodes)}" if nodes else ""
        raise DataFolderError(f"{folder} is not the data directory of a node{inside}")
    copy.mkdir()
    with _locked(folder):
        for path in sorted(folder.iterdir()):
            if not path.is_file() or path.name == "LOCK":
                continue
            if path.suffix in _TABLES:
                with contextlib.suppress(OSError):  # another file system, or one without links
                    os.link(path, copy / path.name)
                    continue
            shutil.copyfile(path, copy / path.name)


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Hold the lock that LevelDB holds while a node runs."""
    try:
        lock = (folder / "LOCK").open("r+b")
    except FileNotFoundError:  # a copy without it: nobody runs there
        yield
        return
    except PermissionError:
        raise DataFolderError(
            f"{folder} cannot be locked: run this as the user that the node runs as"
        ) from None
    with lock:
        try:
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            raise DataFolderError(
                f"{folder} is locked: its node is running. Stop it first, or save from the running cluster"
            ) from None
        yield


async def _open(folder: Path, copy: Path) -> _Opened:
    """Open a copy, and look at it as its node would."""
    try:
        storage = await trio.to_thread.run_sync(lambda: LevelDBStorage(copy, create=False))
    except FolderDamaged as error:
        raise FolderDamaged(str(error).replace(str(copy), str(folder))) from None
    try:
        synced = storage.synced
        identity = read_identity(storage, str(folder))
        if identity is None:
            raise DataFolderError(f"{folder} holds no identity: it is not a node's data directory")
        if needs_rebuild(storage):
            await rebuild(storage, Limits())
        if storage.get(TRANSFER) is not None:
            raise DataFolderError(
                f"{folder} has an incomplete state: its node was fetching or installing a snapshot"
            )
        state = read_state(storage)
        applied = Slot(0) if state is None else state.applied
        first = identity.first
        if first is None:
            raise DataFolderError(f"{folder} does not record the initial members: start its node once")
        found = LogStore(storage, Limits()).recover(applied, first, Limits().window_slots_max)
        survivor = Survivor(identity.node, applied, found.accepted, found.lost, found.memberships)
        revision = Revision(0 if state is None else state.revision)
        return _Opened(folder, storage, identity, survivor, revision, synced)
    except BaseException:
        storage.close()
        raise


def _require_one_cluster(opened: Sequence[_Opened]) -> None:
    *others, last = opened
    for other in others:
        if other.identity.cluster != last.identity.cluster:
            raise DataFolderError(
                f"{last.path} belongs to cluster {last.identity.cluster!r}, but {other.path} to"
                f" {other.identity.cluster!r}"
            )
        if other.identity.mark != last.identity.mark:
            raise DataFolderError(
                f"{last.path} holds {describe_mark(last.identity.mark)}, but {other.path}"
                f" {describe_mark(other.identity.mark)}"
            )
        if other.identity.node == last.identity.node:
            raise DataFolderError(f"{last.path} and {other.path} both belong to node {last.identity.node}")


async def _save(opened: Sequence[_Opened], file: Path, on_progress: OnProgress) -> Salvage:
    survivors = [each.survivor for each in opened]
    best = opened[survivors.index(furthest(survivors))]
    first = best.identity.first
    assert first is not None
    storage = best.storage
    try:
        try:
            last_ms = await _go_on(best, survivors)
            header, records, size = await _write(storage, best.identity, first, file, on_progress)
        except RecordDamaged as error:
            if not is_of_space(error):
                raise
            on_progress(f"{best.path}: the space is damaged, and is rebuilt from the log")
            await mark(storage)
            folded, stood = await rebuild(storage, Limits())
            if folded < stood:  # the log does not reach back so far
                raise
            last_ms = await _go_on(best, survivors)
            header, records, size = await _write(storage, best.identity, first, file, on_progress)
    except RecordDamaged as error:
        why = str(error).removeprefix(f"record {error.key!r} is damaged: ")
        raise RecordDamaged(error.key, f"{why} ({best.path})") from None
    memberships = LogStore(storage, Limits()).recover(header.slot, first, header.window_slots_max).memberships
    old = old_copies({each.identity.node: (each.storage, each.synced) for each in opened})
    whole = [each.identity.node for each in opened if each.identity.node not in old]
    others = could_agree_without(whole, memberships, Slot(header.slot + 1))
    facts = [
        FolderFacts(each.path, each.identity.node, each.survivor.applied, each.revision) for each in opened
    ]
    damaged = rest(survivors).damaged
    undecided = header.revision - best.revision
    return Salvage(header, records, size, tuple(facts), undecided, others, old, last_ms, damaged)


async def _go_on(best: _Opened, survivors: Sequence[Survivor]) -> int:
    """Fold what was accepted behind what is folded; return when the last entry was written."""
    storage, limits = best.storage, Limits()
    check_space(storage)
    space = Space.load(storage, log_reach_bytes=limits.log_reach_bytes)
    log = LogStore(storage, limits)
    last_ms = 0
    for entry in rest(survivors).entries:
        if entry.slot <= space.applied:
            continue
        folded = space.fold(entry.slot, entry.value)
        await storage.write([*log.writes_for(Effects(accepted=[entry])), *folded.writes], sync=False)
        space.flushed(folded.slot)
        last_ms = folded.time_ms or last_ms
    return last_ms or _last_time(log, space.applied)


def _last_time(log: LogStore, applied: Slot) -> int:
    """Return when the last entry of offers was written; 0 where the log does not say."""
    for slot in range(applied, max(0, applied - _LOOK_BACK_SLOTS), -1):
        with contextlib.suppress(RecordDamaged, ProtocolViolation):
            for entry in log.read(Slot(slot), Slot(slot), 1):
                if kind_of(entry.value) == KIND_OFFERS:
                    return unpack_offers(entry.value)[0]
    return 0


async def _write(
    storage: LevelDBStorage, identity: Identity, first: Membership, file: Path, on_progress: OnProgress
) -> tuple[Header, int, int]:
    limits, state = Limits(), read_state(storage)
    if state is None:
        raise DataFolderError("none of the directories holds a state: nothing was ever committed there")
    header = Header(
        FORMAT,
        identity.cluster,
        identity.node,
        state.applied,
        state.revision,
        state.chain,
        state.compacted,
        limits.window_slots_max,
        time.time_ns() // 1_000_000,
    )
    source = Source(storage.view(), state, first, limits.window_slots_max)
    try:
        with SnapshotWriter(file) as writer:
            writer.header(header)
            after, end = b"", b""
            while not end:
                packed, end = source.chunk(after, limits.snapshot_chunk_bytes_max)
                writer.records(packed)
                if packed:
                    after = unpack_records(packed)[-1][0]
                on_progress(f"{writer.bytes >> 20} MiB")
                await trio.lowlevel.checkpoint()
            writer.end(end)
            return header, End.unpack(end).records, writer.bytes
    finally:
        source.close()
