"""The fixture ``synod_cluster``, as a user's tests use it."""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest
import trio

from journal import sync
from journal.client import LOCAL, ClientConfig, OfferRejected, OfferUnknown, Unavailable
from journal.errors import InvalidRequest, JournalError
from journal.offers import Delete, LeaseGrant, LeaseRevoke, Offer, Put
from journal.recipes import lock
from synod.chaos.schedule import UNPRIVILEGED, unprivileged_rounds
from synod.history import client, load
from synod.history.client import TailRecorder
from synod.local import LocalClusterError
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def recorded(cluster) -> Counter[str]:
    operations = load([cluster.folder / "clients.jsonl"]).operations
    return Counter(type(each.asked).__name__ for each in operations if each.client.startswith("client"))


def test_each_fault_takes_effect_and_is_undone(synod_cluster):
    cluster = synod_cluster
    with cluster.connect() as journal:
        journal.put(b"a", b"1")
        first = cluster.leader()
        cluster.partition("leader")
        assert cluster.leader() != first
        with sync.connect(cluster.endpoints[first - 1]) as stale:
            assert stale.status(cluster.endpoints[first - 1]).node == first, "clients reach both sides"
        revision = journal.put(b"a", b"2", timeout_s=60)
        assert journal.status(cluster.endpoints[first - 1]).revision < revision
        cluster.heal("leader")
        until(lambda: journal.status(cluster.endpoints[first - 1]).revision >= revision, "it catches up")

        for harm, undo in (cluster.isolate, cluster.heal), (cluster.pause, cluster.resume):
            follower = cluster.leader() % 3 + 1
            harm(follower)
            with pytest.raises(Unavailable):
                journal.status(cluster.endpoints[follower - 1], timeout_s=0.2)
            undo(follower)
            assert journal.status(cluster.endpoints[follower - 1]).node == follower

        killed = cluster.leader()
        cluster.kill("leader")
        assert journal.get(b"a", timeout_s=60).value == b"2"
        with pytest.raises(LocalClusterError, match=f"node {killed} is not running"):
            cluster.kill(killed)
        with pytest.raises(ValueError, match=r"one of the nodes \[1, 2, 3\], got 4"):
            cluster.pause(4)
        with pytest.raises(ValueError, match="one side"):
            cluster.partition(1, 2, 3)
        cluster.restart("leader")
        assert all(cluster._local.pid(node) for node in (1, 2, 3))
        cluster.isolate(1)  # the check undoes what is left


@pytest.mark.synod(nodes=1)
def test_every_kind_of_call_is_recorded_and_keeps_its_meaning(synod_cluster):
    def increment(transaction):
        transaction.put(b"bank/0", b"%d" % (int(transaction.get(b"bank/0") or 0) - 1))

    async def under_asyncio():
        async with synod_cluster.connect_asyncio() as journal:
            await journal.put(b"b", b"1")
            await journal.get(b"b")

    async def under_trio():
        async with synod_cluster.connect_trio() as journal:
            await journal.offer_many([Offer((Put(b"c", b"1"),))] * 2)
            async with journal.replica(b"c") as replica:
                await replica.wait_for(await journal.put(b"c", b"2"))

    with synod_cluster.connect() as journal, sync.connect(synod_cluster.endpoints) as unrecorded:
        first = journal.put(b"a", b"1", label="mine")
        journal.put(b"a", b"2", label="mine")
        with pytest.raises(OfferRejected):
            journal.offer(Offer((Put(b"a", b"3"),), expect=((b"a", first),)))
        with journal.tail(first - 1, [b"a"]) as tail:
            assert next(iter(tail.commits())).label == "mine"
        unrecorded.put(b"a", b"4")
        journal.get(b"a", consistency=LOCAL)
        journal.transact(increment)  # the keys of Synod's own workloads have no rules here
        journal.scan(b"a", b"", limit=1)
        with journal.lease(5) as lease:
            journal.keep_alive(lease.id)
        with pytest.raises(InvalidRequest, match="key: must be bytes"):  # the client's own error
            journal.get("text")
        synod_cluster.pause(1)
        with pytest.raises(OfferUnknown) as unknown:
            journal.put(b"a", b"5", timeout_s=0.1)
        synod_cluster.resume()
        journal.outcome(unknown.value.id)
        journal.compact(first + 1)
    before = recorded(synod_cluster)
    kinds = "Offer", "Get", "Scan", "Tail", "KeepAlive", "Outcome", "Compact", "Transact"
    assert before.keys() == {f"{kind}Request" for kind in kinds}
    assert before["OfferRequest"] == 7
    asyncio.run(under_asyncio())
    trio.run(under_trio)
    more = recorded(synod_cluster) - before
    assert (more["OfferRequest"], more["TailRequest"]) == (4, 1)


@pytest.mark.long
@pytest.mark.synod(nodes=1, agents=2)
def test_agents_are_connected_when_the_test_starts(synod_cluster):
    assert {"agent-1", "agent-2", "scheduler-1"} <= synod_cluster._local.running().keys()
    assert len(synod_cluster._local._connected(10)) == 2


@pytest.mark.long
@pytest.mark.synod(nodes=5)
async def test_locks_and_transactions_pass_the_check_under_every_fault(synod_cluster):
    async def work():
        async with synod_cluster.connect_trio() as journal:
            while synod_cluster.fault_count <= len(UNPRIVILEGED) + 1:  # and one outage
                try:
                    async with lock(journal, b"lock/", ttl_s=2) as held:
                        await journal.offer(held.fenced(Put(b"guarded", b"1")))
                except JournalError:
                    pass

    with synod_cluster.chaos(seed=1):
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(work)
    assert recorded(synod_cluster)["KeepAliveRequest"] > 0


