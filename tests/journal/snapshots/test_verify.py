"""``verify`` detects each kind of injected damage, and reports nothing on intact data. Also tests restore."""

from pathlib import Path

import pytest

from journal.entries import NOOP, pack_compaction, pack_offers
from journal.errors import DataFolderError, RevisionCompacted, RevisionInFuture
from journal.limits import Limits
from journal.offers import Delete, LeaseGrant, Offer, Put, pack_batch, pack_offer
from journal.paxos.effects import Effects
from journal.paxos.membership import Member, Membership
from journal.paxos.messages import AcceptedValue
from journal.snapshots.restore import restore
from journal.snapshots.verify import Report, verify, verify_folder
from journal.space import Space
from journal.space.spans import Header, Span, pack_span, span_key
from journal.storage import Storage
from journal.storage.identity import claim, open_folder
from journal.storage.leveldb import LevelDBStorage
from journal.storage.log import LogStore
from journal.storage.memory import MemoryStorage
from journal.storage.records import (
    ACCEPTED,
    BINDING,
    CURRENT,
    ENDED,
    HISTORY,
    IDENTITY,
    LEASE,
    OUTCOME,
    SESSION,
    SPANS,
    STATE,
    family_end,
    number_key,
    number_of,
    verify_checksum,
    with_checksum,
)
from journal.types import Ballot, NodeId, Revision, Slot
from tests.harness.sets import long
from tests.support.journal.snapshots import save

BALLOT = Ballot(1, NodeId(1))
FIRST = Membership((Member(NodeId(1), "127.0.0.1:1"),))


def entry(number: int, *offers: Offer) -> bytes:
    packed = [pack_offer(number * 10 + index, offer) for index, offer in enumerate(offers)]
    return pack_offers(1_700_000_000_000, [pack_batch(b"client", 0, 0, packed)])


def entries(compact: bool) -> list[bytes]:
    values = [entry(0, Offer((LeaseGrant(5, 60_000), Put(b"leased", b"x", 5))))]
    for number in range(1, 40):
        values += [entry(number, Offer((Put(b"key%d" % (number % 5), b"v%d" % number),)))]
    values.append(entry(40, Offer((Delete(b"key2"),))))
    values.append(NOOP)
    if compact:
        values.append(pack_compaction(Revision(20)))
        values.append(entry(41, Offer((Put(b"last", b"x"),))))
    return values


async def fill(storage: Storage, *, compact: bool = False, trim: bool = False, reach: int = 1) -> Space:
    """Fill ``storage`` as a running node would. ``reach`` sets ``log_reach_bytes``."""
    await claim(storage, "a node", cluster="old", node=NodeId(1), create=True, first=FIRST)
    log, space = LogStore(storage, Limits()), Space.load(storage, log_reach_bytes=reach)
    for slot, value in enumerate(entries(compact), 1):
        effects = Effects(promised=BALLOT, accepted=[AcceptedValue(Slot(slot), BALLOT, value)])
        await storage.write(log.writes_for(effects) + space.fold(Slot(slot), value).writes, sync=False)
        space.flushed(Slot(slot))
    while compact and space.is_compacting:
        await storage.write(space.compact_step(7), sync=False)
    while trim and (writes := space.slots.trim_step(Slot(15), 4)):
        await storage.write(writes, sync=False)
    return space


def names(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir())


async def verified(storage: Storage) -> Report:
    report = Report("a node", "folder")
    await verify_folder(storage, report)
    return report


@pytest.mark.parametrize("reach", [1, 100, 1_000])
@pytest.mark.parametrize(("compact", "trim"), [(False, False), (True, False), (True, True)])
async def test_verify_reports_no_problem_for_intact_storage(compact: bool, trim: bool, reach: int) -> None:
    storage = MemoryStorage()
    space = await fill(storage, compact=compact, trim=trim, reach=reach)
    assert bool(list(storage.iterate(ENDED, family_end(ENDED)))) is (reach > 100)
    report = await verified(storage)
    assert report.findings == []
    assert report.facts["revision"] == space.revision and report.facts["cluster"] == "old"
    folded = any(text.startswith("the fold") for text in report.checked)
    assert folded is not trim
    assert bool(report.skipped) is trim


async def test_verify_reports_no_problem_for_a_new_empty_node() -> None:
    storage = MemoryStorage()
    await claim(storage, "a node", cluster="old", node=NodeId(1), create=True, first=FIRST)
    assert (await verified(storage)).findings == []


