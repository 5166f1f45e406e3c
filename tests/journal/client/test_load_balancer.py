"""A client behind a load balancer, which may be unable to reach any node directly."""

from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import Mock

import pytest
import trio

from journal import recipes
from journal.client import connect
from journal.connection_local import LocalConnection
from journal.errors import InvalidRequest, OfferInvalid
from journal.offers import Put
from journal.rpc import methods
from journal.rpc.server.server import Server
from tests.harness.sets import long
from tests.journal.node.cluster import endpoint_of, running
from tests.journal.node.test_full_disks import SMALL, rest, write
from tests.support.journal.timers import timers as timers

pytestmark = pytest.mark.slow

BALANCER = "balancer:7401"


class Silent:
    """A connection to an address behind a firewall that drops packets."""

    def __getattr__(self, _name):
        return self._wait

    async def _wait(self, *_arguments, **_options):
        await trio.sleep_forever()

    async def aclose(self):
        pass


class Routes:
    def __init__(self, cluster, behind):
        self.cluster, self.behind, self.reachable = cluster, behind, set()

    async def connect(self, endpoint):
        if endpoint == BALANCER:
            return LocalConnection(endpoint, lambda: self.cluster.nodes.get(self.behind))
        [number] = (number for number in self.cluster.storages if endpoint_of(number) == endpoint)
        local = LocalConnection(endpoint, lambda: self.cluster.nodes.get(number))
        return Switch(lambda: local if number in self.reachable else Silent())

    async def aclose(self):
        pass


class Switch:
    def __init__(self, choose):
        self._choose = choose

    def __getattr__(self, name):
        return getattr(self._choose(), name)


@asynccontextmanager
async def behind_balancer(*, at_leader=False):
    async with running(3) as cluster:
        leader = (await cluster.leader()).config.node
        await trio.sleep(1)
        routes = Routes(cluster, leader if at_leader else leader % 3 + 1)
        async with connect([BALANCER], connector=routes) as journal:
            yield cluster, routes, journal


async def test_follower_forwards_calls_without_delay_if_the_client_cannot_reach_the_leader(autojump_clock):
    async with behind_balancer() as (cluster, _routes, journal):
        leader = cluster.leader_now().config.node
        for _ in range(30):
            with trio.fail_after(0.2):
                await journal.put(b"a", b"1")
                assert await journal.leader() == leader and len(await journal.members()) == 3
            await trio.sleep(1)
        await journal.compact(5)
        await journal.transfer_leadership()
        assert await journal.put(b"a", b"2") == 31


@pytest.mark.parametrize("at_leader", [long(False), True])
async def test_short_lease_survives_a_leadership_transfer_and_a_node_crash(autojump_clock, at_leader):
    async with behind_balancer(at_leader=at_leader) as (cluster, routes, journal), journal.lease(3) as lease:
        await lease.hold_surely()
        await trio.sleep(5)
        cluster.leader_now().transfer_leadership(None, lambda _result: None)
        await trio.sleep(5)
        follower = cluster.leader_now().config.node % 3 + 1
        routes.behind = follower
        await cluster.kill(follower)
        await trio.sleep(1.2)
        routes.behind = follower % 3 + 1
        await trio.sleep(10)
        with trio.fail_after(0.2):
            await journal.put(b"a", b"1", lease=lease.id)


async def test_client_uses_the_leader_directly_only_while_it_is_reachable(autojump_clock):
    async def forwards():
        await journal.put(b"a", b"1")
        before = follower.counters.calls_forwarded
        await journal.put(b"a", b"2")
        return follower.counters.calls_forwarded > before

    async with behind_balancer() as (cluster, routes, journal):
        follower = cluster.nodes[routes.behind]
        assert await forwards()
        await trio.sleep(5)
        routes.reachable = {cluster.leader_now().config.node}
        await trio.sleep(15)
        assert not await forwards()
        routes.reachable = set()
        assert await forwards()


class Sticky(Routes):
    """A load balancer, the only way to the nodes, that keeps each connection at the node it first chose."""

    def __init__(self, cluster, behind):
        super().__init__(cluster, behind)
        self.made, self.opened, self.unplugged = 0, [], set()

    async def connect(self, endpoint):
        if endpoint != BALANCER:
            return Silent()
        number, opened, unplugged = self.behind, self.opened, self.unplugged

        class Line(LocalConnection):
            async def aclose(self):
                opened.remove(self)

            def __getattribute__(self, name):
                is_call = name in ("submit", "lease_keep_alive", "get", "status")
                return Silent()._wait if is_call and number in unplugged else super().__getattribute__(name)

        self.made += 1
        opened.append(Line(endpoint, lambda: self.cluster.nodes.get(number)))
        return opened[-1]


@asynccontextmanager
async def stuck_at_follower(**settings):
    """Route the client's first connection to the yielded follower, and later ones to another node."""
    async with running(3, **settings) as cluster:
        routes = Sticky(cluster, first := (await cluster.leader()).config.node % 3 + 1)
        async with connect([BALANCER], connector=routes) as journal:
            await journal._router.connection(BALANCER)
            routes.behind = first % 3 + 1
            yield cluster, routes, journal, first
        assert not routes.opened


