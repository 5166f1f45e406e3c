"""Applications' quotas and the cluster's reserve, at real nodes on virtual time."""

from dataclasses import replace
from itertools import count

import msgpack
import pytest
import trio

from journal.client.submitter import WITHDRAWN
from journal.errors import JournalError, Overloaded, QuotaExceeded
from journal.limits import Limits
from journal.model import lease_pause
from journal.node.applications import quotas
from journal.node.disk.capacity import DiskSpace
from journal.offers import (
    Adjust,
    Delete,
    DeleteRange,
    LeaseGrant,
    LeaseRevoke,
    Offer,
    Put,
    SetAdd,
    SetRemove,
    pack_batch,
    pack_offer,
)
from journal.security.grants import grant_of
from journal.security.identity import identity
from journal.security.policy import Caller
from journal.security.quotas import Quota, pack_quota, quota_key, read_quota
from journal.security.records import Issued, issued_key, pack_revoked, revoked_key
from journal.snapshots import restore
from journal.space import moves
from journal.space.sizes import RECORD_BYTES
from journal.storage.memory import MemoryStorage
from tests.journal.node.cluster import running, submit

DAY_MS = 86_400_000
_sequences = count(1)


def application(name, *prefixes, serial=1):
    return Caller(identity("test", "app", name, grant_of(prefixes or [name.encode() + b"/"])), serial=serial)


SHOP, BANK = application("shop"), application("bank")
AGENT = Caller(identity("test", "agent", "a1"), serial=1)


def lease(caller, number):
    return caller.identity.leases.start + number


def grants(caller, numbers):
    return [LeaseGrant(lease(caller, number), DAY_MS) for number in numbers]


def sized(key, size, lease=0):
    """Return a put that counts for ``size`` bytes."""
    return Put(key, bytes(size - RECORD_BYTES - len(key)), lease)


def batch(node, caller, mutations, label=""):
    offers = [own if isinstance(own, Offer) else Offer((own,), label=label) for own in mutations]
    packed = [pack_offer(next(_sequences), offer) for offer in offers]
    return pack_batch(f"{caller}:".encode(), 0, node.space.revision, packed)


async def send(node, caller, *mutations, label="", data=None):
    """Offer each mutation in one batch; return "ok" or the name of the limit or reason, for each."""
    results, done = [], trio.Event()
    data = data or batch(node, caller, mutations, label)
    node.submit(data, lambda result: (results.append(result), done.set()), caller, forward=True)
    await done.wait()
    if isinstance(results[0], JournalError):
        raise results[0]
    return ["ok" if type(verdict) is int else verdict.field or verdict.reason for verdict in results[0]]


async def record(node, caller, **amounts):
    who = caller.identity.short
    issued = Issued(caller.serial, "", 0, grant=caller.grant).pack()
    await submit(node, Offer((Put(quota_key(who), pack_quota(amounts)), Put(issued_key(who), issued))))


async def revoke(node, caller, *, ends_leases=True):
    revocation = pack_revoked(caller.serial + 1, lease(caller, 0) if ends_leases else 0)
    await submit(node, Offer((Put(revoked_key(caller.identity.short), revocation),)))


def used(node, caller=SHOP):
    usage = node.quotas.usage_of(caller.identity)
    return None if usage.is_counting else (usage.bytes, usage.leases, usage.leased_keys)


async def test_an_application_without_a_record_has_the_default_quota(autojump_clock):
    async with running(1) as cluster:
        leader, verdicts = await cluster.leader(), []
        for first in range(0, 12_000, 4_000):
            verdicts += await send(leader, SHOP, *grants(SHOP, range(first, first + 4_000)))
        assert verdicts == ["ok"] * 10_000 + ["quota_leases"] * 2_000
        assert await send(leader, AGENT, *grants(AGENT, [1])) == ["ok"]