@pytest.mark.slow
@pytest.mark.parametrize("reach", [long(1), 1_000])
async def test_flipped_bit_in_any_record_is_detected(reach: int) -> None:
    storage = MemoryStorage()
    await fill(storage, compact=True, reach=reach)
    records = list(storage.iterate(b"", None))
    for index, (key, raw) in enumerate(records):
        if index % 5 and key[:1] in (OUTCOME, ACCEPTED, SESSION, b"g", b"m"):
            continue  # these families are large, so test only a sample
        flipped = bytearray(raw)
        flipped[index % len(flipped)] ^= 1 << (index % 8)
        storage.write_now([(key, bytes(flipped))], sync=True)
        assert (await verified(storage)).findings, key
        storage.write_now([(key, raw)], sync=True)
    assert (await verified(storage)).findings == []


@pytest.mark.parametrize("trim", [False, True], ids=["whole log", "trimmed log"])
@pytest.mark.parametrize(
    "family", [CURRENT, HISTORY, ENDED, LEASE, BINDING, OUTCOME, ACCEPTED, IDENTITY, STATE]
)
async def test_verify_reports_a_missing_record_of_any_type(family: bytes, trim: bool) -> None:
    storage = MemoryStorage()
    await fill(storage, compact=True, trim=trim, reach=1_000 if family in (ENDED, ACCEPTED) else 1)
    keys = [key for key, _raw in storage.iterate(family, family_end(family))]
    # Only a replay of the whole log detects the loss of a key that has no history.
    if trim and family == CURRENT:
        keys = [key for key in keys if key in (b"kkey1", b"kleased")]
    if family == ENDED:  # nothing references a compacted page
        keys = [key for key in keys if number_of(key) > 20]
    for key in keys[:: max(1, len(keys) // 4)]:
        raw = storage.get(key)
        storage.write_now([(key, None)], sync=True)
        assert (await verified(storage)).findings, key
        storage.write_now([(key, raw)], sync=True)


async def test_missing_session_is_detected_by_replaying_the_log() -> None:
    storage = MemoryStorage()
    await fill(storage)
    keys = [key for key, _raw in storage.iterate(SESSION, family_end(SESSION))]
    storage.write_now([(keys[3], None)], sync=True)
    assert any("session" in text and "missing" in text for text in (await verified(storage)).findings)


async def test_verify_reports_forged_records_that_have_valid_checksums() -> None:
    for forge in ("value", "entry", "outcome", "state", "history", "junk", "unknown", "old outcome"):
        storage = MemoryStorage()
        await fill(storage)
        key, value = b"", b""
        if forge == "value":
            key = CURRENT + b"key1"
            value = verify_checksum(key, storage.get(key) or b"")[:-1] + b"X"
        elif forge == "entry":
            key = number_key(ACCEPTED, 7)
            value = verify_checksum(key, storage.get(key) or b"")[:12] + entry(
                7, Offer((Put(b"key2", b"other"),))
            )
        elif forge == "outcome":
            key = number_key(OUTCOME, 9)
            payload = bytearray(verify_checksum(key, storage.get(key) or b""))
            payload[3] ^= 1
            value = bytes(payload)
        elif forge == "state":
            key = STATE
            payload = bytearray(verify_checksum(key, storage.get(key) or b""))
            payload[10] ^= 1
            value = bytes(payload)
        elif forge == "history":
            key = HISTORY + (1000).to_bytes(8, "big") + b"key1"
            value = verify_checksum(CURRENT + b"key1", storage.get(CURRENT + b"key1") or b"")
        elif forge == "junk":
            key, value = (
                CURRENT + b"never",
                verify_checksum(CURRENT + b"key1", storage.get(CURRENT + b"key1") or b""),
            )
        elif forge == "unknown":
            key, value = b"Zthing", b"x"
        else:
            key = number_key(OUTCOME, 900)
            value = verify_checksum(number_key(OUTCOME, 9), storage.get(number_key(OUTCOME, 9)) or b"")
        storage.write_now([(key, with_checksum(key, value))], sync=True)
        assert (await verified(storage)).findings, forge


async def test_verify_accepts_the_copy_of_a_large_value_that_a_crash_left_in_the_history(monkeypatch) -> None:
    monkeypatch.setattr("journal.space.moves.VALUE_BYTES_MIN", 1)
    storage = MemoryStorage()
    await fill(storage)
    key = HISTORY + (1000).to_bytes(8, "big") + b"key1"
    value = verify_checksum(CURRENT + b"key1", storage.get(CURRENT + b"key1") or b"")
    storage.write_now([(key, with_checksum(key, value))], sync=True)
    assert not (await verified(storage)).findings
    storage.write_now([(key, with_checksum(key, value + b"!"))], sync=True)
    assert (await verified(storage)).findings


async def test_verify_reports_a_live_key_that_the_index_does_not_list() -> None:
    storage = MemoryStorage()
    await fill(storage)
    span = Span(b"", b"", keys=[b"key0", b"key1", b"key4", b"leased"], deleted_at=41)
    span.tombstones = [(b"key", b"m", 41, 1)]
    header = Header(41, 41, needs_merge=False)
    storage.write_now([(SPANS, header.with_checksum()), (span_key(b""), pack_span(span))], sync=True)
    assert (await verified(storage)).findings == [
        "index of live keys b':': it does not list the live key b'key3'"
    ]


async def test_verify_lists_the_first_100_problems_and_only_counts_the_rest() -> None:
    storage = MemoryStorage()
    await fill(storage)
    storage.write_now([(b"k%03d" % number, b"bad!x") for number in range(300)], sync=True)
    report = await verified(storage)
    assert len(report.findings) == 100 and report.more >= 200


# -- snapshot files and restore ---------------------------------------------------------------------


async def test_snapshot_file_and_restored_directories_pass_verification(tmp_path: Path) -> None:
    storage = MemoryStorage()
    space = await fill(storage, compact=True)
    file = tmp_path / "saved.synod"
    save(storage, file)
    assert (await verify(file)).findings == []
    endpoints = {1: "127.0.0.1:1", 2: "127.0.0.1:2"}
    folders = {1: tmp_path / "new" / "node-1", 2: tmp_path / "new" / "node-2"}
    header = await restore(file, folders, cluster="new", endpoints=endpoints)
    assert header.revision == space.revision
    assert names(tmp_path / "new") == ["node-1", "node-2"]
    for node, path in folders.items():
        report = await verify(path)
        assert report.findings == []
        assert report.facts["cluster"] == "new" and report.facts["node"] == node
        restored = LevelDBStorage(path, create=False)
        again = Space.load(restored)
        assert (again.chain, again.applied) == (space.chain, space.applied)
        assert again.outcome(b"client", 10) == space.outcome(b"client", 10)
        for at in range(space.compacted, space.revision + 1):
            assert again.scan(b"", b"", at, 100, 1 << 20) == space.scan(b"", b"", at, 100, 1 << 20)
        restored.close()
    # The restored directory belongs to the new cluster.
    opened = await open_folder(folders[1], cluster="new", node=NodeId(1), create=False)
    opened.close()
    with pytest.raises(DataFolderError, match="belongs to cluster 'new'"):
        await open_folder(folders[1], cluster="old", node=NodeId(1), create=False)


async def test_restore_at_an_older_revision_gives_the_keys_as_of_that_revision(tmp_path: Path) -> None:
    storage = MemoryStorage()
    space = await fill(storage, compact=True)
    file = tmp_path / "saved.synod"
    save(storage, file)
    for name, at in (("a", 20), ("b", 31), ("c", int(space.revision))):
        folder = tmp_path / name / "node-1"
        await restore(file, {1: folder}, cluster=name, endpoints={1: "127.0.0.1:1"}, at=Revision(at))
        assert (await verify(folder)).findings == []
        assert names(folder.parent) == ["node-1"]
        restored = LevelDBStorage(folder, create=False)
        again = Space.load(restored)
        assert again.revision == at
        assert again.scan(b"", b"", None, 100, 1 << 20) == space.scan(b"", b"", at, 100, 1 << 20)
        restored.close()


async def test_failed_restore_gives_a_reason_and_leaves_no_files(tmp_path: Path) -> None:
    storage = MemoryStorage()
    space = await fill(storage, compact=True)
    file = tmp_path / "saved.synod"
    save(storage, file)
    folders, endpoints = {1: tmp_path / "new"}, {1: "127.0.0.1:1"}
    with pytest.raises(DataFolderError, match="needs an id of its own"):
        await restore(file, folders, cluster="old", endpoints=endpoints)
    with pytest.raises(RevisionCompacted):
        await restore(file, folders, cluster="new", endpoints=endpoints, at=Revision(19))
    with pytest.raises(RevisionInFuture):
        await restore(file, folders, cluster="new", endpoints=endpoints, at=Revision(space.revision + 1))
    data = bytearray(file.read_bytes())
    data[len(data) // 2] ^= 1
    file.write_bytes(bytes(data))
    from journal.errors import SnapshotDamaged

    with pytest.raises(SnapshotDamaged):
        await restore(file, folders, cluster="new", endpoints=endpoints)
    assert names(tmp_path) == ["saved.synod"]
    assert (await verify(file)).findings
    (tmp_path / "new").mkdir()
    (tmp_path / "new" / "something").touch()
    with pytest.raises(DataFolderError, match="not empty"):
        await restore(file, folders, cluster="new", endpoints=endpoints)


async def test_verify_rejects_a_directory_without_data(tmp_path: Path) -> None:
    with pytest.raises(DataFolderError, match="holds no data"):
        await verify(tmp_path)
