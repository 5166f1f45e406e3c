"""How a low-traffic client, one of a thousand, reconnects after an outage. On virtual time."""

from contextlib import AsyncExitStack, asynccontextmanager
from itertools import pairwise
from math import inf
from random import Random
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from journal.client import ClientConfig, connect
from journal.client.quiet import leave_the_leader, renew_at_home
from journal.client.router import AttemptTimeout, Router
from journal.connection import Deferred, NotAdmitted, NotSent
from journal.connection_local import LocalConnection, LocalConnector
from journal.fleet import Fleet
from tests.journal.node.cluster import ByEndpoint, put, running, submit
from tests.support.journal.timers import timers as timers

TTL_S = 20


@asynccontextmanager
async def outage(monkeypatch, error, count=1):
    """Stop all nodes for a minute, during which clients' calls fail with ``error``. Then restart them, and
    yield the cluster, each client's lease and replica, and the calls that were tried, by method."""

    def learn(fleet, *_, **__):
        fleet.size, fleet.is_known = 1_000, True

    def failing(name):
        def fail(connection, *_, **__):
            tries.setdefault(name, []).append((trio.current_time(), connection.endpoint))
            raise error

        return fail

    monkeypatch.setattr(Fleet, "learn", learn)
    async with running(3) as cluster, AsyncExitStack() as stack:
        clients, tries = [], {}
        for seed in range(count):
            connector, config = LocalConnector(ByEndpoint(cluster), "test"), ClientConfig(is_quiet=True)
            opening = connect(cluster.endpoints, connector=connector, config=config, rng=Random(seed))
            journal = await stack.enter_async_context(opening)
            lease = await stack.enter_async_context(journal.lease(TTL_S, revoke=False))
            clients.append((lease, await stack.enter_async_context(journal.replica(b"a"))))
        await trio.sleep(1)
        with monkeypatch.context() as patch:
            for name in ("lease_renew", "tail", "status"):
                patch.setattr(LocalConnection, name, failing(name))
            for node in list(cluster.nodes):
                await cluster.kill(node)
            await trio.sleep(60)
        await cluster.start()
        yield cluster, clients, tries


@pytest.mark.parametrize("error", [NotSent("refused"), NotAdmitted("silent")], ids=str)
async def test_after_an_outage_clients_recover_within_half_a_ttl_and_retry_renewals_before_tails(
    autojump_clock, monkeypatch, error
):
    async with outage(monkeypatch, error, 10) as (cluster, clients, tries):
        await submit(await cluster.leader(), put("a"))
        await cluster.until(lambda: all(lease.sure and copy.get(b"a") for lease, copy in clients), TTL_S / 2)
        assert len(tries["tail"]) < len(tries["lease_renew"]) / 2


@pytest.mark.parametrize(("delay_s", "nodes"), [(10, 1), (30, 3)])
async def test_client_obeys_a_busy_nodes_retry_delay_unless_its_lease_would_expire(
    autojump_clock, monkeypatch, delay_s, nodes
):
    async with outage(monkeypatch, Deferred("busy", delay_s)) as (_, _, tries):
        times, endpoints = zip(*tries["lease_renew"], strict=True)
        gaps = [later - earlier for earlier, later in pairwise(times)]
        assert len(set(endpoints)) == nodes
        assert gaps[-1] > TTL_S / 3 + 0.01 and max(gaps) <= 2 * TTL_S / 3


def quiet_router():
    router = Router(["a", "b", "c"], LocalConnector({}, "test"), ClientConfig(is_quiet=True), Random(1))
    router.fleet.size, router.fleet.is_known = 1_000, True
    return router


async def test_leader_that_is_busy_with_handshakes_is_retried_after_the_delay_it_requests(autojump_clock):
    router, call = quiet_router(), AsyncMock(side_effect=[Deferred("busy", 4), None])
    with pytest.raises(Deferred):
        await router.at_leader(call, 1)
    await router.at_leader(call, 1)
    assert trio.current_time() == 4 and call.call_args_list[0] == call.call_args_list[1]


@pytest.mark.parametrize(("age_s", "stays"), [(0, True), (1, True), (2.6, False), (inf, False)])
async def test_timeout_during_a_handshake_causes_no_failover(autojump_clock, age_s, stays):
    router = quiet_router()
    connection = Mock(handshake_age_s=lambda: age_s, lease_renew=lambda _: trio.Event().wait())
    router._connector.connect, home = AsyncMock(return_value=connection), router.home
    with pytest.raises(AttemptTimeout):
        await renew_at_home(router, 1, 2.67)
    assert (router.home == home) == stays


async def test_client_delays_moving_its_reads_from_the_leader_to_a_follower_after_a_recent_failure(
    autojump_clock,
):
    router = quiet_router()
    router.connection = AsyncMock(side_effect=NotSent("refused"))
    followers = [Mock(node=name, endpoint=name, connected=True, lag=0) for name in "bc"]
    router.leave(router.home, NotSent("refused"))
    for connections in (0, 2):
        await leave_the_leader(router, Mock(role="leader", peers=followers, members=followers))
        assert router.connection.call_count == connections
        await trio.sleep(2 * TTL_S)