async def test_a_refusal_names_the_quota_and_its_remedy_and_is_final_for_its_id(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, bytes=1_000)
        data = batch(leader, SHOP, [sized(b"shop/a", 900), sized(b"shop/b", 101), sized(b"shop/c", 100)])
        assert await send(leader, SHOP, data=data) == ["ok", "quota_bytes", "ok"]
        assert await send(leader, SHOP, data=data) == ["ok", "quota_bytes", "ok"]
        assert str(leader.outcome(b"app/shop:", next(_sequences) - 2)) == (
            "mutations: app/shop would exceed its quota of 1,000 stored bytes:"
            " `synod quota set app/shop --bytes SIZE` raises it"
        )
        await record(leader, SHOP, bytes=None)
        assert await send(leader, SHOP, data=data) == ["ok", "quota_bytes", "ok"]
        assert await send(leader, SHOP, sized(b"shop/b", 5_000)) == ["ok"]


async def test_over_its_quota_an_application_can_do_all_that_adds_nothing(autojump_clock):
    async with running(1) as cluster:
        leader, own = await cluster.leader(), lease(SHOP, 1)
        counter = Put(b"shop/n", msgpack.packb({"n": 5}))
        await send(
            leader, SHOP, *grants(SHOP, [1]), sized(b"shop/a", 500, own), sized(b"shop/b", 500), counter
        )
        await record(leader, SHOP, bytes=10, leases=0)
        growing = [sized(b"shop/a", 501), Put(b"etcd/shop/c", b""), Adjust(b"shop/n", {"m": 1})]
        assert await send(leader, SHOP, *growing, SetAdd(b"shop/n", "s", (1,))) == ["quota_bytes"] * 4
        assert await send(leader, SHOP, *grants(SHOP, [2]), sized(b"shop/b", 100, own)) == [
            "quota_leases",
            "quota_leased_keys",
        ]
        assert await send(leader, SHOP, WITHDRAWN) == ["ABSENT"]
        others = [
            sized(b"shop/a", 500, own),
            Adjust(b"shop/n", {"n": -1}),
            Delete(b"shop/b"),
            LeaseRevoke(own),
        ]
        assert await send(leader, SHOP, *others, DeleteRange(b"shop/", b"shop0")) == ["ok"] * 5
        assert used(leader) == (0, 0, 0)


def begin(node, caller, data):
    """Submit a batch; return a list that gets its verdicts."""
    verdicts = []
    node.submit(data, lambda result: verdicts.extend(result if type(result) is list else [result]), caller)
    return verdicts


def floats(key, count, width=32):
    return Put(key, msgpack.packb({"n": 0, "s": [1], "f": [0.5] * count}, use_single_float=width == 32))


@pytest.mark.parametrize(
    "repack", [Adjust(b"shop/a", {"n": 1}), SetAdd(b"shop/a", "s", (2,)), SetRemove(b"shop/a", "s", (1,))]
)
@pytest.mark.parametrize("order", ["stored", "one offer", "put in flight", "repacking in flight"])
async def test_floats_that_repacking_widens_are_charged(autojump_clock, repack, order):
    async with running(3) as cluster:
        leader, put = await cluster.leader(), floats(b"shop/a", 1_500)
        await record(leader, SHOP, bytes=10_000)
        await send(leader, SHOP, put if order == "stored" else Put(put.key, bytes(len(put.value))))
        *earlier, last = {
            "stored": [repack],
            "one offer": [Offer((put, repack))],
            "put in flight": [put, repack],
            "repacking in flight": [repack, put],
        }[order]
        for mutation in earlier:
            begin(leader, SHOP, batch(leader, SHOP, [mutation]))
        assert await send(leader, SHOP, last) == ["quota_bytes"]
        await record(leader, SHOP, bytes=14_000)
        assert await send(leader, SHOP, put) + await send(leader, SHOP, repack) == ["ok", "ok"]
        assert used(leader)[0] > 13_500


