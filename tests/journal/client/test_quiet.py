"""Quiet (low-traffic) clients against three in-process nodes, on virtual time."""

import time
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from random import Random
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from journal.client import ClientConfig, connect
from journal.client.cert_renewal import CertificateRenewer
from journal.client.router import Router
from journal.connection import NotAdmitted, NotSent
from journal.connection_local import LocalConnection, LocalConnector
from journal.errors import LeaseNotFound, NotLeader, Overloaded, Unavailable
from journal.model.witness import Pin
from journal.node.lease import renewals
from journal.node.requests import forwarding
from journal.offers import LeaseGrant, Offer, Put
from journal.paxos.changes import AddLearner
from journal.paxos.messages import Accept, Forward, HeartbeatReply, Learned, ReadIndex
from journal.rpc.client.http2_connection import MainPortLink
from journal.rpc.client.link import Link
from journal.security.lifetime import Lifetime
from journal.security.records import AUTHORITIES
from journal.status import LinkStatus
from tests.harness.sets import long
from tests.journal.node.cluster import ByEndpoint, put, submit
from tests.support.journal.forwarding import forwarded
from tests.support.journal.timers import timers as timers

pytestmark = pytest.mark.slow


@asynccontextmanager
async def fleet(count, *, at=None):
    """Start three nodes and ``count`` quiet clients; yield the nodes, and each client's lease and replica.
    ``at`` names the only node that the clients are configured with."""
    async with forwarded() as world, AsyncExitStack() as stack:
        nodes, clients = world.cluster.nodes, []
        for node in nodes.values():
            node._report._links = lambda: dict.fromkeys(nodes, LinkStatus(True, 0.0, 0.0))
        for seed in range(count):
            endpoints = [getattr(world, at).config.endpoint] if at else world.cluster.endpoints
            connector, config = LocalConnector(ByEndpoint(world.cluster), "test"), ClientConfig(is_quiet=True)
            opening = connect(endpoints, connector=connector, config=config, rng=Random(seed))
            journal = await stack.enter_async_context(opening)
            lease = await stack.enter_async_context(journal.lease(10, revoke=False))
            clients.append((lease, await stack.enter_async_context(journal.replica(b"a"))))
        await trio.sleep(5)
        if at is None:  # a client that met a lagging follower stays at the leader until its next poll
            await world.cluster.until(lambda: not world.leader.tails.open, config.members_interval_s)
        yield world, clients
        await stack.aclose()
        await world.cluster.until(lambda: not any(len(node.parts.forwarder) for node in nodes.values()))


def all_have(clients, key):
    return all(replica.get(key) and lease.sure for lease, replica in clients)


@pytest.mark.parametrize("seconds", [8, long(20)])
async def test_idle_clients_cause_only_batched_renewals_at_the_leader_and_no_reads_or_tails(
    autojump_clock, seconds
):
    async with fleet(40) as (world, clients):
        sent = []
        world.change = lambda envelope: sent.append(type(envelope.message)) or [envelope]
        await trio.sleep(seconds)
        assert 0 < sent.count(Forward) <= 2 * seconds / renewals.BATCH_INTERVAL_S and ReadIndex not in sent
        assert world.leader.tails.open == 0 and min(world.follower.tails.open, world.other.tails.open) > 10
        await submit(world.leader, put("a"))
        await world.cluster.until(lambda: all_have(clients, b"a"), 1)


async def test_clients_keep_their_followers_and_leases_through_a_leader_failover(autojump_clock):
    async with fleet(10) as (world, clients):
        before = world.follower.tails.open, world.other.tails.open
        await world.cluster.kill(world.leader.config.node)
        await trio.sleep(30)
        assert (world.follower.tails.open, world.other.tails.open) == before
        leader = (await world.cluster.leader()).config.endpoint
        assert all(lease.sure and lease._router.leader == leader for lease, _ in clients)


@pytest.mark.parametrize("fault", ["killed", long("cut off"), "stuck", "unheard"])
async def test_renewals_and_tails_move_off_a_dead_partitioned_or_stuck_follower(autojump_clock, fault):
    async with fleet(3, at="follower") as (world, clients):
        number = world.follower.config.node
        if fault == "killed":
            await world.cluster.kill(number)
        elif fault == "cut off":
            world.cluster.isolate(world.follower)
        elif fault == "stuck":
            world.lose(Accept, Learned, to=world.follower)
        else:
            world.cluster.network.cut.add((number, world.leader.config.node))
        await submit(world.leader, put("a"))
        await world.cluster.until(lambda: all_have(clients, b"a"), 12)
        await trio.sleep(20)
        assert all_have(clients, b"a") and not world.follower.tails.open


