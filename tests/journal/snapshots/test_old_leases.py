"""Leases and locks in a restored history, as its clients see them."""

from contextlib import asynccontextmanager

import pytest
import trio

from journal import recipes
from journal.client import OffersUnresolved, connect
from journal.connection_local import LocalConnection, LocalConnector
from journal.errors import LeaseNotFound, LeasesPaused
from journal.model import lease_pause
from journal.model.etcd import lease_key
from journal.offers import LeaseGrant, Offer, Put
from journal.snapshots.old_leases import Pause
from journal.snapshots.restore import past
from journal.space import Space
from journal.storage.log import trimmed_write
from journal.storage.memory import MemoryStorage
from journal.storage.state import read_state
from synod.admin.restores import beginning_of, pause_of
from tests.journal.node.cluster import ByEndpoint, Cluster
from tests.journal.space.world import World

LEASE, HOUR_MS = 0xABC, 3_600_000
AGENT = b"cluster/default/alive/one"


def backed_up(ttl_ms, *keys):
    world = World()
    world.offer(Offer((LeaseGrant(LEASE, ttl_ms), *(Put(key, b"", LEASE) for key in keys))))
    world.flush()
    return world.storage


def restored(backup, pause=None):
    storage = MemoryStorage()
    storage.write_now(
        list(past(backup, read_state(backup).revision, 1_000, pause or pause_of(None))), sync=True
    )
    storage.write_now([trimmed_write(read_state(storage).applied)], sync=True)
    return storage


@asynccontextmanager
async def serving(storage):
    async with trio.open_nursery() as nursery:
        cluster = Cluster(nursery, 1)
        cluster.storages[1] = storage
        await cluster.start()
        node = await cluster.leader()
        async with connect(cluster.endpoints, connector=LocalConnector(ByEndpoint(cluster))) as journal:
            yield journal, LocalConnection("node", lambda: node)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("ttl_ms", "key", "pause_s", "is_kept"),
    [
        (5_000, b"leader", 60, True),
        (120_000, b"leader", 120, True),
        (120_000, lease_key(LEASE), 120, True),
        (120_000, AGENT, 60, True),
        (120_000, b"events/dispatcher/line/0000000000abc.lock", 60, True),
        (HOUR_MS, b"cache/abcd", 60, True),
        (HOUR_MS, b"etcd/job/abc", 3_600, False),
        (HOUR_MS, b"events/job/line/0000000000abc.lock", 3_600, False),
    ],
)
def test_the_pause_outlasts_every_lease_that_may_hold_a_lock(ttl_ms, key, pause_s, is_kept):
    space = Space.load(storage := restored(backed_up(ttl_ms, key)))
    assert beginning_of(space).pause_s == pause_s and bool(space.get(key)) == is_kept
    assert beginning_of(Space.load(restored(storage))).pause_s == pause_s, "a backup during the pause"
    assert lease_pause.LEASE not in Space.load(restored(storage, Pause(lock_ttl_s=0))).leases


async def test_a_lock_waits_for_the_pause_and_other_writes_do_not(autojump_clock):
    async with serving(restored(backed_up(1_000), pause_of(15))) as (journal, _connection):
        async with journal.lease(30) as lease:
            offers = (
                Offer((Put(key, b"", own),)) for key, own in ((b"a", 0), (b"b", lease.id), (AGENT, lease.id))
            )
            with pytest.raises(OffersUnresolved) as unresolved:
                await journal.offer_many([*offers])
            assert [*map(type, unresolved.value.verdicts)] == [int, LeasesPaused, int]
        with pytest.raises(recipes.NotInTime):
            async with recipes.lock(journal, b"job", timeout_s=0):
                pass
        assert trio.current_time() < 5
        async with recipes.lock(journal, b"job"):
            assert trio.current_time() >= 15


async def test_the_operator_can_end_the_pause(autojump_clock):
    async with serving(restored(backed_up(1_000))) as (journal, _connection):
        await journal.delete(lease_pause.KEY)
        async with recipes.lock(journal, b"job", timeout_s=0):
            pass


async def test_a_lease_of_the_backup_lasts_its_ttl_but_is_not_renewed(autojump_clock):
    async with serving(restored(backed_up(5_000, b"cached"))) as (journal, connection):
        for second in range(8):
            for lease in (LEASE, lease_pause.LEASE):
                with pytest.raises(LeaseNotFound):
                    await connection.lease_keep_alive(lease)
            assert second > 4 or await journal.get(b"cached")
            await trio.sleep(1)
        assert not await journal.get(b"cached")