async def test_over_its_quota_an_application_can_shrink_a_set_that_only_seems_to_have_floats(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await send(leader, SHOP, Put(b"shop/a", msgpack.packb({"s": [1], "b": b"\xca" * 2_000})))
        await record(leader, SHOP, bytes=10)
        assert await send(leader, SHOP, SetRemove(b"shop/a", "s", (1,))) == ["ok"]


async def test_a_repacking_whose_value_cannot_be_read_yet_is_put_off(autojump_clock, monkeypatch):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await send(leader, SHOP, floats(b"shop/a", 1_500))
        await record(leader, SHOP, bytes=10_000)
        await trio.sleep(1)
        monkeypatch.setattr(quotas, "LOOKUP_WORK_MAX", 0)
        with pytest.raises(Overloaded, match="lookup_work_max"):
            await send(leader, SHOP, Adjust(b"shop/a", {"n": 1}))


@pytest.mark.parametrize("size", [300, 1_000], ids=["as a whole", "by offer"])
async def test_retries_of_an_offer_in_flight_are_charged_once(autojump_clock, size):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, bytes=1_000, leases=1)
        await trio.sleep(1)
        for mutation in (sized(b"shop/a", size), *grants(SHOP, [1])):
            data = batch(leader, SHOP, [mutation])
            for _ in range(4):
                begin(leader, SHOP, data)
        rest = [sized(b"shop/b", 1_000 - size)] if size < 1_000 else [Delete(b"shop/b")]
        assert await send(leader, SHOP, *rest) == ["ok"]
        assert used(leader) == (1_000, 1, 0) and not leader.counters.limits_hit


async def test_a_larger_offer_under_the_id_of_one_in_flight_pays_the_difference(autojump_clock):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, bytes=1_000)
        await trio.sleep(1)
        for size in (600, 2_000):
            offer = pack_offer(1, Offer((sized(b"shop/a", size),)))
            begin(leader, SHOP, pack_batch(b"app/shop:", 0, 0, [offer]))
        assert leader.counters.limits_hit == {"quota_bytes": 1}


async def test_a_batch_whose_last_offer_is_decided_is_charged_for_the_others(autojump_clock):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, bytes=10_000)
        await trio.sleep(1)
        puts = sized(b"shop/a", 4_000), sized(b"shop/b", 100)
        first, last = (pack_offer(number, Offer((put,))) for number, put in enumerate(puts))
        await send(leader, SHOP, data=pack_batch(b"app/shop:1", 0, 0, [last]))
        begin(leader, SHOP, pack_batch(b"app/shop:1", 0, 0, [first, last]))
        assert await send(leader, SHOP, sized(b"shop/c", 9_000)) == ["quota_bytes"]


async def test_offers_in_flight_cannot_spend_one_deletion_twice(autojump_clock):
    async with running(3) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, bytes=1_000)
        await send(leader, SHOP, sized(b"shop/a", 1_000))
        swaps = [Offer((Delete(b"shop/a"), sized(b"shop/%d" % number, 1_000))) for number in range(3)]
        await send(leader, SHOP, *swaps)
        assert used(leader)[0] <= 1_000


async def test_requests_at_all_nodes_at_once_get_exactly_the_quota(autojump_clock):
    async with running(3, Limits(entry_work_max=16)) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, leases=60)
        await trio.sleep(1)

        async def ask(number):
            await trio.sleep(number / 500)  # so that earlier batches are partly folded
            await send(
                cluster.nodes[number % 3 + 1], SHOP, *grants(SHOP, range(20 * number, 20 * number + 20))
            )

        for numbers in (range(3), range(3, 9)):
            async with trio.open_nursery() as nursery:
                for number in numbers:
                    nursery.start_soon(ask, number)
            assert used(leader) == (0, 60, 0)
            await send(leader, SHOP, *(LeaseRevoke(own) for own in leader.space.leases))