async def test_client_leaves_a_stuck_follower_that_is_too_busy_to_renew(autojump_clock, monkeypatch):
    async def refuse(_self, _lease):
        raise Overloaded("renewals_max", 1, 100)

    def change(envelope):
        is_lost = isinstance(envelope.message, Accept | Learned) and envelope.to == world.follower.config.node
        return [] if is_lost else [envelope]

    async with fleet(2, at="follower") as (world, clients):
        monkeypatch.setattr(LocalConnection, "lease_renew", refuse)
        for lease, _ in clients:
            lease._router.fleet.size = 1_000
        await trio.sleep(20)
        world.change = change
        await submit(world.leader, put("a"))
        await trio.sleep(30)
        assert all_have(clients, b"a")


async def test_each_lease_in_a_batch_gets_its_own_result_and_an_unrenewed_one_expires(autojump_clock):
    async with forwarded() as world:
        await world.offer(*(Offer((LeaseGrant(lease, 10_000 + lease),)) for lease in (1, 2, 3)))
        await trio.sleep(8)
        results, world.sent = [], []
        for lease in (1, 9, 2):
            world.follower.renew(lease, results.append)
        await trio.sleep(8)
        assert results[::2] == [10_001, 10_002] and isinstance(results[1], LeaseNotFound)
        assert len(world.sent) == 1 and set(world.leader.space.leases) == {1, 2}


async def test_leader_renews_no_lease_until_a_quorum_confirms_its_leadership(autojump_clock):
    async with forwarded() as world:
        await world.offer(Offer((LeaseGrant(1, 2_000),)))
        world.lose(HeartbeatReply)
        world.follower.renew(1, (results := []).append)
        await trio.sleep(0.5)
        assert not results
        world.lose()
        assert await world.result(results) == 2_000


