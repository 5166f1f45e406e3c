"""Creates a snapshot file from the data directories of stopped nodes, even a minority of a lost cluster.

The directories are never modified. The work is done on scratch copies next to the output file, which
hard-link LevelDB's immutable tables if possible. So a node can still be started on its directory afterwards.
``survivors`` has the rules for combining the directories.
"""

import contextlib
import fcntl
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import trio

from journal.commits import outcome_head
from journal.entries import KIND_OFFERS, kind_of, unpack_offers
from journal.errors import DataFolderError, FolderDamaged, ProtocolViolation, RecordDamaged
from journal.limits import Limits
from journal.model.witness import describe_mark
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership
from journal.repair.old_copies import old_copies
from journal.repair.rebuild import check_space, is_key_space_damage, mark, needs_rebuild, rebuild
from journal.repair.replay import Replay
from journal.snapshots.file import SnapshotWriter
from journal.snapshots.format import FORMAT, Header
from journal.snapshots.records import Trailer, unpack_records
from journal.snapshots.serve import Source
from journal.snapshots.survivors import Survivor, could_agree_without, furthest, recover_suffix
from journal.space import Space
from journal.storage.identity import Identity, read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import LogStore
from journal.storage.records import DISOWNED, DISPUTES, OUTCOME, TRANSFER, number_key, verify_checksum
from journal.storage.state import read_state
from journal.types import NodeId, Revision, Slot
from journal.util.files import exists, is_dir, is_file
from journal.util.lazy import dataclass

_TABLES = (".ldb", ".sst")
_LOOK_BACK_SLOTS = 1_000
"""The number of slots to search backwards for the last entry with a timestamp."""
OnProgress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class DirectorySummary:
    """The node, applied slot and revision found in one data directory."""

    path: Path
    node: NodeId
    slot: Slot
    revision: Revision


@dataclass(frozen=True, slots=True)
class Salvage:
    """A report on a snapshot made from stopped nodes' directories: what it holds, and what it may lack."""

    header: Header
    records: int
    bytes: int
    folders: tuple[DirectorySummary, ...]
    undecided: int
    """How many of the last revisions come from entries that were accepted but not known to be chosen."""
    others: tuple[NodeId, ...]
    """The voters whose directory is missing, an old copy or disowned, if they formed a quorum and so could
    have chosen more. If this and ``diverged`` are empty, no acknowledged write is lost."""
    old_copies: Mapping[NodeId, NodeId]
    """Maps each node whose directory is an outdated copy to a node that has seen it further ahead."""
    last_ms: int
    """The time of the last entry, by the clock of its leader; 0 if unknown."""
    damaged: Slot | None
    """The corrupt slot, if any, at which recovery stopped."""
    disowned: tuple[NodeId, ...]
    """The nodes whose directory records that they no longer participate."""
    diverged: tuple[NodeId, ...]
    """The nodes whose directory records that a peer, or a majority, has another history."""


@dataclass(slots=True)
class _Opened:
    path: Path
    storage: LevelDBStorage
    identity: Identity
    survivor: Survivor
    revision: Revision
    synced: int


async def save_folders(
    folders: Sequence[Path], file: Path, on_progress: OnProgress = lambda _text: None
) -> Salvage:
    """Write a snapshot of the history recovered from ``folders``, which belong to different cluster members.

    Raises ``DataFolderError`` if a directory is invalid or its node is running. Also raises
    ``FolderDamaged``, ``RecordDamaged``, ``StorageFailed`` or ``OSError``.
    """
    scratch = file.with_name(f".{file.name}.scratch-{os.getpid()}")
    opened: list[_Opened] = []
    try:
        scratch.mkdir(mode=0o700)  # it holds copies of the folders
        for number, folder in enumerate(folders):
            on_progress(str(folder))
            copy = scratch / str(number)
            await trio.to_thread.run_sync(_copy_directory, folder, copy)
            opened.append(await _open(folder, copy))
            _require_one_cluster(opened)
        return await _save(opened, file, on_progress)
    finally:
        for directory in opened:
            directory.storage.close()
        shutil.rmtree(scratch, ignore_errors=True)