async def test_a_new_leader_counts_the_offers_that_it_inherits(autojump_clock):
    async with running(3) as cluster:
        old = await cluster.leader()
        await record(old, SHOP, leases=1)
        await cluster.converge()
        cluster.network.cut |= {(number, old.config.node) for number in cluster.nodes}
        old.submit(batch(old, SHOP, grants(SHOP, [1])), lambda _result: None, SHOP)
        await trio.sleep(0.01)
        await cluster.kill(old.config.node)
        while not (leaders := [node for node in cluster.nodes.values() if node.parts.leader_state.leads]):  # noqa: ASYNC110
            await trio.sleep(0.001)
        assert not leaders[0].space.leases
        assert await send(leaders[0], SHOP, *grants(SHOP, [2])) == ["quota_leases"]


async def test_a_clients_batches_keep_their_order_while_a_new_leader_takes_over(autojump_clock):
    async with running(3) as cluster:
        await cluster.kill((await cluster.leader()).config.node)
        while not (leaders := [node for node in cluster.nodes.values() if node.parts.leader_state.leads]):  # noqa: ASYNC110
            await trio.sleep(0.0001)
        [leader], results = leaders, []
        assert leader.parts.leases.is_taking_over
        for _ in range(100):
            results.append(begin(leader, SHOP, batch(leader, SHOP, [Put(b"shop/a", b"")])))
            await trio.sleep(0.0002)
        assert not leader.parts.reads.waiting, "a busy client does not stay in the slow path"
        await cluster.until(lambda: all(results))
        assert results == sorted(results)


async def test_batches_that_wait_for_a_barrier_are_limited_in_bytes(autojump_clock):
    async with running(3, Limits(inflight_bytes_max=4 << 20)) as cluster:
        leader = await cluster.leader()
        ahead = pack_batch(b"app/shop:", 0, 99, [pack_offer(0, Offer((Put(b"shop/a", b""),)))])
        leader.submit(ahead, lambda _error: None, SHOP)
        with pytest.raises(Overloaded, match="inflight_bytes_max"):
            for _ in range(1_000):
                begin(leader, SHOP, batch(leader, SHOP, [Put(b"shop/a", b"")]))


