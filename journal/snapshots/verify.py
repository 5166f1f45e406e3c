"""Offline integrity check of a data directory or a snapshot file.

The checks, and what each detects:

* Every record's checksum: flipped bits, and records under the wrong key.
* The identity and state records must decode.
* The hash chain: each slot's outcome must follow from the previous one and the log entry, up to the state
  record. This detects a substituted entry or outcome, even one with a valid checksum.
* Replay: if the log starts at slot 1, folding it again must produce identical records. This detects a record
  that was lost, added or never written.
* References: missing or orphaned older versions, mismatches between keys and leases, live keys that the index
  does not list, and missing log records at or below the applied slot.

It only reads. A data directory must not be in use.
"""

import tempfile
from collections.abc import Callable, Iterator
from dataclasses import field
from hashlib import sha256
from pathlib import Path
from struct import Struct

from journal.commits import OUTCOME_HEAD, Outcome, outcome_head
from journal.errors import DataFolderError, JournalError, ProtocolViolation, RecordDamaged, SnapshotDamaged
from journal.repair.replay import Replay
from journal.snapshots.file import reading
from journal.snapshots.records import FAMILIES, walk
from journal.snapshots.records import history as whole_history
from journal.space import Space, moves
from journal.space.older import unpack_page
from journal.space.record import BOUND_TO, MODIFIED, ORDINAL, PAYLOAD, VERSION, Stored, decode, parse
from journal.space.slots import CHAIN_START
from journal.space.spans import StoredIndex
from journal.space.unstored import present, settled_state
from journal.storage import Storage, records
from journal.storage.batches import in_batches
from journal.storage.identity import read_identity
from journal.storage.leveldb import LevelDBStorage
from journal.storage.records import family_end, number_key, number_of, verify_checksum
from journal.storage.state import State, read_state
from journal.types import Slot
from journal.util.files import exists, is_dir
from journal.util.lazy import dataclass

FINDINGS_MAX = 100
"""This many problems are reported in full; the rest are only counted."""

NAMES = {
    records.IDENTITY: "identity",
    records.PEER: "peer",
    records.DISOWNED: "disowned",
    records.STARTS: "starts",
    records.KNOWN: "storage position of a member",
    records.PROMISED: "promise",
    records.PROMISED_COPY: "promise (copy)",
    records.ACCEPTED: "log",
    records.IDENTIFIER: "log identifier",
    records.MEMBERSHIP: "membership",
    records.MEMBERSHIP_COPY: "membership (copy)",
    records.REBUILD: "rebuild",
    records.STATE: "state",
    records.CURRENT: "key",
    records.HISTORY: "history",
    records.ENDED: "history in the log",
    records.OUTCOME: "outcome",
    records.RECENT: "recent keys",
    records.SPANS: "index of live keys",
    records.SUMMARY: "summary of the log",
    records.SESSION: "session",
    records.LEASE: "lease",
    records.BINDING: "binding",
    records.SWEPT: "compaction",
    records.TRIMMED: "trimmed",
    records.STAGED: "staged",
    records.TRANSFER: "transfer",
}

_BALLOT_BYTES = 12
_SLOT_AND_LENGTH = Struct(">QQ")
_BATCH = 2_000
OnProgress = Callable[[str], None]


@dataclass(slots=True)
class Report:
    """The result of a verification: the checks performed and the problems found."""

    name: str
    kind: str
    """What was verified: ``folder`` (a data directory) or ``snapshot``."""
    facts: dict[str, object] = field(default_factory=dict)
    records: int = 0
    checked: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    """The checks that were skipped, with reasons."""
    findings: list[str] = field(default_factory=list)
    more: int = 0
    """The number of problems found beyond the ``FINDINGS_MAX`` that are listed."""

    def find(self, text: str) -> None:
        if len(self.findings) < FINDINGS_MAX:
            self.findings.append(text)
        else:
            self.more += 1

    @property
    def is_whole(self) -> bool:
        return not self.findings