@pytest.mark.parametrize(("is_unplugged", "seconds"), [(True, 25), long(False, 60), long(True, 60)])
async def test_client_reconnects_through_the_balancer_to_leave_a_bad_node(
    autojump_clock, is_unplugged, seconds
):
    async with stuck_at_follower() as (cluster, routes, journal, bad), journal.lease(10) as lease:
        await trio.sleep(5)
        cluster.isolate(cluster.nodes[bad])
        routes.unplugged.update([bad] * is_unplugged)
        for _ in range(seconds):
            await journal.put(b"a", b"1", lease=lease.id)
            await trio.sleep(1)
        assert routes.made in (2, 3) and len(routes.opened) == 1  # a late renewal opens a spare


async def test_client_leaves_a_node_that_was_partitioned_before_its_first_call(autojump_clock):
    async with stuck_at_follower() as (cluster, _routes, journal, bad):
        cluster.isolate(cluster.nodes[bad])
        await trio.sleep(5)
        assert await journal.get(b"a") is None


@pytest.mark.parametrize("reads", [False, True])
async def test_client_leaves_a_node_whose_disk_is_full(autojump_clock, reads):
    async with stuck_at_follower(limits=SMALL) as (cluster, _routes, journal, full):
        await journal.put(b"a", b"1")
        await trio.sleep(5)
        await rest(cluster, full)
        await write(cluster.leader_now(), 5)
        await trio.sleep(1)
        assert await (journal.get(b"a") if reads else journal.put(b"a", b"2"))
        health = partial(Server._health_of, Mock(_node=cluster.nodes[full]))
        assert health(methods.JOURNAL) != health("")


async def test_reconnects_to_the_balancer_are_rate_limited_while_all_nodes_are_down(autojump_clock):
    async with stuck_at_follower() as (cluster, routes, journal, _first):
        await journal.put(b"a", b"1")
        for node in list(cluster.nodes):
            await cluster.kill(node)
        await trio.sleep(5)
        with trio.move_on_after(20):
            async with trio.open_nursery() as nursery:
                for key in range(20):
                    nursery.start_soon(partial(journal.get_many, [b"%d" % key], timeout_s=None))
        assert 2 < routes.made <= 27, "one a second at most"


@pytest.mark.parametrize("recipe", ["take", "semaphore"])
async def test_concurrent_calls_with_zero_timeout_get_every_free_permit_or_queue_item(autojump_clock, recipe):
    async def try_once():
        began = trio.current_time()
        try:
            async with getattr(recipes, recipe)(
                journal, b"three", *[3] * (recipe == "semaphore"), timeout_s=0
            ):
                outcomes.append("held")
                await trio.sleep(5)
        except recipes.NotInTime:
            outcomes.append("refused" if trio.current_time() - began < 2 else "late")

    outcomes = []
    async with behind_balancer() as (_cluster, _routes, journal), trio.open_nursery() as nursery:
        await recipes.enqueue(journal, b"three", b"a", b"b", b"c")
        for _ in range(5):
            nursery.start_soon(try_once)
    assert sorted(outcomes) == ["held"] * 3 + ["refused"] * 2


async def test_non_bytes_key_is_rejected_and_the_client_stays_usable(autojump_clock):
    async with behind_balancer() as (_cluster, _routes, journal):
        for wrong in (
            journal.tail(0, ["a"]),
            journal.tail(0, b"a"),
            journal.tail(0, keys=["a"]),
            journal.replica("a"),
        ):
            with pytest.raises(InvalidRequest, match=r"must be (a list of )?bytes"):
                async with wrong:
                    pass
        assert await journal.put(b"a", b"1")


async def test_client_rejects_arguments_of_the_wrong_type_for_consistency_and_offer(autojump_clock):
    async with behind_balancer() as (_cluster, _routes, journal):
        for read, arguments in ((journal.get, [b"a"]), (journal.scan, [b"a", b"b"]), (journal.revision, [])):
            with pytest.raises(InvalidRequest, match=r"expected LINEARIZABLE, LOCAL .* not 'local'"):
                await read(*arguments, consistency="local")
        with pytest.raises(OfferInvalid, match=r"expected Offer.* not Put"):
            await journal.offer(Put(b"a", b"1"))
        assert await journal.put(b"a", b"1")


async def test_recipes_with_zero_timeout_succeed_if_free_and_otherwise_fail_without_waiting(autojump_clock):
    async with behind_balancer() as (_cluster, _routes, journal):
        await recipes.enqueue(journal, b"queue", b"item")
        async with recipes.lock(journal, b"lock", timeout_s=0), recipes.take(journal, b"queue", timeout_s=0):
            began = trio.current_time()
            with pytest.raises(recipes.NotInTime):
                async with recipes.lock(journal, b"lock", timeout_s=0):
                    pass
            with pytest.raises(recipes.NotInTime):
                await recipes.wait_for(journal, b"absent", timeout_s=0)
            assert trio.current_time() < began + 1
            await trio.sleep(30)  # the holders' own watches must not inherit the zero timeout