async def test_follower_limits_queued_lease_renewals_and_fails_them_when_partitioned_or_stopped(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(forwarding, "CALLS_MAX", 0)  # as if offers had used up all forwarding capacity
    monkeypatch.setattr(renewals, "WAITING_MAX", 1)
    async with forwarded() as world:
        await submit(world.leader, Offer((LeaseGrant(1, 60_000),)))
        world.cluster.isolate(world.follower)
        world.follower.renew(1, (results := []).append)
        with pytest.raises(Overloaded, match="renewals_max"):
            world.follower.renew(1, results.append)
        assert isinstance(await world.result(results), NotLeader)
        world.follower.renew(1, (results := []).append)
        await world.cluster.kill(world.follower.config.node)
        assert type(await world.result(results)) is Unavailable


async def test_one_of_2000_clients_polls_rarely_but_learns_of_new_members_and_ca_certificates(
    autojump_clock, monkeypatch
):
    async def poll(*_arguments, **_options):
        polls.append(trio.current_time())

    async def status(connection):
        asked.append(connection.endpoint)
        return await original(connection)

    polls, asked, original = [], [], LocalConnection.status
    monkeypatch.setattr(LocalConnection, "status", status)
    monkeypatch.setattr(trio.to_thread, "run_sync", poll)
    monkeypatch.setattr("journal.client.cert_renewal.Credentials", lambda _folder: None)
    monkeypatch.setattr("journal.client.cert_renewal.POLL_S_MAX", 5)
    async with fleet(1) as (world, [(lease, _)]), trio.open_nursery() as nursery:
        router, own = (
            lease._router,
            SimpleNamespace(folder=None, life=Lifetime(time.time(), time.time() + 10**7)),
        )
        router.fleet.size = 2_000
        nursery.start_soon(CertificateRenewer(own, list, fleet=router.fleet).run)
        await trio.sleep(10)
        asked.clear()
        await trio.sleep(25)
        assert len(polls) == 1 and not asked
        await submit(world.leader, Offer((Put(AUTHORITIES, b""),)))
        await world.cluster.until(lambda: len(polls) == 3 and asked, 45)
        await world.call(world.leader.change_members, AddLearner(4, "node-4:7401"))
        await world.cluster.until(lambda: "node-4:7401" in router.endpoints, 45)
        nursery.cancel_scope.cancel()


async def test_failover_skips_addresses_of_former_members_while_a_lease_needs_renewal(autojump_clock):
    router = Router(["old1", "old2"], LocalConnector({}, "test"), ClientConfig(is_quiet=True), Random(1))
    router.learn_members(1, ["new1", "new2"])
    router.note_response("new1")
    for age_s, expected in ((3, "new"), (60, "old")):
        router.move_home("new2")
        router.home_healthy_until = trio.current_time() + 10 - age_s
        router.leave("new2")
        assert router.home.startswith(expected)


async def test_client_configured_with_only_a_partitioned_node_discovers_the_other_members(autojump_clock):
    async with forwarded() as world:
        world.cluster.isolate(world.follower)
        connector, config = LocalConnector(ByEndpoint(world.cluster), "test"), ClientConfig(is_quiet=True)
        async with connect([world.follower.config.endpoint], connector=connector, config=config) as journal:
            await journal.status()
            assert await journal.revision(timeout_s=30) == 0


async def test_estimated_number_of_low_traffic_clients_ignores_leases_and_tails_of_other_clients(
    autojump_clock,
):
    async with fleet(2, at="follower") as (world, [(lease, _), _]):
        await world.offer(*(Offer((LeaseGrant(number, 60_000),)) for number in range(1, 50)))
        for _ in range(50):
            world.follower.tails.opened()
        await trio.sleep(11)
        assert lease._router.fleet.size == 2


async def test_client_that_is_one_of_many_retries_rarely_while_all_nodes_are_down(autojump_clock):
    async with fleet(1) as (world, [(lease, _)]):
        router = lease._router
        lease.release()
        router.fleet.size, before = 5_000, router.counters.troubles
        for number in list(world.cluster.nodes):
            await world.cluster.kill(number)
        await trio.sleep(200)
        assert 0 < router.counters.troubles - before < 25


async def test_concurrent_calls_share_one_connection_attempt_and_its_error(autojump_clock):
    class Silent(Link):
        async def _opened(self):
            await trio.sleep(1)
            raise NotSent("no answer")

    async def call():
        with pytest.raises(NotSent, match="no answer"):
            await link.open()

    link = Silent("node:1", Pin(None))
    for attempts in (1, 2):
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(call)
        assert trio.current_time() == attempts


@pytest.mark.parametrize(
    ("size", "errors", "window_s"),
    [
        (1_000, [NotSent], 20 / 3),
        (1_000, [NotAdmitted], 20 / 3),
        (1_000, [NotSent, NotAdmitted], 20 / 3),
        (5_000, [NotAdmitted], 100 / 3),
        (3, [NotAdmitted], 0.96),
        (0, [NotAdmitted], 8),
        (0, [NotSent], 0),
    ],
)
async def test_reconnect_backoff_grows_with_the_number_of_clients_up_to_a_third_of_the_lease_ttl(
    autojump_clock, size, errors, window_s
):
    router = Router(["a", "b"], LocalConnector({}, "test"), ClientConfig(is_quiet=True), Random(1))
    router.fleet.size, router.fleet.is_known = size, bool(size)
    for error in errors * 10:
        await trio.sleep(router.until_move_s() + 0.001)
        router.leave(router.home, error("no answer"))
    assert router.fleet.window_s() == window_s
    with pytest.raises(NotSent, match="no answer") if NotAdmitted in errors else nullcontext():
        await router.connection("a")
    await router.connection("a", is_urgent=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(router.pause, 0)
        await trio.testing.wait_all_tasks_blocked()
        router.note_response("a")
        heard_at = trio.current_time()
    assert trio.current_time() == heard_at or NotAdmitted not in errors
    assert router.fleet.window_s() == size / 200


async def test_refused_connection_is_distinguished_from_a_handshake_timeout(monkeypatch):
    monkeypatch.setattr("journal.rpc.client.http2_connection.OPEN_S", 1)
    with trio.socket.socket() as port:
        await port.bind(("127.0.0.1", 0))
        link = MainPortLink(f"127.0.0.1:{port.getsockname()[1]}", Pin(None), None)
        for expected in (NotSent, NotAdmitted):
            with pytest.raises(NotSent) as raised:
                await link.open()
            assert raised.type is expected
            port.listen()
        link.close()


@pytest.mark.parametrize("size", [0, 5_000])
async def test_client_that_is_one_of_many_waits_for_a_slow_node_instead_of_failing_over(autojump_clock, size):
    async def slow(_connection):
        await trio.sleep(20)

    async with fleet(1) as (_, [(lease, _)]):
        router = lease._router
        router.fleet.size, before = size, router.counters.troubles
        await router.anywhere(slow, 60)
        assert (router.counters.troubles == before) == bool(size)