async def verify(path: Path, on_progress: OnProgress = lambda _text: None) -> Report:
    """Verify a snapshot file or a node's data directory. Raises ``DataFolderError`` or ``OSError`` if
    ``path`` cannot be opened as either."""
    if _is_file(path):
        return await verify_file(path, on_progress)
    report = Report(str(path), "folder")
    try:
        storage = LevelDBStorage(path, create=False)
    except DataFolderError:
        raise
    except JournalError as error:
        report.find(f"LevelDB cannot open it: {error}")
        return report
    try:
        await verify_folder(storage, report, on_progress)
    finally:
        storage.close()
    return report


def _is_file(path: Path) -> bool:
    if is_dir(path) and not exists(path / "CURRENT"):
        raise DataFolderError(f"{path} holds no data: it is neither a node's directory nor a snapshot")
    return not is_dir(path)


async def verify_file(path: Path, on_progress: OnProgress = lambda _text: None) -> Report:
    """Verify a snapshot file: its blocks and trailer, and then its records as a key space."""
    report = Report(str(path), "snapshot")
    with tempfile.TemporaryDirectory(prefix="synod-verify-") as scratch:
        storage = LevelDBStorage(Path(scratch) / "db")
        try:
            on_progress("blocks")
            with reading(path) as reader:
                header = reader.header
                report.facts = {
                    "cluster": header.cluster,
                    "node": header.node,
                    "revision": header.revision,
                    "compacted": header.compacted,
                    "slot": header.slot,
                    "chain": header.chain.hex(),
                    "time_ms": header.time_ms,
                }
                for batch in in_batches(reader.records(), _BATCH):
                    await storage.write(batch, sync=False)
            report.checked.append("blocks, count and overall checksum")
            state = _verify_records(storage, report, set(FAMILIES))
            if state is not None and (state.applied, state.revision, state.chain, state.compacted) != (
                header.slot,
                header.revision,
                header.chain,
                header.compacted,
            ):
                report.find("its header does not match its state")
            on_progress("references")
            _verify_references(storage, report, state)
        except SnapshotDamaged as error:
            report.find(f"at byte {error.position}: {error.why}")
        finally:
            storage.close()
    return report


async def verify_folder(
    storage: Storage, report: Report, on_progress: OnProgress = lambda _text: None
) -> None:
    """Verify a node's storage without modifying it, and add the results to ``report``."""
    on_progress("records")
    try:
        state = _verify_records(storage, report, set(NAMES))
        _verify_identity(storage, report)
        if storage.get(records.TRANSFER) is not None:
            report.skipped.append("chain, fold and references: a snapshot is being fetched or installed")
            return
        if storage.get(records.REBUILD) is not None:
            report.skipped.append("chain, fold and references: the space is being rebuilt")
            return
        on_progress("chain")
        is_whole_log = _verify_chain(storage, report, state)
        on_progress("references")
        _verify_references(storage, report, state)
        if is_whole_log and state is not None:
            on_progress("fold")
            await _verify_fold(storage, report, state)
        elif state is not None:
            report.skipped.append("fold: the log does not reach back to slot 1")
    except JournalError as error:  # LevelDB itself cannot read a part of it
        report.find(str(error))


# -- records -----------------------------------------------------------------------------------


def _describe_key(key: bytes) -> str:
    name = NAMES.get(key[:1], "unknown")
    rest = key[1:]
    by_slot = (
        records.ACCEPTED,
        records.IDENTIFIER,
        records.OUTCOME,
        records.RECENT,
        records.MEMBERSHIP,
        records.MEMBERSHIP_COPY,
    )
    if key[:1] in by_slot and len(rest) == 8:
        return f"{name} of slot {number_of(key)}"
    if key[:1] == records.ENDED and len(rest) == 8:
        return f"{name} of the slot of revision {number_of(key)}"
    if key == records.SUMMARIZED:
        return "progress of the log's summaries"
    if key[:1] == records.SUMMARY and len(rest) == 8:
        return f"{name} up to revision {number_of(key)}"
    if key[:1] == records.HISTORY and len(rest) >= 8:
        return f"{name} of {rest[8:]!r} up to revision {number_of(key[:9])}"
    return f"{name} {rest!r}" if rest else name


