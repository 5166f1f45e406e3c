"""The transport between nodes: delivery, reconnection, refusals, bounds."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any, cast

import grpc
import grpc.aio
import pytest
import trio
import trio.testing

from journal.errors import Disowned, WrongCluster
from journal.paxos.messages import Accept, AcceptedValue, Envelope, Heartbeat, Promise, Reached
from journal.rpc import bridge, methods
from journal.rpc.channels import channel_options
from journal.rpc.grpcio_tls import client_files, open_channel
from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers import calls, link
from journal.rpc.peers.codec import pack_message
from journal.rpc.peers.transport import MD_REACHED
from journal.types import Ballot, NodeId, Slot
from tests.journal.rpc.harness import CLUSTER, guest, make_transport
from tests.support.journal.peers import FakeRegistry, Peer, access_of, learn, peer, send
from tests.support.waiting import eventually

BALLOT = Ballot(3, NodeId(1))


@pytest.fixture(params=["plaintext", "tls"], autouse=True)
def _each_transport_with_and_without_tls(request, both_transports, tmp_path_factory, monkeypatch) -> None:
    identities = tmp_path_factory.getbasetemp() / "identities" if request.param == "tls" else None
    monkeypatch.setattr("tests.support.journal.peers._identities", identities)


@guest
async def test_messages_arrive_in_order_at_their_recipients() -> None:
    async with peer(1) as one, peer(2) as two, peer(3) as three:
        one.transport.set_peers({NodeId(2): two.endpoint, NodeId(3): three.endpoint})
        for number in range(100):
            send(one.transport, 2, learn(number))
        send(one.transport, 3, Heartbeat(BALLOT, Slot(1), 2))
        send(one.transport, 9, learn(1))  # unknown peer: dropped
        await eventually(lambda: len(two.got) == 100 and three.got)
        assert two.got == [Envelope(NodeId(1), NodeId(2), learn(number)) for number in range(100)]
        assert three.got == [Envelope(NodeId(1), NodeId(3), Heartbeat(BALLOT, Slot(1), 2))]


@guest
async def test_two_peers_can_send_to_each_other_at_the_same_time() -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        two.transport.set_peers({NodeId(1): one.endpoint})
        send(one.transport, 2, learn(1))
        two.transport.send([Envelope(NodeId(2), NodeId(1), learn(2))])
        await eventually(lambda: one.got and two.got)
        assert one.got[0].sender == 2 and two.got[0].sender == 1


@guest
async def test_hang_up_is_reported_only_when_the_peer_closes_its_stream() -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
        assert two.hung_up == []
        one.transport.set_peers({})
        await eventually(lambda: two.hung_up == [1])


@guest
async def test_large_message_is_sent_in_parts_that_small_messages_overtake() -> None:
    """A Promise for a full window far exceeds gRPC's message size limit."""
    async with peer(1, queue=64 << 20) as one, peer(2, queue=64 << 20) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        accepted = tuple(AcceptedValue(Slot(slot), BALLOT, bytes([slot]) * 2_000_000) for slot in range(1, 9))
        await eventually(lambda: one.log.named("peer.connected"))
        large = Promise(BALLOT, Slot(1), Slot(0), accepted)
        sent = [learn(1), large, learn(2), large]
        send(one.transport, 2, *sent)
        send(one.transport, 2, learn(3))  # between two parts
        await eventually(lambda: len(two.got) == 4)
        assert [envelope.message for envelope in two.got] == [learn(1), learn(2), learn(3), large]


@guest
async def test_single_message_larger_than_the_queue_is_delivered() -> None:
    async with peer(1, queue=1000) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        accept = Accept(BALLOT, Slot(1), bytes(100_000), Slot(0))
        send(one.transport, 2, accept)
        await eventually(lambda: two.got)
        assert two.got[0].message == accept


@guest
async def test_full_queue_drops_messages_and_logs_once() -> None:
    async with peer(1, queue=10_000) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        send(one.transport, 2, *(learn(number) for number in range(1000)))  # no chance to write between
        assert len(one.log.named("peer.queue_full")) == 1
        await eventually(lambda: two.got)
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert 50 < len(two.got) < 200
        assert [envelope.message for envelope in two.got] == [learn(number) for number in range(len(two.got))]
        send(one.transport, 2, learn(7777))  # the link still works
        await eventually(lambda: two.got[-1].message == learn(7777))


