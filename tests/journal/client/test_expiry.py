"""A key that is put with a TTL lives that long and little longer, and does not need a lease of its own."""

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from journal.client import Unavailable, expiry
from journal.errors import InvalidRequest
from journal.offers import LeaseRevoke, Offer
from tests.journal.node.cluster import running
from tests.support.examples import examples

from .fake import FakeCluster, Fault
from .fake import client as client_of_fake
from .test_recipes import client
from .ways import done, every_way


@examples(50, 500)
@given(st.floats(0, 1e8), st.floats(0.5, 1e9))
def test_deadline_is_rounded_up_by_less_than_two_percent_of_the_ttl(now, ttl_s):
    assert now + ttl_s <= expiry.rounded_deadline(now, ttl_s) <= now + 1.02 * ttl_s


async def test_keys_expire_after_their_ttl_unless_they_are_put_again_and_outlive_their_client(autojump_clock):
    async def function(transaction):
        transaction.put(b"in a transaction", b"", ttl_s=5)
        transaction.put(b"longer", b"", ttl_s=60)
        transaction.put(b"for good", b"")

    async with running(1) as cluster, client(cluster, 2) as reader:

        async def keys_at(when):
            await trio.sleep_until(began + when)
            return {key for key, _record in (await reader.scan(b"", b"")).items}

        await reader.revision()
        began = trio.current_time()
        async with client(cluster) as journal:
            for key in (b"plain", b"renewed", b"kept"):
                await journal.put(key, b"", ttl_s=5)
            await journal.transact(function)
            await journal.put(b"kept", b"")
            await trio.sleep_until(began + 3)
            await journal.put(b"renewed", b"", ttl_s=5)
        assert len(await keys_at(4.9)) == 6
        assert await keys_at(6.5) == {b"renewed", b"longer", b"for good", b"kept"}
        assert await keys_at(9.5) == {b"longer", b"for good", b"kept"}


async def test_puts_share_leases_up_to_a_limit_of_keys(autojump_clock):
    cluster = FakeCluster()
    async with client_of_fake(cluster) as journal:
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            for number in range(250):
                nursery.start_soon(lambda key: journal.put(key, b"", ttl_s=3600), b"%d" % number)
        assert len(cluster.journal.leases) == 3
        await trio.sleep(3700)
        await journal.put(b"a", b"", ttl_s=3600)
        assert len(journal._expiry._leases) == 1


async def test_puts_with_different_ttls_share_the_lease_of_their_deadline(autojump_clock):
    cluster = FakeCluster()
    async with client_of_fake(cluster) as journal:
        for second in range(1, 60):
            await trio.sleep_until(second * 10)
            await journal.put(b"a", b"", ttl_s=2_000 - second * 10 - 8)
            await journal.put(b"b", b"", ttl_s=1)
    assert sum(ttl_ms > 2_000 for ttl_ms in cluster.journal.leases.values()) == 1


async def test_put_gets_another_lease_if_the_shared_one_has_ended(autojump_clock):
    async with client_of_fake(FakeCluster()) as journal:
        await trio.sleep(1)
        await journal.put(b"a", b"", ttl_s=3600)
        first = (await journal.get(b"a")).lease
        await journal.offer(Offer((LeaseRevoke(first),)))
        await journal.put(b"a", b"", ttl_s=3600)
        assert (await journal.get(b"a")).lease not in (0, first)


async def test_unknown_outcome_of_the_grant_is_reported_as_a_put_that_was_not_committed(autojump_clock):
    cluster = FakeCluster()
    async with client_of_fake(cluster) as journal:
        cluster.faults.script = [Fault.SILENT_REPLY]
        with pytest.raises(Unavailable, match="not committed"):
            await journal.put(b"a", b"", ttl_s=3600, timeout_s=1)
        assert await journal.get(b"a") is None
        await journal.put(b"a", b"", ttl_s=3600)


@every_way
async def test_each_client_puts_with_a_ttl_and_refuses_an_invalid_one(way):
    cluster = FakeCluster()
    async with way.connect(cluster.endpoints, connector=cluster) as journal:

        def transact(**terms):
            async def function(transaction):
                transaction.put(b"b", b"", **terms)

            return journal.transact(way.function(function))

        for put in (lambda **terms: journal.put(b"a", b"", **terms), transact):
            await done(put(ttl_s=60))
            for terms in ({"ttl_s": 0}, {"ttl_s": -1}, {"ttl_s": float("inf")}, {"ttl_s": 60, "lease": 1}):
                with pytest.raises(InvalidRequest, match="ttl_s"):
                    await done(put(**terms))
    ttls_ms = [cluster.journal.leases[cluster.journal.get(key).lease] for key in (b"a", b"b")]
    assert 60_000 <= min(ttls_ms) <= max(ttls_ms) <= 61_200