def _verify_records(storage: Storage, report: Report, known: set[bytes]) -> State | None:
    """Verify every record's key prefix and checksum. Return the state record, if it is readable."""
    damaged = 0
    for key, raw in storage.iterate(b"", None):
        report.records += 1
        if key[:1] not in known:
            report.find(f"{_describe_key(key)}: no record of this kind belongs here ({key[:40]!r})")
            continue
        try:
            verify_checksum(key[1:] if key[:1] == records.STAGED else key, raw)
        except RecordDamaged as error:
            damaged += 1
            report.find(f"{_describe_key(key)}: {str(error).partition(': ')[2]}")
    report.checked.append(f"the checksums of {report.records} records")
    try:
        state = read_state(storage)
    except JournalError as error:
        report.find(f"state: {error}")
        return None
    if state is not None:
        report.facts |= {
            "revision": state.revision,
            "compacted": state.compacted,
            "slot": state.applied,
            "chain": state.chain.hex(),
        }
    return state


def _verify_identity(storage: Storage, report: Report) -> None:
    try:
        identity = read_identity(storage, report.name)
        if identity is None:
            report.find("identity: it is missing")
        else:
            report.facts |= {"cluster": identity.cluster, "node": identity.node}
    except JournalError as error:
        report.find(f"identity: {error}")


def _payload(storage: Storage, key: bytes) -> bytes | None:
    """Return a record's payload, or None if it is missing or corrupt (which is already reported)."""
    raw = storage.get(key)
    try:
        return None if raw is None else verify_checksum(key, raw)
    except RecordDamaged:
        return None


# -- the chain ------------------------------------------------------------------------------------


def _verify_chain(storage: Storage, report: Report, state: State | None) -> bool:
    """Verify the hash chain slot by slot. Return whether the log is complete from slot 1 on."""
    applied = 0 if state is None else state.applied
    first = applied + 1
    for key, _raw in storage.iterate(records.OUTCOME, family_end(records.OUTCOME)):
        first = min(first, int(number_of(key)))
        break
    report.facts["log_first"] = first
    for key, _raw in storage.iterate(number_key(records.OUTCOME, applied + 1), family_end(records.OUTCOME)):
        report.find(f"{_describe_key(key)}: it is above the applied slot {applied}")
    for family in (records.ACCEPTED, records.IDENTIFIER):
        for key, _raw in storage.iterate(family, number_key(family, first)):
            report.find(f"{_describe_key(key)}: it is below the first outcome, of slot {first}")
    before: Outcome | None = Outcome(CHAIN_START, 0, 0, b"") if first == 1 else None  # type: ignore[arg-type]
    is_whole = first == 1
    checked = 0
    for slot in range(first, applied + 1):
        outcome, entry = _outcome(storage, report, slot), _entry(storage, report, slot)
        if outcome is None or entry is None:
            is_whole = False
        elif before is not None:
            checked += 1
            _verify_link(report, Slot(slot), before, outcome, entry)
        before = outcome
    last = None if state is None else (state.chain, state.revision)
    if first <= applied and before is not None and (before.chain, before.after) != last:
        report.find(f"state: its chain and revision are not those of the outcome of slot {applied}")
    report.checked.append(f"the chain over {checked} slots")
    return is_whole


def _outcome(storage: Storage, report: Report, slot: int) -> Outcome | None:
    key = number_key(records.OUTCOME, slot)
    payload = _payload(storage, key)
    try:
        if payload is not None:
            return outcome_head(payload)
    except ProtocolViolation as error:
        report.find(f"{_describe_key(key)}: {error}")
        return None
    if storage.get(key) is None:
        report.find(f"{_describe_key(key)}: it is missing")
    return None


def _entry(storage: Storage, report: Report, slot: int) -> bytes | None:
    key = number_key(records.ACCEPTED, slot)
    payload = _payload(storage, key)
    if payload is not None:
        return payload[_BALLOT_BYTES:]
    if storage.get(key) is None:
        report.find(f"{_describe_key(key)}: it is missing, though the slot is folded")
    return None


def _verify_link(report: Report, slot: Slot, before: Outcome, outcome: Outcome, entry: bytes) -> None:
    if outcome.before != before.after:
        report.find(f"outcome of slot {slot}: it starts at revision {outcome.before}, not {before.after}")
        return
    link = sha256(OUTCOME_HEAD.pack(before.chain, outcome.before, outcome.after))
    link.update(_SLOT_AND_LENGTH.pack(slot, len(entry)))
    link.update(entry)
    link.update(outcome.body)
    if link.digest() != outcome.chain:
        report.find(f"slot {slot}: entry and outcome do not give the chain that the outcome names")


