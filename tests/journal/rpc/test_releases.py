"""A node of a release before 1.1.0 is refused by name, by its peers and by clients."""

import random
from types import SimpleNamespace

import pytest
import trio

from journal import once
from journal.client import connect
from journal.connection import NotSent
from journal.errors import Unavailable
from journal.node import Node, NodeConfig, TrioClock
from journal.offers import Offer, Put
from journal.paxos.config import PaxosConfig
from journal.paxos.membership import Member, Membership
from journal.paxos.messages import Heartbeat, HeartbeatReply, Prepare, SnapshotChunk
from journal.rpc.peers import link, transport
from journal.rpc.peers.codec import pack_message
from journal.rpc.releases import NodeTooOld
from journal.storage.memory import MemoryStorage
from journal.types import Ballot, NodeId, Slot
from tests.journal.rpc.harness import CLUSTER, batch, guest, served
from tests.support.journal.peers import Peer, learn, peer, send
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("both_transports")

ONE, TWO = NodeId(1), NodeId(2)
BALLOT = Ballot(3, ONE)
HEARTBEAT = Heartbeat(BALLOT, Slot(0), 1)
REFUSAL = (
    "runs a release before 1.1.0: upgrade the cluster to 1.1.0 first, or stop all its nodes and upgrade them"
    " together"
)


def packed_by_1_0(message) -> bytes:
    """Serialize a message without the fields that release 1.0.0 lacks."""
    envelope = pack_message(message)
    body = getattr(envelope, envelope.WhichOneof("message"))
    for field in {"paged", "knows_apps", "knows_rewrites"} & set(body.DESCRIPTOR.fields_by_name):
        body.ClearField(field)
    return envelope.SerializeToString()


def introduce(one: Peer, two: Peer) -> None:
    for each_peer in (one, two):
        each_peer.transport.set_peers({ONE: one.endpoint, TWO: two.endpoint})


@pytest.mark.parametrize(
    "message", [Prepare(BALLOT, Slot(1)), HEARTBEAT, HeartbeatReply(BALLOT, 1, Slot(0))], ids=type
)
@guest
async def test_old_peer_is_refused_by_name_until_it_is_upgraded(message, monkeypatch) -> None:
    monkeypatch.setattr(link, "_REFUSED_RETRY_S", 0.05)
    clock = SimpleNamespace(monotonic=lambda: 0.0)
    monkeypatch.setattr(transport, "time", clock)
    async with peer(1) as old, peer(2) as new:
        old.transport.packed = packed_by_1_0
        introduce(old, new)
        send(old.transport, 2, learn(1), message, learn(2))
        await eventually(lambda: old.log.named("peer.refused"))
        assert old.log.named("peer.refused")[0]["reason"] == f"node 1 {REFUSAL}"
        assert [entry["reason"] for entry in new.log.named("peer.too_old")] == [f"node 1 {REFUSAL}"]
        assert new.got == [] and new.log.named("rpc.bug") == []

        del old.transport.packed
        clock.monotonic = lambda: transport.TOO_OLD_S
        send(old.transport, 2, message)
        await eventually(lambda: new.got and new.transport.links()[ONE].connected)
        assert [envelope.message for envelope in new.got] == [message]


@guest
async def test_node_with_an_old_leader_says_why_it_follows_none() -> None:
    async with peer(1) as old, peer(2) as new:
        old.transport.packed = packed_by_1_0
        node = Node(
            NodeConfig(node=TWO, cluster=CLUSTER, endpoint=new.endpoint, paxos=PaxosConfig(node=TWO)),
            storage=MemoryStorage(),
            transport=new.transport,
            clock=TrioClock(lambda: 0),
            rng=random.Random(1),
            log=new.log.logger,
            membership=Membership((Member(ONE, old.endpoint), Member(TWO, new.endpoint))),
            links=new.transport.links,
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(node.run)
            introduce(old, new)
            send(old.transport, 2, HEARTBEAT)
            await eventually(lambda: new.log.named("peer.too_old"))
            status = node.status()
            assert status.leader is None and status.health == f"no leader; node 1 {REFUSAL}"
            assert [(known.connected, known.why) for known in status.peers] == [(False, f"node 1 {REFUSAL}")]
            nursery.cancel_scope.cancel()


@guest
async def test_clients_refuse_an_old_node_by_name_and_send_it_no_offer(monkeypatch) -> None:
    class UnnamedTransport:
        """Stands in for the peer transport, which fills in ``NodeStatus.transport``."""

        implementation = ""

    async with served() as here:
        with monkeypatch.context() as patch:
            patch.setattr(here.server, "_transport", UnnamedTransport)
            refusal = f"node 1 at {here.endpoint} {REFUSAL}"
            with pytest.raises(Unavailable) as error:
                await (await here.connector.connect(here.endpoint)).submit(batch(Offer((Put(b"a", b""),))))
            assert str(error.value) == refusal and isinstance(error.value, NotSent)
            async with connect(here.endpoint) as journal:
                reply = (await journal.statuses())[here.endpoint]
                assert isinstance(reply, NodeTooOld) and str(reply) == refusal
            statuses = await trio.to_thread.run_sync(once.statuses, [here.endpoint], None, 10.0)
            assert statuses == {here.endpoint: refusal}
        assert here.node.space.revision == 0


def test_messages_have_the_fields_that_a_node_of_1_1_reads() -> None:
    """Upgrade from 1.1.0: without them, it treats this node as an older one."""
    assert pack_message(HEARTBEAT).heartbeat.takes_forwards
    assert pack_message(HeartbeatReply(BALLOT, 1, Slot(0), full=True)).heartbeat_reply.can_rest
    assert pack_message(SnapshotChunk(1, b"", b"", b"", 0)).snapshot_chunk.has_newer