@pytest.mark.parametrize("nodes", [1, 2, 3, 4, 9])
def test_the_faults_suit_any_size_and_only_every_fifth_outlasts_a_default_timeout(nodes):
    for _, each in zip(range(50), unprivileged_rounds(1, nodes), strict=False):
        [fault] = each.faults
        assert fault.ranks and max(fault.ranks) < nodes
        assert fault.for_s <= 4 if each.number % 5 else fault.for_s > ClientConfig().timeout_s


@pytest.mark.long
def test_chaos_makes_a_blind_retry_count_twice(synod_cluster):
    def increment(transaction):
        transaction.put(b"count", b"%d" % (int(transaction.get(b"count") or 0) + 1))

    acknowledged = 0
    with synod_cluster.connect() as journal:
        with synod_cluster.chaos(seed=1):
            # An outage may begin during a read, which fails without any doubt.
            while synod_cluster.fault_count <= 30:
                try:
                    journal.transact(increment)
                    acknowledged += 1
                except OfferUnknown as unknown:
                    if isinstance(journal.outcome(unknown.id, timeout_s=60), int):
                        break
                except Unavailable:
                    pass
        assert int(journal.get(b"count").value) == acknowledged + 1


@pytest.fixture
def lagging_tail(monkeypatch):
    """The recording tail starts only when somebody waits for it."""
    awaited, run, reach = trio.Event(), TailRecorder.run, TailRecorder.reach

    async def run_late(self):
        await awaited.wait()
        await run(self)

    monkeypatch.setattr(TailRecorder, "run", run_late)
    monkeypatch.setattr(TailRecorder, "reach", lambda *given: awaited.set() or reach(*given))


@pytest.mark.synod(nodes=1)
def test_a_compaction_waits_until_the_commits_that_it_removes_are_recorded(lagging_tail, synod_cluster):
    with synod_cluster.connect() as journal:
        journal.compact(journal.offer_many([Offer((Put(b"a", b"1"),))] * 5)[-1])
    assert not load(synod_cluster._files()).resumed


@pytest.mark.synod(nodes=1)
def test_unrecorded_clients_may_compact_and_share_leases(lagging_tail, synod_cluster):
    with synod_cluster.connect() as journal, sync.connect(synod_cluster.endpoints) as other:
        first = journal.put(b"a", b"1")
        other.offer(Offer((LeaseGrant(7, 60_000),)))
        journal.put(b"b", b"1", lease=7)
        other.compact(other.offer_many([Offer((Put(b"c", b"1"),))] * 3)[-1])
        with pytest.raises(OfferRejected, match="compacted"):
            journal.offer(Offer((Put(b"a", b"2"),), reads=(b"a",), at=first))
        synod_cluster._loop.call(synod_cluster._catch_up)
        other.offer(Offer((Delete(b"a"), Put(b"a", b"2"), LeaseRevoke(7), LeaseGrant(8, 60_000))))
        with pytest.raises(OfferRejected, match="lease 7"):
            journal.put(b"b", b"1", lease=7)
        journal.put(b"b", b"1", lease=8)
        assert journal.get(b"a").version == 1
        with pytest.raises(TypeError, match="takes no endpoints"):
            synod_cluster.connect(endpoints=synod_cluster.endpoints)
    result = synod_cluster.check()
    assert result.counts["revisions not judged"] and "reads not judged" not in result.counts
    assert "reads: 1" in result.text
    synod_cluster.check = lambda: result


@pytest.mark.synod(nodes=1)
def test_a_final_tail_that_a_compaction_overtakes_starts_again(synod_cluster, monkeypatch):
    earliest = client._earliest_tail_start

    async def outdated(*_arguments):
        monkeypatch.setattr(client, "_earliest_tail_start", earliest)
        return 0

    monkeypatch.setattr(client, "_earliest_tail_start", outdated)
    with sync.connect(synod_cluster.endpoints) as other:
        other.compact(other.offer_many([Offer((Put(b"a", b"1"),))] * 3)[-1])


@pytest.mark.synod(nodes=1)
def test_a_kill_within_chaos_meets_a_running_node_which_then_stays_down(synod_cluster, monkeypatch):
    drawn = []

    def rounds(*arguments):
        kill = next(each for each in unprivileged_rounds(*arguments) if each.faults[0].kind == "kill")
        while True:
            drawn.append(kill)
            yield replace(kill, faults=(replace(kill.faults[0], for_s=0.3),), calm_s=0.01)

    monkeypatch.setattr("synod.testing.cluster.unprivileged_rounds", rounds)
    with synod_cluster.chaos(seed=1):
        until(lambda: synod_cluster._local.pid(1) is None, "chaos kills the node")
        synod_cluster.kill(1)
        faults, rounds_before = synod_cluster.fault_count, len(drawn)
        until(lambda: len(drawn) > rounds_before + 1, "chaos goes on")
        assert synod_cluster._local.pid(1) is None and synod_cluster.fault_count == faults


@pytest.mark.synod(nodes=1)
def test_chaos_without_a_with_statement_fails_the_check(synod_cluster):
    synod_cluster.chaos(seed=1)
    result = synod_cluster.check()
    assert result.problems == ["chaos() injected nothing: use it in a `with` statement"]
    synod_cluster.check = lambda: replace(result, problems=[])  # or the plugin would fail this test