@guest
async def test_only_the_latest_messages_are_kept_for_an_unreachable_peer() -> None:
    async with peer(1) as one:
        two = Peer(2)
        await two.start()
        endpoint = two.endpoint
        await two.stop()
        one.transport.set_peers({NodeId(2): endpoint})
        value = bytes(100_000)
        for number in range(1, 101):
            send(one.transport, 2, Accept(BALLOT, Slot(number), value, Slot(0)))
        back = Peer(2, listen=endpoint)
        await back.start()
        try:
            await eventually(lambda: len(back.got) == 10)
            await trio.testing.wait_all_tasks_blocked(0.05)
            slots = [cast(Accept, envelope.message).slot for envelope in back.got]
            assert slots == list(range(91, 101))
        finally:
            await back.stop()


@guest
async def test_a_restarted_peer_is_reached_again_within_a_second() -> None:
    async with peer(1) as one:
        two = await Peer(2).start()
        endpoint = two.endpoint
        one.transport.set_peers({NodeId(2): endpoint})
        for _ in range(3):
            await eventually(lambda: one.transport._links[NodeId(2)]._connected)
            await two.stop()
            await eventually(lambda: not one.transport._links[NodeId(2)]._connected)
            await trio.sleep(0.3)  # long enough that a backoff has begun to grow
            two = await Peer(2, listen=endpoint).start()
            with trio.fail_after(1):
                send(one.transport, 2, learn(1))
                await eventually(lambda two=two: two.got)  # type: ignore[misc]
        await two.stop()
        await eventually(lambda: len(one.log.named("peer.lost")) == 4)


def test_reconnect_backoff_is_short() -> None:
    """grpcio's default backoff grows to two minutes, too slowly for a test with real restarts to notice."""
    options = dict(channel_options())
    assert int(options["grpc.max_reconnect_backoff_ms"]) <= 500
    # The "min" option is the timeout of one attempt to connect.
    assert int(options["grpc.min_reconnect_backoff_ms"]) <= calls.DIAL_S * 1_000


@pytest.mark.parametrize(
    ("options", "node", "reason"),
    [
        ({"cluster": "another"}, 2, "cluster here is another, but the caller expects 'test-cluster'"),
        ({}, 3, "node here is 3, but the caller expects '2'"),
        ({"window": 16}, 2, "window_slots_max here is 16, but the caller expects '32'"),
    ],
    ids=["cluster", "receiver", "window"],
)
def test_mismatched_peer_is_refused_and_logged_once(options: dict[str, Any], node: int, reason: str) -> None:
    @guest
    async def run() -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(link, "_REFUSED_RETRY_S", 0.01)  # so that it retries within the test
            async with peer(1) as one, peer(node, **options) as other:
                attempts = []
                attempt = link.Link._attempt

                def counted(self: link.Link) -> Any:
                    attempts.append(1)
                    return attempt(self)

                patch.setattr(link.Link, "_attempt", counted)
                one.transport.set_peers({NodeId(2): other.endpoint})
                send(one.transport, 2, learn(1))
                await eventually(lambda: len(attempts) > 3)
                assert len(one.log.named("peer.refused")) == 1, one.log.entries
                (refused,) = one.log.named("peer.refused")
                by_tls = access_of(1) is not None and node != 2  # the certificate check fails first
                assert ("node/3, expected node 2" if by_tls else reason) in refused["reason"]
                assert other.got == []

    run()


def test_retry_after_a_refusal_waits_at_least_a_second() -> None:
    assert link._REFUSED_RETRY_S >= 1


