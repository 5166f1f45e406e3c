"""Cluster pinning: if another cluster appears at the same addresses, no client mixes the two histories."""

import random
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from journal.client import ClientConfig, Journal, LeaseLost, OfferUnknown, connect
from journal.commits import Commit
from journal.connection_local import LocalConnector
from journal.errors import JournalError, Unavailable, WrongCluster
from journal.model.witness import Pin
from journal.node import Node
from journal.offers import Offer, Put
from journal.once import Once
from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.pb import journal_pb2 as pb
from tests.journal.node.cluster import ByEndpoint, Cluster, running
from tests.support.journal.identities import admit
from tests.support.journal.timers import timers as timers


class Addresses(Mapping[str, Node]):
    """A switchable mapping from endpoints to the nodes that are currently there."""

    def __init__(self, there: Cluster) -> None:
        self.there: Mapping[str, Node] = ByEndpoint(there)

    def __getitem__(self, endpoint: str) -> Node:
        return self.there[endpoint]

    def __iter__(self) -> Iterator[str]:
        return iter(self.there)

    def __len__(self) -> int:
        return len(self.there)


@asynccontextmanager
async def two(**other: Any) -> AsyncIterator[tuple[Cluster, Cluster, Addresses, Journal]]:
    """Yield two clusters, the address mapping (initially to the first), and a client of the first."""
    async with running(3) as old, running(3, **other) as new:
        addresses = Addresses(old)
        for cluster in (old, new):
            await observe(cluster)
        async with client(addresses, old.endpoints) as journal:
            yield old, new, addresses, journal


async def observe(cluster: Cluster) -> None:
    """Let each node learn the others' incarnations, which form the history id, as in a peer handshake."""
    for node in cluster.nodes.values():
        for other in cluster.nodes.values():
            if other is not node:
                await admit(node, other.config.node, other.incarnation)


def client(addresses: Addresses, endpoints: list[str], cluster: str | None = None, seed: int = 1) -> connect:
    return connect(
        endpoints,
        connector=LocalConnector(addresses, cluster),
        config=ClientConfig(members_interval_s=1000),
        rng=random.Random(seed),
    )


OTHERS: dict[str, tuple[dict[str, Any], str]] = {
    "restored": ({"name": "restored"}, "this is cluster restored, not test"),
    "made anew": ({"made": 2}, "cluster test was created again under the same id"),
}


@pytest.mark.parametrize("other", OTHERS)
async def test_all_client_operations_fail_after_the_cluster_is_replaced(
    autojump_clock: object, other: str
) -> None:
    settings, why = OTHERS[other]
    async with two(**settings) as (_old, new, addresses, journal):
        for number in range(3):
            await journal.put(b"cfg/%d" % number, b"old")
        async with client(addresses, new.endpoints, seed=2) as of_new:
            addresses.there = ByEndpoint(new)
            for number in range(9):  # put it ahead of the old one, so that revision checks cannot notice
                await of_new.put(b"cfg/%d" % number, b"new")

            addresses.there = ByEndpoint(_old)
            commits: list[Commit] = []
            async with journal.replica(b"cfg/") as replica, journal.tail(1) as tail:
                assert replica.get(b"cfg/0") is not None
                lease_lost = trio.Event()
                async with trio.open_nursery() as nursery:

                    async def hold() -> None:
                        with pytest.raises(LeaseLost):
                            async with journal.lease(5):
                                await trio.sleep_forever()
                        lease_lost.set()

                    nursery.start_soon(hold)
                    await trio.sleep(2)
                    addresses.there = ByEndpoint(new)
                    with trio.fail_after(60):
                        for call in (
                            lambda: journal.put(b"cfg/0", b"mixed"),
                            lambda: journal.get(b"cfg/0"),
                            lambda: journal.scan(b"", b""),
                            lambda: journal.status(),
                            lambda: replica.wait_for(10**6),
                        ):
                            with pytest.raises(WrongCluster, match=why):
                                await call()
                        with pytest.raises(WrongCluster, match=why):
                            while True:
                                commits += (await tail.__anext__()).commits
                        values = {change.value for commit in commits for change in commit.changes}
                        assert b"new" not in values
                        with pytest.raises(WrongCluster, match="restart the program"):
                            replica.get(b"cfg/0")
                        with pytest.raises(WrongCluster):
                            list(replica.scan())
                        await lease_lost.wait()
            reply = await of_new.scan(b"", b"")
            assert {record.value for _key, record in reply.items} == {b"new"}