# -- references -----------------------------------------------------------------------------------


def _verify_references(storage: Storage, report: Report, state: State | None) -> None:
    if state is None:
        for key, _raw in walk(storage, families=FAMILIES):
            report.find(f"{_describe_key(key)}: it exists without a state record")
        return
    referenced: dict[tuple[bytes, int], int] = {}  # (key, end revision) -> the expected ordinal
    bound: dict[bytes, int] = {}
    index = StoredIndex(storage)
    for key, raw in _present(storage, report):
        record = _decoded(report, key, raw)
        if record is None:
            continue
        _note_predecessor(referenced, key[1:], record, state)
        for error in index.errors(key[1:], record):
            report.find(f"{_describe_key(error.key)}: {str(error).partition(': ')[2]}")
        if record[MODIFIED] > state.revision:
            report.find(
                f"{_describe_key(key)}: it was modified at revision {record[MODIFIED]}, after the state's"
            )
        if record[BOUND_TO]:
            bound[key[1:]] = record[BOUND_TO]
    history: dict[tuple[bytes, int], int] = {}
    for key, raw in storage.iterate(records.HISTORY, family_end(records.HISTORY)):
        record = _decoded(report, key, raw)
        end = int(number_of(key[:9]))
        if end > state.revision and record is not None and _is_early_copy(storage, key[9:], record):
            continue
        if record is not None:
            _note_predecessor(referenced, key[9:], record, state)
            history[key[9:], end] = record[ORDINAL]
        else:
            history[key[9:], end] = -1
    _verify_pages(storage, report, state, referenced, history)
    for (name, end), ordinal in referenced.items():
        stored_ordinal = history.pop((name, end), None)
        if stored_ordinal is None:
            report.find(
                f"history of {name!r} up to revision {end}: it is missing, though a record leads to it"
            )
        elif stored_ordinal not in (ordinal, -1):
            report.find(
                f"history of {name!r} up to revision {end}: it is record {stored_ordinal}, not {ordinal}"
            )
    for (name, end), ordinal in history.items():
        if end > state.compacted and ordinal != -1:
            report.find(f"history of {name!r} up to revision {end}: no record leads to it")
    _verify_leases(storage, report, bound)
    report.checked.append("references between history, leases and keys")


def _is_early_copy(storage: Storage, key: bytes, record: Stored) -> bool:
    """Return whether ``record`` may have been copied to the history for a slot that is not stored yet."""
    payload = record[PAYLOAD]
    return len(payload) >= moves.VALUE_BYTES_MIN and payload == _payload(storage, records.CURRENT + key)


def _present(storage: Storage, report: Report) -> Iterator[tuple[bytes, bytes]]:
    """Yield the current record of each key, including those stored only in the log."""
    try:
        yield from present(storage)
    except RecordDamaged as error:
        report.find(
            f"{_describe_key(error.key)}: current versions are read from it,"
            f" and {str(error).partition(': ')[2]}"
        )


def _verify_pages(
    storage: Storage,
    report: Report,
    state: State,
    referenced: dict[tuple[bytes, int], int],
    history: dict[tuple[bytes, int], int],
) -> None:
    """Add the older versions whose values are in the log to ``history``, and check that they are readable."""
    try:
        for key, raw in storage.iterate(
            number_key(records.ENDED, state.compacted + 1), family_end(records.ENDED)
        ):
            page = unpack_page(key, raw)
            for name, end, head in zip(page.keys, page.ends, page.heads, strict=True):
                record = parse(head)
                if end > state.compacted:
                    _note_predecessor(referenced, name, record, state)
                    history[name, end] = record[ORDINAL]
        for _record in whole_history(storage):
            pass
    except RecordDamaged as error:
        report.find(
            f"{_describe_key(error.key)}: an older version is read from it,"
            f" and {str(error).partition(': ')[2]}"
        )


def _decoded(report: Report, key: bytes, raw: bytes) -> Stored | None:
    try:
        verify_checksum(key, raw)
    except RecordDamaged:
        return None  # already reported
    try:
        return decode(key, raw)
    except RecordDamaged as error:
        report.find(f"{_describe_key(key)}: {error}")
        return None


