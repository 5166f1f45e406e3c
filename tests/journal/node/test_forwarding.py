"""Forwarding of calls from followers to the leader, with whole nodes on virtual time."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace

import msgpack
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from cluster.access.policy import Roles
from journal.errors import (
    InvalidRequest,
    JournalError,
    LeaseNotFound,
    NotLeader,
    OfferInvalid,
    Overloaded,
    PermissionDenied,
    ProtocolViolation,
    Unavailable,
)
from journal.node.requests import forwarding, leader_calls
from journal.offers import EXPIRED, Adjust, Delete, LeaseGrant, Offer, Put, Rejected, pack_batch, pack_offer
from journal.paxos.changes import AddLearner, Remove
from journal.paxos.messages import Accept, Envelope, Forward, Forwarded, Learned
from journal.rpc.server.guard import Guard
from journal.security.audit import Audit
from journal.security.identity import identity
from journal.security.policy import Caller
from journal.security.records import pack_revoked, revoked_key
from tests.journal.node.cluster import put, running, submit
from tests.journal.node.test_snapshots import SMALL, compact, load
from tests.support.journal.forwarding import World, forwarded
from tests.support.journal.timers import timers as timers

AGENT = Caller(identity("test", "agent", "a1"), "10.0.0.9:5", True, 1 << 100)


async def test_follower_folds_a_forwarded_offer_before_it_responds(autojump_clock):
    async with forwarded() as world:
        world.lose(Accept, Learned, to=world.follower)
        results = world.begin(put("a"), put("a", expect=((b"a", 0),)))
        await trio.sleep(0.3)
        assert world.leader.space.get(b"a") and not results
        world.lose()
        accepted, rejected = await world.result(results)
        assert world.follower.space.get(b"a").mod == accepted == rejected.revision
        with pytest.raises(NotLeader):
            await submit(world.follower, put("not asked to forward"))


async def test_follower_that_cannot_fold_still_returns_the_verdict(autojump_clock):
    async with forwarded() as world:
        world.lose(Accept, Learned, to=world.follower)
        assert await world.offer(put("a")) == [1] and world.follower.space.revision == 0
        assert "it is done" in str(await world.call(world.follower.compact, 1))


async def test_follower_resends_with_backoff_and_accepts_a_late_response_to_its_first_attempt(autojump_clock):
    def delayed(envelope):
        return late.append(envelope) or [] if isinstance(envelope.message, Forwarded) else [envelope]

    async with forwarded() as world:
        late, world.change = [], delayed
        results = world.begin(put("a"), client=b"me")
        await trio.sleep(9)
        world.post(late[:1])
        assert await world.result(results) == [1] and len(world.sent) == 3
        world.post(late)
        await trio.sleep(1)
        assert results == [[1]] and not world.follower.parts.forwarder._earlier


async def test_lease_compaction_membership_and_transfer_calls_are_forwarded(autojump_clock):
    async with forwarded() as world:
        follower, left = world.follower, []
        await world.offer(Offer((LeaseGrant(7, 2000),)), put("a"))
        for _ in range(3):
            assert await world.call(follower.keep_alive, 7) == 2000
            await trio.sleep(1.5)
        follower.lease_left(7, left.append)
        assert 400 < await world.result(left) <= 500
        await trio.sleep(1)
        assert isinstance(await world.call(follower.keep_alive, 7), LeaseNotFound)
        await world.call(follower.compact, 2)
        assert follower.space.compacted == 2
        await world.call(follower.change_members, AddLearner(4, "node-4:7401"))
        assert [member.node for member in follower.newest_members] == [1, 2, 3, 4]
        assert await world.call(follower.transfer_leadership, follower.config.node) == follower.config.node
        await world.cluster.until(lambda: world.other.leader_endpoint[0] == follower.config.node)
        await world.call(world.other.change_members, Remove(4))
        assert len(world.other.newest_members) == 3


async def test_leader_authorizes_the_original_caller_and_checks_revocation(autojump_clock):
    def judge(caller, _client, _offers):
        callers.append(caller)
        if caller != AGENT:
            raise PermissionDenied("no")

    async with forwarded() as world:
        callers = []
        world.leader.judge_by(judge)
        stranger = Caller(address="10.0.0.8:6")
        assert await world.offer(put("a"), caller=AGENT) == [1]
        assert isinstance(await world.offer(put("b"), caller=stranger), PermissionDenied)
        assert callers == [AGENT, stranger]
        await submit(world.leader, Offer((Put(revoked_key("agent/a1"), pack_revoked(1 << 101)),)))
        assert "was revoked" in str(await world.offer(put("c"), caller=AGENT))
        node = world.follower
        calls = {
            node.keep_alive: 7,
            node.compact: 1,
            node.transfer_leadership: None,
            node.change_members: Remove(3),
        }
        for method, argument in calls.items():
            assert isinstance(await world.call(method, argument, caller=AGENT), PermissionDenied)
        assert isinstance(await world.offer(put("")), OfferInvalid)
        with pytest.raises(OfferInvalid, match="batch_bytes_max"):
            world.begin(*[put("a", "v" * 500_000)] * 5)


async def test_the_leader_enforces_roles_that_the_forwarding_node_does_not(autojump_clock):
    async with forwarded() as world:
        Guard(SimpleNamespace(node=world.leader, log=None), Roles(), Audit(None))
        node, own = world.follower, AGENT.identity.new_lease(Random(1))
        await world.offer(Offer((LeaseGrant(7, 60_000), LeaseGrant(own, 60_000))))

        def renew(lease, reply, caller, forward):
            node.renew(lease, reply, caller)

        operator = Caller(identity("test", "operator", "ann"), "10.0.0.8:6", True, 1)
        for method in (node.keep_alive, renew):
            assert await world.call(method, own, caller=AGENT) == 60_000
        for method, argument in (
            (node.keep_alive, 7),
            (renew, 7),
            (node.compact, 1),
            (node.change_members, AddLearner(4, "node-4:7401")),
            (node.transfer_leadership, None),
        ):
            assert isinstance(await world.call(method, argument, caller=AGENT), PermissionDenied)
            assert isinstance(await world.call(method, argument, caller=operator), int)


async def test_duplicated_message_is_served_once_even_across_leader_changes(autojump_clock):
    async with forwarded() as world:
        world.change = lambda envelope: [envelope] * 2
        assert await world.offer(put("a")) == [1]
        for giver, taker in ((world.leader, world.other), (world.other, world.leader)):
            await world.call(giver.transfer_leadership, taker.config.node)
            await trio.sleep(1)
            world.post(world.sent)
        await trio.sleep(1)
        assert world.leader.space.revision == 1


async def test_forwarding_node_ignores_a_response_addressed_to_its_previous_process(autojump_clock):
    async with forwarded() as world:
        world.lose(Forward)
        results = world.begin(put("a"))
        await world.cluster.until(lambda: world.sent)
        sender, to, asked = world.sent[0]
        stale = Forwarded(asked.ballot, asked.start ^ 1, asked.number, 0, msgpack.packb([9]), None)
        world.post([Envelope(to, sender, stale)])
        assert "outcome is unknown" in str(await world.result(results))


@pytest.mark.parametrize("lost", [Forward, Forwarded])
@pytest.mark.parametrize("kills", [False, True])
async def test_follower_resends_only_offers_that_have_a_client_id(autojump_clock, lost, kills):
    async with forwarded() as world:
        world.lose(lost)
        named, nameless = world.begin(put("named"), client=b"me"), world.begin(put("nameless"))
        await trio.sleep(0.5)
        if kills:
            await world.cluster.kill(world.leader.config.node)
        world.lose()
        assert await world.result(named) == [world.follower.space.get(b"named").mod]
        assert type(await world.result(nameless)) is Unavailable
        assert world.follower.space.revision == 1 + (lost is Forwarded)


async def test_forwarded_offers_wait_out_an_election_and_a_leadership_transfer(autojump_clock):
    async with running(3) as cluster:
        before = [[], [], []]
        for node, results in zip(cluster.nodes.values(), before, strict=True):
            node.submit(pack_batch(b"", 0, 0, [pack_offer(0, put("a"))]), results.append, forward=True)
            with pytest.raises(NotLeader):
                node.keep_alive(7, results.append, forward=True)
        await cluster.until(lambda: all(before))
        assert sorted(before) == [[[1]], [[2]], [[3]]]
        world = World(cluster, await cluster.leader())
        world.leader.stop()
        assert await world.offer(put("b")) == [4]


@pytest.mark.parametrize(("was_sent", "error"), [(False, NotLeader), (True, Unavailable)])
async def test_isolated_follower_reports_an_unknown_outcome_only_if_it_had_sent_the_offer(
    autojump_clock, was_sent, error
):
    async with forwarded() as world:
        world.cluster.isolate(world.follower)
        if not was_sent:
            await world.cluster.until(lambda: world.follower.leader_endpoint[0] is None)
        assert type(await world.offer(put("a"), client=b"me")) is error


@pytest.mark.parametrize("second", [Overloaded("some_max", 1, 1), [EXPIRED]])
async def test_follower_reports_an_unknown_outcome_if_its_retry_after_a_lost_response_is_refused(
    autojump_clock, monkeypatch, second
):
    async with forwarded() as world:
        world.lose(Forwarded)
        results = world.begin(put("a"), client=b"me")
        await trio.sleep(0.5)
        world.lose()
        monkeypatch.setattr(world.leader, "submit", lambda _data, reply, *_, **__: reply(second))
        assert type(await world.result(results)) is Unavailable and world.leader.space.get(b"a")


async def test_former_leader_refuses_a_forwarded_call_without_forwarding_it(autojump_clock):
    async with forwarded() as world:
        await world.offer(put("a"))
        await world.call(world.leader.transfer_leadership, world.other.config.node)
        await trio.sleep(1)
        [(sender, to, first)], answers = world.sent, []
        world.change = lambda envelope: answers.append(envelope.message) or [envelope]
        world.post([Envelope(sender, to, replace(first, number=2))])
        await trio.sleep(1)
        [answer] = [message for message in answers if isinstance(message, Forward | Forwarded)]
        assert isinstance(answer.error, NotLeader) and world.other.space.revision == 1


@pytest.mark.parametrize(("limit", "most"), [("CALLS_MAX", 2), ("BYTES_MAX", 70)])
async def test_pending_calls_are_bounded_and_fail_when_the_node_stops(
    autojump_clock, monkeypatch, limit, most
):
    monkeypatch.setattr(forwarding, limit, most)
    async with forwarded() as world:
        world.lose(Forward)
        waiting = [world.begin(put("a")) for _ in range(2)]
        with pytest.raises(Overloaded, match=limit.lower()):
            world.begin(put("a"))
        await world.cluster.kill(world.follower.config.node)
        assert [type(result) for [result] in waiting] == [Unavailable] * 2


@given(st.integers(0, 8), st.binary(max_size=12), st.binary(max_size=12))
def test_arbitrary_bytes_decode_to_a_call_or_a_protocol_violation(kind, argument, caller):
    for each in (b"", caller):
        try:
            call = leader_calls.unpack_call(kind, argument, each, print)
        except ProtocolViolation:
            continue
        leader_calls.pack_argument(call)


# -- reused offer ids -----------------------------------------------------------------------------

ADD = Offer((Adjust(b"n", {"x": 1, "y": 2}),))


@pytest.mark.parametrize("is_concurrent", [False, True])
@pytest.mark.parametrize(
    ("second", "is_same"),
    [
        (Offer((Adjust(b"n", {"y": 2, "x": 1}),)), True),
        (Offer((Delete(b"k"), Adjust(b"k", {"x": 1}))), True),
        (Offer((Adjust(b"n", {"x": 1, "y": 3}),)), False),
        (ADD._replace(expect=((b"other", 0),)), False),
    ],
    ids=["repeat", "withdrawal", "other mutation", "other condition"],
)
async def test_different_offer_under_an_already_used_id_is_an_error(
    autojump_clock, second, is_same, is_concurrent
):
    async with forwarded() as world:
        await submit(world.leader, Offer((Put(b"n", msgpack.packb({})),)))
        first = world.begin(put("never", expect=((b"n", 0),)), ADD, client=b"me", compare=True)
        if not is_concurrent:
            await world.result(first)
        result = await world.offer(second, client=b"me", first=2, compare=True)
        rejected, accepted = await world.result(first)
        assert isinstance(rejected, Rejected) and accepted == world.leader.space.revision == 2
        assert (
            result == [2]
            if is_same
            else type(result) is InvalidRequest and "offers[0].sequence" in str(result)
        )


async def test_reused_offer_id_is_an_error_after_a_restart_and_gets_the_expired_verdict_after_compaction(
    autojump_clock,
):
    async with forwarded() as world:
        await world.offer(put("a"), client=b"me")
        await submit(world.leader, put("later"))
        for number in tuple(world.cluster.nodes):
            await trio.sleep(1)
            await world.cluster.kill(number)
        await world.cluster.start()
        node = await world.cluster.leader()
        again = {"client": b"me", "compare": True, "node": node}
        assert isinstance(await world.offer(put("b"), **again), JournalError)
        assert await world.offer(put("a"), **again) == [1]
        await world.offer(put("c"), first=2, **again)
        await world.call(node.compact, 2)
        assert await world.offer(put("b"), **again) == [EXPIRED]


async def test_retried_offer_gets_the_expired_verdict_if_a_snapshot_replaced_its_entry_at_the_leader(
    autojump_clock,
):
    async with running(3, SMALL) as cluster:
        leader = await cluster.leader()
        await cluster.kill(late := leader.config.node % 3 + 1)
        await load(cluster, 120)
        data, results = pack_batch(b"me", 0, 120, [pack_offer(1, put("a"))]), []
        leader.submit(data, results.append, compare=True)
        await compact(cluster, 100)
        await trio.sleep(10)
        await cluster.start(late)
        await cluster.converge()
        leader.transfer_leadership(late, lambda _result: None)
        node = await cluster.leader(other_than=leader.config.node)
        assert node.space.compacted < 121 <= node.space.slots.base
        node.submit(data, results.append, compare=True)
        await cluster.until(lambda: len(results) == 2)
        assert results == [[121], [EXPIRED]]


async def test_check_for_reused_offer_ids_reads_each_slot_once_and_is_bounded(autojump_clock, monkeypatch):
    monkeypatch.setattr("journal.node.fold.tails.OFFERS_READ_BYTES_MAX", 5000)
    async with forwarded() as world:
        for numbers in ((1, 3, 5), (2, 4, 6), (7,)):
            data, results = pack_batch(b"me", 0, 0, [pack_offer(each, put("a")) for each in numbers]), []
            world.leader.submit(data, results.append)
            await world.result(results)
        assert await world.offer(*[put("a")] * 6, client=b"me", compare=True) == [1, 4, 2, 5, 3, 6]
        refusal = await world.offer(*[put("a")] * 7, client=b"me", compare=True)
        assert type(refusal) is InvalidRequest and "smaller batches" in str(refusal)