def _copy_directory(folder: Path, copy: Path) -> None:
    """Copy ``folder`` to ``copy``. Raises ``DataFolderError`` if it is not a data directory, or is in use."""
    if not exists(folder / "CURRENT"):
        nodes = sorted(path.parent.name for path in folder.glob("*/CURRENT")) if is_dir(folder) else []
        inside = f"; it contains nodes' directories: {', '.join(nodes)}" if nodes else ""
        raise DataFolderError(f"{folder} is not the data directory of a node{inside}")
    copy.mkdir()
    with _locked(folder):
        for path in sorted(folder.iterdir()):
            if not is_file(path) or path.name == "LOCK":
                continue
            if path.suffix in _TABLES:
                with contextlib.suppress(OSError):  # a different file system, or no hard links
                    os.link(path, copy / path.name)
                    continue
            shutil.copyfile(path, copy / path.name)


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Hold LevelDB's lock on ``folder``, which a running node would hold."""
    try:
        lock = (folder / "LOCK").open("r+b")
    except FileNotFoundError:  # a copy without a lock file: no node is running on it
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
    """Open the scratch ``copy`` of a data directory, and recover its state as its node would at startup."""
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
        recovery = LogStore(storage, Limits()).recover(applied, first, Limits().window_slots_max)
        survivor = Survivor(identity.node, applied, recovery.accepted, recovery.lost, recovery.memberships)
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
        slot = min(other.survivor.applied, last.survivor.applied)
        if len({_chain_at(other.storage, slot), _chain_at(last.storage, slot)} - {None}) > 1:
            raise DataFolderError(
                f"{last.path} and {other.path} hold different histories at slot {slot}, which cannot be"
                " merged: choose one of them"
            )


def _chain_at(storage: LevelDBStorage, slot: Slot) -> bytes | None:
    """Return a directory's chain after ``slot``; None if that slot is trimmed, or its record is damaged."""
    with contextlib.suppress(RecordDamaged):
        if (state := read_state(storage)) is not None and state.applied == slot:
            return state.chain
        if (raw := storage.get(key := number_key(OUTCOME, slot))) is not None:
            return outcome_head(verify_checksum(key, raw)).chain
    return None


async def _save(opened: Sequence[_Opened], file: Path, on_progress: OnProgress) -> Salvage:
    survivors = [member.survivor for member in opened]
    best = opened[survivors.index(furthest(survivors))]
    first = best.identity.first
    assert first is not None
    storage, identity = best.storage, best.identity
    try:
        try:
            last_ms = await _fold_accepted(best, survivors)
            header, records, size = await _write(storage, identity, first, file, on_progress)
        except RecordDamaged as error:
            if not is_key_space_damage(error):
                raise
            on_progress(f"{best.path}: the space is damaged, and is rebuilt from the log")
            await mark(storage)
            folded, previously_applied = await rebuild(storage, Limits())
            if folded < previously_applied:  # the log does not reach back far enough
                raise
            last_ms = await _fold_accepted(best, survivors)
            header, records, size = await _write(storage, identity, first, file, on_progress)
    except RecordDamaged as error:
        why = str(error).removeprefix(f"record {error.key!r} is damaged: ")
        raise RecordDamaged(error.key, f"{why} ({best.path})") from None
    memberships = LogStore(storage, Limits()).recover(header.slot, first, header.window_slots_max).memberships
    old = old_copies({member.identity.node: (member.storage, member.synced) for member in opened})
    disowned, diverged = _having(DISOWNED, opened), _having(DISPUTES, opened)
    current = [member.identity.node for member in opened if member.identity.node not in {*old, *disowned}]
    others = could_agree_without(current, memberships, Slot(header.slot + 1))
    facts = [
        DirectorySummary(member.path, member.identity.node, member.survivor.applied, member.revision)
        for member in opened
    ]
    damaged = recover_suffix(survivors).damaged
    undecided = header.revision - best.revision
    return Salvage(
        header, records, size, tuple(facts), undecided, others, old, last_ms, damaged, disowned, diverged
    )


def _having(key: bytes, opened: Sequence[_Opened]) -> tuple[NodeId, ...]:
    """Return the nodes whose directory has a record. It is not decoded, so a damaged one counts too."""
    return tuple(sorted(member.identity.node for member in opened if member.storage.get(key) is not None))


async def _fold_accepted(best: _Opened, survivors: Sequence[Survivor]) -> int:
    """Fold the accepted entries after the applied slot. Return the time of the last entry."""
    storage, limits = best.storage, Limits()
    check_space(storage)
    space = Space.load(storage, log_reach_bytes=limits.log_reach_bytes)
    log, replay = LogStore(storage, limits), Replay(space, storage)
    last_ms = 0
    for entry in recover_suffix(survivors).entries:
        if entry.slot <= space.applied:
            continue
        await storage.write(log.writes_for(Effects(accepted=[entry])), sync=False)
        last_ms = (await replay.fold(entry.slot, entry.value)).time_ms or last_ms
    await replay.flush()
    return last_ms or _last_time(log, space.applied)


def _last_time(log: LogStore, applied: Slot) -> int:
    """Return the timestamp of the last entry with offers, or 0 if none is found in the log."""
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
            return header, Trailer.unpack(end).records, writer.bytes
    finally:
        source.close()