def _note_predecessor(
    referenced: dict[tuple[bytes, int], int], key: bytes, record: Stored, state: State
) -> None:
    """Note the older version that ``record`` replaced, which must exist unless it is compacted."""
    if record[ORDINAL] > 1 and record[MODIFIED] > state.compacted:
        referenced[key, record[MODIFIED]] = record[ORDINAL] - 1


def _verify_leases(storage: Storage, report: Report, bound: dict[bytes, int]) -> None:
    leases = {int(number_of(key)) for key, _raw in storage.iterate(records.LEASE, family_end(records.LEASE))}
    for key, _raw in storage.iterate(records.BINDING, family_end(records.BINDING)):
        lease, name = int(records.NUMBER.unpack_from(key, 1)[0]), key[9:]
        if lease not in leases:
            report.find(f"binding of {name!r} to lease {lease}: there is no such lease")
        if bound.pop(name, None) != lease:
            report.find(f"binding of {name!r} to lease {lease}: the key is not bound to it")
    for name, lease in bound.items():
        report.find(f"key {name!r}: it is bound to lease {lease}, but there is no record of that")


# -- the fold -------------------------------------------------------------------------------------


async def _verify_fold(storage: Storage, report: Report, state: State) -> None:
    """Fold the whole log into an empty key space, and compare that with ``storage`` record by record."""
    with tempfile.TemporaryDirectory(prefix="synod-verify-") as scratch:
        replayed = LevelDBStorage(Path(scratch) / "db")
        try:
            replay = Replay(Space(replayed), replayed)
            for slot in range(1, state.applied + 1):
                entry = _payload(storage, number_key(records.ACCEPTED, slot))
                assert entry is not None, "the log was found whole"
                try:
                    await replay.fold(Slot(slot), entry[_BALLOT_BYTES:])
                except JournalError as error:
                    report.find(f"slot {slot}: it cannot be folded: {error}")
                    return
            await replay.flush()
            _compare(storage, replayed, report, state)
        finally:
            replayed.close()
    report.checked.append(f"the fold of {state.applied} slots")


def _compare(storage: Storage, replayed: Storage, report: Report, state: State) -> None:
    families = [family for family in FAMILIES if family not in (records.SWEPT, records.STATE)]
    stored = _intact(walk(storage, families=families), report)
    expected = walk(replayed, families=families)
    actual_record, expected_record = next(stored, None), next(expected, None)
    while actual_record is not None or expected_record is not None:
        if expected_record is None or (actual_record is not None and actual_record[0] < expected_record[0]):
            assert actual_record is not None
            report.find(f"{_describe_key(actual_record[0])}: the log does not produce it")
            actual_record = next(stored, None)
        elif actual_record is None or expected_record[0] < actual_record[0]:
            if storage.get(expected_record[0]) is None and not _may_be_compacted(*expected_record, state):
                report.find(f"{_describe_key(expected_record[0])}: it is missing, though the log produces it")
            expected_record = next(expected, None)
        else:
            # Data of 1.1.0: its bindings lack the sizes of their values.
            if actual_record[1] != expected_record[1] and actual_record[0][:1] != records.BINDING:
                report.find(f"{_describe_key(actual_record[0])}: it differs from what the log produces")
            actual_record, expected_record = next(stored, None), next(expected, None)
    if read_state(replayed) != settled_state(state):
        report.find("state: it differs from what the log produces")


def _intact(stored: Iterator[tuple[bytes, bytes]], report: Report) -> Iterator[tuple[bytes, bytes]]:
    for key, raw in stored:
        try:
            verify_checksum(key, raw)
        except RecordDamaged:
            continue  # already reported
        yield key, raw


def _may_be_compacted(key: bytes, raw: bytes, state: State) -> bool:
    """Return whether compaction may have deleted this record: an old enough version or tombstone."""
    if key[:1] == records.HISTORY:
        return int(number_of(key[:9])) <= state.compacted
    if key[:1] == records.CURRENT:
        record = decode(key, raw)
        return not record[VERSION] and record[MODIFIED] <= state.compacted
    return False