@guest
async def test_refused_peer_connects_once_its_configuration_matches() -> None:
    """For example, a node started with a wrong cluster id and then restarted with the right one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(link, "_REFUSED_RETRY_S", 0.05)
        async with peer(1) as one:
            wrong = await Peer(2, cluster="another").start()
            one.transport.set_peers({NodeId(2): wrong.endpoint})
            await eventually(lambda: one.log.named("peer.refused"))
            await wrong.stop()
            right = await Peer(2, listen=wrong.endpoint).start()
            try:
                await eventually(lambda: one.log.named("peer.connected"))
                send(one.transport, 2, learn(5))
                await eventually(lambda: right.got)
            finally:
                await right.stop()


@pytest.mark.parametrize("sender", ["0", "2", "-1", "x", "", "4294967296", "٣"])
def test_stream_is_refused_if_its_sender_id_is_invalid_or_the_receivers_own(sender: str) -> None:
    transport = make_transport(2)
    metadata = {
        methods.MD_PROTOCOL: methods.PEER_PROTOCOL,
        methods.MD_CLUSTER: CLUSTER,
        methods.MD_RECEIVER: "2",
        methods.MD_WINDOW: "32",
        methods.MD_SENDER: sender,
    }
    with pytest.raises(WrongCluster):
        transport.check(metadata)
    assert transport.check({**metadata, methods.MD_SENDER: "1"}) == 1


@guest
async def test_messages_follow_a_peers_new_address_and_stop_when_it_is_removed() -> None:
    async with peer(1) as one, peer(2) as two, peer(2) as moved:
        one.transport.set_peers({NodeId(1): one.endpoint, NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
        one.transport.set_peers({NodeId(2): moved.endpoint})
        send(one.transport, 2, learn(2))
        await eventually(lambda: moved.got)
        assert len(two.got) == 1
        one.transport.set_peers({})
        send(one.transport, 2, learn(3))
        await trio.testing.wait_all_tasks_blocked(0.02)
        assert len(moved.got) == 1


def raw_stream(target: Peer, sender: int = 1) -> Any:
    """Open a peer's stream by hand."""
    channel = open_channel(grpc.aio, target.endpoint, client_files(access_of(sender)))
    metadata = (
        (methods.MD_PROTOCOL, methods.PEER_PROTOCOL),
        (methods.MD_CLUSTER, CLUSTER),
        (methods.MD_SENDER, str(sender)),
        (methods.MD_RECEIVER, "2"),
        (methods.MD_WINDOW, "32"),
    )
    return channel, channel.stream_stream(methods.EXCHANGE.path)(metadata=metadata)


async def _status_after(target: Peer, *parcels: bytes) -> tuple[grpc.StatusCode, str]:
    channel, call = raw_stream(target)
    try:
        for parcel in parcels:
            await call.write(parcel)
        return await call.code(), await call.details()
    finally:
        await channel.close()


@guest
async def test_undecodable_or_oversized_message_ends_the_stream_but_an_unknown_type_is_skipped() -> None:
    async with peer(2, queue=1000) as two:
        run = bridge.host().run
        broken = px.Parcel(part=b"\xff\xff", more=False).SerializeToString()
        code, details = await run(_status_after, two, broken)
        assert code is grpc.StatusCode.FAILED_PRECONDITION and "does not decode" in details
        endless = px.Parcel(part=bytes(3000), more=True).SerializeToString()
        code, details = await run(_status_after, two, endless, endless)
        assert code is grpc.StatusCode.FAILED_PRECONDITION and "over 4000 bytes" in details

        async def send_unknown_and_known() -> None:
            channel, call = raw_stream(two)
            known = px.Envelope(learn=px.Learn(first=1, last=1))
            await call.write(px.Parcel(envelopes=[px.Envelope(), known]).SerializeToString())
            await until_delivered()
            await channel.close()

        delivered = bridge.host().loop.create_future()

        async def until_delivered() -> None:
            await delivered

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, send_unknown_and_known)
            await eventually(lambda: two.got)
            delivered.set_result(None)
        assert two.got[0].message == learn(1)
        assert len(two.log.named("peer.violation")) == 1
        assert two.log.named("rpc.bug") == []


@guest
async def test_a_newer_stream_of_the_same_peer_ends_the_older_one() -> None:
    """The older stream may be half-open: its remote end vanished without closing the connection."""
    async with peer(2) as two:

        async def replace() -> tuple[grpc.StatusCode, str]:
            old_channel, old = raw_stream(two)
            await old.initial_metadata()
            new_channel, new = raw_stream(two)
            await new.initial_metadata()
            ended = await old.code(), await old.details()
            assert not new.done()
            await old_channel.close()
            await new_channel.close()
            return ended

        code, details = await bridge.host().run(replace)
        assert code is grpc.StatusCode.UNAVAILABLE
        assert "newer stream" in details


