"""LevelDB steps over a marker for each deleted record until it merges them. Reads must not depend on that."""

from journal.limits import Limits
from journal.paxos.effects import Effects
from journal.paxos.messages import AcceptedValue
from journal.repair import rebuild
from journal.space.leases import binding_key
from journal.storage.log import LogStore
from journal.storage.records import CURRENT
from journal.types import Ballot, NodeId, Slot
from tests.support.journal.markers import CountingStorage


async def test_a_read_of_the_newest_slots_does_not_pass_the_bindings_of_ended_leases() -> None:
    storage = CountingStorage()
    log = LogStore(storage, Limits())
    values = [AcceptedValue(Slot(slot), Ballot(1, NodeId(1)), b"entry") for slot in (1, 2)]
    await storage.write(log.writes_for(Effects(accepted=values)), sync=True)
    await storage.write([(binding_key(lease, b"key"), None) for lease in range(1, 100)], sync=False)
    assert log.read(Slot(1), Slot(2), 1024) == values
    assert storage.markers_passed == 0


async def test_a_rebuild_does_not_pass_its_own_deletions_for_each_batch(monkeypatch) -> None:
    monkeypatch.setattr(rebuild, "RECORDS_PER_BATCH", 10)
    storage, keys = CountingStorage(), 1_000
    await storage.write([(CURRENT + b"%04d" % number, b"") for number in range(keys)], sync=True)
    await rebuild.mark(storage)
    await rebuild.rebuild(storage, Limits())
    assert not list(storage.iterate(b"", None))
    assert storage.markers_passed <= 5 * keys