async def test_applications_and_etcds_clients_together_leave_leases_to_the_cluster(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(quotas, "LEASES_MAX", 3)
    monkeypatch.setattr(quotas, "BINDINGS_MAX", 1)
    async with running(1) as cluster:
        leader = await cluster.leader()
        assert await send(leader, SHOP, *grants(SHOP, [1, 2])) == ["ok", "ok"]
        assert await send(leader, BANK, *grants(BANK, [1, 2])) == ["ok", "reserved_leases"]
        assert await send(leader, Caller(), LeaseGrant(7, DAY_MS), label="etcd") == ["reserved_leases"]
        bound = [Put(b"bank/%d" % number, b"", lease(BANK, 1)) for number in (1, 2)]
        assert await send(leader, BANK, *bound) == ["ok", "reserved_leased_keys"]
        assert (
            await send(leader, AGENT, *grants(AGENT, [1]), Put(b"alive", b"", lease(AGENT, 1))) == ["ok"] * 2
        )


async def test_applications_stop_writing_before_the_disk_is_low(autojump_clock, monkeypatch):
    async with running(1) as cluster:
        leader = await cluster.leader()
        data = batch(leader, SHOP, [Put(b"shop/a", b"")])
        await send(leader, SHOP, data=data)
        disk = leader.parts.disk_space
        disk.surveyed = disk.surveyed._replace(capacity_bytes=100 << 30)
        monkeypatch.setattr(DiskSpace, "spare_bytes", quotas.DISK_MARGIN_BYTES - 1)
        with pytest.raises(QuotaExceeded, match="reserved for the cluster"):
            await send(leader, SHOP, Put(b"shop/a", b""))
        assert await send(leader, SHOP, data=data) == ["ok"]
        assert await send(leader, SHOP, Delete(b"shop/a"), WITHDRAWN) == ["ok", "ABSENT"]
        assert await send(leader, AGENT, Put(b"alive", b"")) == ["ok"]


async def test_tails_have_a_quota_and_a_shared_limit(autojump_clock):
    async with running(1, Limits(tails_max=12)) as cluster:
        leader = await cluster.leader()
        await record(leader, SHOP, tails=2)
        with leader.quotas.tail(SHOP), leader.quotas.tail(SHOP), leader.quotas.tail(BANK):
            with pytest.raises(QuotaExceeded, match="synod quota set app/shop --tails N"):
                leader.quotas.open_tail(SHOP)
            with pytest.raises(Overloaded, match="application_tails_max=3"):
                leader.quotas.open_tail(BANK)
            leader.quotas.open_tail(AGENT)
        leader.quotas.open_tail(SHOP)


async def test_usage_is_counted_again_after_a_restart_and_a_snapshot(autojump_clock, monkeypatch):
    monkeypatch.setattr(quotas, "COUNT_STEP_KEYS", 4)
    nested, own = application("shop", b"shop/", b"shop/1"), lease(application("shop", b"shop/", b"shop/1"), 1)
    async with running(3, Limits(log_slots_retained=2)) as cluster:
        leader = await cluster.leader()
        away = leader.config.node % 3 + 1
        await record(leader, nested)
        await cluster.converge()
        await trio.sleep(2)
        cluster.isolate(cluster.nodes[away])
        await send(leader, AGENT, *grants(nested, [1]), Put(b"shop", b"other"), Put(b"shop0", b"other"))
        for number in range(20):  # whoever wrote them
            await send(
                leader, AGENT, sized(b"shop/%d" % number, 100), sized(b"etcd/shop/%d" % number, 200, own)
            )
        leader.compact(leader.space.revision, lambda _result: None)
        await trio.sleep(5)
        cluster.network.cut.clear()
        await cluster.converge()
        assert cluster.nodes[away].counters.snapshots_installed
        await cluster.kill(away % 3 + 1)
        await cluster.start(away % 3 + 1)
        await trio.sleep(3)
        assert [used(node, nested) for node in cluster.nodes.values()] == [(6_000, 1, 20)] * 3


async def test_while_its_bytes_are_counted_an_application_adds_only_a_part_of_its_quota(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(quotas, "COUNT_STEP_KEYS", 1)
    async with running(1) as cluster:
        leader = await cluster.leader()
        await send(leader, AGENT, *(sized(b"shop/%d" % number, 100) for number in range(80)))
        await record(leader, SHOP, bytes=8_000)
        assert await send(leader, SHOP, sized(b"shop/a", 1_000)) == ["ok"]
        with pytest.raises(Overloaded, match="uncounted_bytes_max=1000"):
            await send(leader, SHOP, sized(b"shop/b", 100))
        assert await send(leader, SHOP, Delete(b"shop/0"), sized(b"shop/9", 90)) == ["ok", "ok"]
        assert await cluster.until(lambda: used(leader)) == (8_890, 0, 0)
        assert await send(leader, SHOP, sized(b"shop/b", 100)) == ["quota_bytes"]


async def test_values_that_a_large_deletion_leaves_in_storage_are_subtracted(autojump_clock, monkeypatch):
    monkeypatch.setattr(moves, "KEPT_BYTES_MAX", 0)
    async with running(1) as cluster:
        leader = await cluster.leader()
        await send(leader, SHOP, *(sized(b"shop/%d" % number, 2_000) for number in range(5)))
        await trio.sleep(1)
        await send(leader, SHOP, DeleteRange(b"shop/1", b"shop0"))
        assert used(leader) == (2_000, 0, 0)


async def test_the_next_leader_ends_the_leases_of_a_revoked_identity(autojump_clock):
    async with running(3, replace(Limits(), lease_ends_max=1)) as cluster:
        leader = await cluster.leader()
        for caller in (SHOP, BANK, AGENT):
            await send(leader, caller, *grants(caller, range(3)))
        await send(leader, SHOP, Put(b"shop/a", b"", lease(SHOP, 1)))
        await revoke(leader, BANK, ends_leases=False)  # as 1.1.0 does
        await revoke(leader, AGENT)
        await revoke(leader, SHOP)
        await cluster.kill(leader.config.node)
        leader = await cluster.leader()
        await trio.sleep(3)
        assert set(leader.space.leases) == {lease(BANK, number) for number in range(3)}
        assert leader.space.get(b"shop/a") is None


async def test_a_revocation_ends_leases_in_flight_but_not_those_of_a_new_certificate(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await revoke(leader, SHOP)
        await send(leader, SHOP, *grants(SHOP, [1]))
        await trio.sleep(3)
        assert not leader.space.leases
        await send(leader, renewed := application("shop", serial=2), *grants(SHOP, [2]))
        await trio.sleep(3)
        await record(leader, renewed)
        await cluster.kill(1)
        await cluster.start(1)
        await trio.sleep(5)
        assert set(cluster.nodes[1].space.leases) == {lease(SHOP, 2)}


@pytest.mark.parametrize("is_old_certificate_recorded", [True, False])
async def test_a_new_leader_keeps_the_leases_of_a_certificate_that_is_not_recorded(
    autojump_clock, is_old_certificate_recorded
):
    async with running(3) as cluster:
        leader = await cluster.leader()
        if is_old_certificate_recorded:
            await record(leader, SHOP)
        for node in cluster.nodes.values():
            node.quotas.open_tail(SHOP)
        await revoke(leader, SHOP)
        await send(leader, SHOP, *grants(SHOP, [1]))
        assert await send(leader, application("shop", serial=2), *grants(SHOP, [2])) == ["ok"]
        await cluster.kill(leader.config.node)
        leader = await cluster.leader()
        await trio.sleep(3)
        assert set(leader.space.leases) == {lease(SHOP, 2)}


async def test_a_lease_is_not_ended_by_a_revocation_record_that_has_changed_since_it_was_read(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await revoke(leader, SHOP)
        await cluster.until(lambda: leader.quotas.roster.is_revoked(lease(SHOP, 1), 1))
        await send(leader, application("shop", serial=2), *grants(SHOP, [2]))
        await trio.sleep(3)
        assert set(leader.space.leases) == {lease(SHOP, 2)}


async def test_a_restore_ends_the_inherited_leases_only_of_identities_that_are_still_revoked(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        for caller in (SHOP, BANK, AGENT):
            await revoke(leader, caller)
        await send(leader, application("shop", serial=2), Put(b"shop/a", b""))
        await record(leader, AGENT._replace(serial=2))
        await send(leader, Caller(), *(grants(caller, [1])[0] for caller in (SHOP, BANK, AGENT)))
        cluster.nodes[1].stop()
        await cluster.ended[1].wait()
        backup, cluster.storages[1] = cluster.storages[1], MemoryStorage()
        await restore._store(cluster.storages[1], restore.past(backup, leader.space.revision, 1_000))
        await cluster.start(1)
        await trio.sleep(5)
        assert set(cluster.nodes[1].space.leases) == {lease(SHOP, 1), lease(AGENT, 1), lease_pause.LEASE}


async def test_a_malformed_revocation_does_not_stop_a_node(autojump_clock):
    async with running(1) as cluster:
        leader = await cluster.leader()
        await submit(leader, Offer((Put(revoked_key("app/bank"), b"[]"),)))
        await trio.sleep(1)
        assert await send(leader, SHOP, Put(b"shop/a", b"")) == ["ok"]


@pytest.mark.parametrize("record", [None, b"", b"[1]", b"\xff", b'{"bytes": -1, "leases": "5", "other": 1}'])
def test_a_malformed_record_leaves_the_default_quota(record):
    assert read_quota(record) == Quota()