@guest
async def test_node_with_streams_in_both_directions_stops_within_half_a_second() -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        two.transport.set_peers({NodeId(1): one.endpoint})
        await eventually(lambda: one.log.named("peer.connected") and two.log.named("peer.connected"))
        began = trio.current_time()
        await one.stop()
        assert trio.current_time() - began < 0.5


# -- incarnations (ids of data directories) -------------------------------------------------


@contextlib.asynccontextmanager
async def pair_with_registries() -> AsyncIterator[tuple[Peer, FakeRegistry, Peer, FakeRegistry]]:
    async with peer(1) as one, peer(2) as two:
        registries = FakeRegistry(b"11111111"), FakeRegistry(b"22222222")
        one.transport.identify(registries[0])
        two.transport.identify(registries[1])
        yield one, registries[0], two, registries[1]


@guest
async def test_no_message_is_sent_until_both_nodes_have_accepted_each_others_data_directory_id() -> None:
    async with pair_with_registries() as (one, first, two, second):
        first.at_once = second.at_once = False
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: second.replies)
        assert second.asked == [(1, b"11111111")]
        assert first.asked == []
        second.replies.pop()(NodeId(1))
        await eventually(lambda: first.replies)
        assert first.asked == [(2, b"22222222")]
        assert not one.log.named("peer.connected")
        first.replies.pop()(NodeId(2))
        await eventually(lambda: two.got)
        assert first.refused == [(2, None)]


@guest
async def test_sender_whose_data_directory_was_replaced_is_refused_and_told_why() -> None:
    async with pair_with_registries() as (one, first, two, second):
        second.disowned = {1}
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: first.refused)
        [(by, error)] = first.refused
        assert by == 2 and type(error) is Disowned and str(error) == "node 1 lost its folder"
        (logged,) = one.log.named("peer.refused")
        assert "node 1 lost its folder" in logged["reason"]
        assert two.got == []


@guest
async def test_nothing_is_sent_to_a_receiver_whose_data_directory_was_replaced() -> None:
    async with pair_with_registries() as (one, first, two, _second):
        first.disowned = {2}
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: one.log.named("peer.refused"))
        assert first.refused == [], "it is not this node that was refused"
        assert two.got == []


@guest
async def test_node_learns_from_its_peer_that_its_storage_was_rolled_back_before_it_sends_anything() -> None:
    async with pair_with_registries() as (one, first, two, second):
        second.known[1] = Reached(NodeId(1), 2**64 - 1, 2**60), Reached(NodeId(1), 3, 4)
        first.is_old_copy = True
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: one.log.named("peer.refused"))
        assert first.told[0] == (2, *second.known[1])
        assert second.told == [] and two.got == []


@guest
@pytest.mark.parametrize(
    "header", ["", "a", "a.", ".7", "g.7", "a.7,", "a.-7", "1" * 17 + ".7", "a." + "7" * 99]
)
async def test_malformed_storage_position_is_refused(header: str) -> None:
    transport = make_transport(2)
    transport.identify(FakeRegistry())
    metadata = {methods.MD_INCARNATION: "11" * 8, MD_REACHED: header}
    with pytest.raises(WrongCluster, match=r"synod-reached: .* is not a valid storage position"):
        await transport.admit(NodeId(1), metadata)


@guest
@pytest.mark.parametrize("header", [None, "", "11", "no hex", "11" * 9])
async def test_stream_without_a_valid_data_directory_id_is_refused(header: str | None) -> None:
    transport = make_transport(2)
    transport.identify(FakeRegistry())
    with pytest.raises(WrongCluster, match="synod-incarnation must be 8 bytes in hex"):
        await transport.admit(NodeId(1), {} if header is None else {methods.MD_INCARNATION: header})


MARK, LATER_MARK = "6800000000.0a0a0a0a", "6800000000.0b0b0b0b"


@guest
@pytest.mark.parametrize(("here", "there"), [(MARK, ""), ("", MARK), (MARK, LATER_MARK), (MARK, MARK)])
async def test_peers_refuse_each_other_unless_restored_from_the_same_backup_or_from_none(
    here: str, there: str
) -> None:
    async with peer(1, mark=here) as one, peer(2, mark=there) as two:
        first, second = FakeRegistry(b"11111111"), FakeRegistry(b"22222222")
        one.transport.identify(first)
        two.transport.identify(second)
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got or one.log.named("peer.refused"))
        assert bool(two.got) == bool(second.asked) == (here == there)
        assert here == there or "was restored from a backup" in one.transport.links()[NodeId(2)].why