async def test_offer_in_flight_is_not_retried_on_the_replacement_cluster(autojump_clock: object) -> None:
    """The old leader received the offer and vanished. The new cluster could not deduplicate a retry."""
    async with two(name="restored") as (old, new, addresses, journal):
        await journal.put(b"a", b"")
        leader = await old.leader()
        old.isolate(leader)
        async with trio.open_nursery() as nursery:

            async def offer() -> None:
                with pytest.raises(OfferUnknown, match="this is cluster restored, not test"):
                    await journal.put(b"open", b"", timeout_s=None)

            nursery.start_soon(offer)
            await trio.sleep(1)
            addresses.there = ByEndpoint(new)
        async with client(addresses, new.endpoints, seed=2) as of_new:
            assert await of_new.get(b"open") is None


@pytest.mark.slow
async def test_node_of_another_cluster_is_skipped_while_other_nodes_respond(
    autojump_clock: object,
) -> None:
    """An address may be reassigned. The cluster counts as replaced only if none of its nodes responds."""
    async with two(name="restored") as (old, new, addresses, journal):
        await journal.put(b"a", b"")
        await journal.get(b"a")
        first = old.endpoints[0]
        for endpoint in old.endpoints:
            await journal.status(endpoint)
        mixed = {**dict(ByEndpoint(old)), first: ByEndpoint(new)[first]}
        await old.kill(1)
        addresses.there = mixed
        for number in range(20):
            await journal.put(b"%d" % number, b"")
            await journal.get(b"a")
            await trio.sleep(5)
        addresses.there = {first: ByEndpoint(new)[first]}
        began = trio.current_time()
        with pytest.raises(WrongCluster, match="another cluster is at"):
            while trio.current_time() < began + 60:
                try:
                    await journal.get(b"a", timeout_s=2)
                except Unavailable:
                    pass


async def test_saved_history_id_is_checked_on_reconnect(autojump_clock: object) -> None:
    async with two(made=2) as (old, new, addresses, journal):
        revision = await journal.put(b"a", b"")
        kept = journal.history
        assert journal.cluster == "test" and kept.startswith("test/1.")
        async with client(addresses, old.endpoints, kept, seed=2) as again, again.tail(revision) as tail:
            await again.put(b"b", b"")
            assert (await tail.__anext__()).first == revision + 1
        addresses.there = ByEndpoint(new)
        async with client(addresses, new.endpoints, kept, seed=3) as again:
            with pytest.raises(WrongCluster, match="was created again"):
                async with again.tail(revision) as tail:
                    await tail.__anext__()


async def test_planted_bug_without_the_history_check_a_replica_mixes_keys_of_two_clusters(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: with the history check disabled, a replica holds keys of both clusters."""
    monkeypatch.setattr(Pin, "observe", lambda *_said: None)
    async with two(name="restored") as (_old, new, addresses, journal):
        await journal.put(b"old", b"")
        async with journal.replica() as replica:
            addresses.there = ByEndpoint(new)
            async with client(addresses, new.endpoints, seed=2) as of_new:
                for _ in range(3):
                    last = await of_new.put(b"new", b"")
            with trio.fail_after(60):
                try:
                    await replica.wait_for(last)
                except JournalError:
                    pytest.fail("something else notices it")
            assert b"old" in replica and b"new" in replica, "a state that no journal ever had"


def test_one_shot_client_sends_the_history_id_so_that_another_cluster_refuses_its_retry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A retry after a lost response names the history, so that another cluster at the address refuses it."""
    sent: list[tuple[str, object]] = []

    def ask(_endpoint: str, method: Method, _request: object, metadata: object, _try_s: float) -> Any:
        sent.append((method.name, metadata))
        if method is methods.GET:
            return pb.GetReply(revision=5, history="prod/1.01020304")
        if len(sent) == 2:
            raise Unavailable("the connection broke")
        raise WrongCluster("this is cluster restored, not prod")

    monkeypatch.setattr("journal.once.ask", ask)
    assert isinstance(Once(["a:1"]).offer(Offer((Put(b"k", b""),))), OfferUnknown)
    pinned = (("synod-cluster", "prod"), ("synod-history", "prod/1.01020304"))
    assert sent == [("Get", ()), ("SubmitOnce", pinned), ("SubmitOnce", pinned)]