@guest
@pytest.mark.parametrize("header", [None, LATER_MARK, "1.0a0a0a0a", "9" * 99])
async def test_storage_positions_are_ignored_if_the_peer_did_not_take_part_in_the_same_restore(
    header: str | None,
) -> None:
    """The caller checks the response in the same way, since earlier releases accept a peer of any restore."""
    transport, known = make_transport(2, mark=MARK), FakeRegistry()
    transport.identify(known)
    metadata = {methods.MD_INCARNATION: "11" * 8, MD_REACHED: "a.7"}
    with pytest.raises(WrongCluster, match=r"was restored|is not the mark"):
        await transport.admit(NodeId(1), metadata | ({methods.MD_MARK: header} if header else {}))
    assert (known.told, known.asked) == ([], [])


@guest
async def test_peer_reopens_its_stream_and_is_checked_again_when_it_joins_or_leaves_the_membership() -> None:
    async with pair_with_registries() as (one, _first, two, second):
        two.transport.set_peers({})
        one.transport.set_peers({NodeId(2): two.endpoint})
        await eventually(lambda: one.log.named("peer.connected"))
        two.transport.set_peers({NodeId(1): one.endpoint})
        await eventually(lambda: len(one.log.named("peer.connected")) == 2)
        await eventually(lambda: two.log.named("peer.connected"))
        assert second.asked == [(1, b"11111111")] * 3  # for both streams of node 1, and for that of node 2
        two.transport.set_peers({})
        await eventually(lambda: len(one.log.named("peer.connected")) == 3)
        assert second.asked == [(1, b"11111111")] * 4


@guest
async def test_node_connects_back_to_a_caller_outside_its_known_membership() -> None:
    """A node that was down while all other members were replaced does not know the current leader."""
    async with pair_with_registries() as (one, first, two, _second):
        first.member_endpoint = one.endpoint
        two.transport.set_peers({})
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
        two.transport.send([Envelope(NodeId(2), NodeId(1), learn(7))])
        await eventually(lambda: one.got == [Envelope(NodeId(2), NodeId(1), learn(7))])
        one.transport.set_peers({})  # the caller closes its stream
        await eventually(lambda: not two.transport.links())


@guest
async def test_node_does_not_connect_back_to_a_caller_without_a_valid_endpoint() -> None:
    async with pair_with_registries() as (one, first, two, _second):
        first.member_endpoint = "nowhere"
        two.transport.set_peers({})
        one.transport.set_peers({NodeId(2): two.endpoint})
        send(one.transport, 2, learn(1))
        await eventually(lambda: two.got)
        assert not two.transport.links()


@guest
async def test_broadcast_message_is_serialized_once(monkeypatch: pytest.MonkeyPatch) -> None:
    packed: list[object] = []

    def counted(message: Any) -> px.Envelope:
        packed.append(message)
        return pack_message(message)

    monkeypatch.setattr("journal.rpc.peers.transport.pack_message", counted)
    async with peer(1) as sender, peer(2) as second, peer(3) as third:
        sender.transport.set_peers({NodeId(2): second.endpoint, NodeId(3): third.endpoint})
        sent = [Accept(BALLOT, Slot(slot), bytes([slot]) * 300, Slot(0)) for slot in range(1, 4)]
        for message in sent:
            sender.transport.send([Envelope(NodeId(1), to, message) for to in (NodeId(2), NodeId(3))])
        await eventually(lambda: len(second.got) == len(third.got) == 3)
        assert [envelope.message for envelope in second.got] == sent
        assert [envelope.message for envelope in third.got] == sent
        assert packed == sent


@pytest.mark.parametrize("number", [0, 1, 127, 128, 300, 16_383, 16_384, 2**21, 2**32])
def test_varint_encoding_matches_protobuf(number: int) -> None:
    parcel = px.Parcel(ping=number).SerializeToString()
    assert parcel[1:] == (link._varint(number) if number else b"")
