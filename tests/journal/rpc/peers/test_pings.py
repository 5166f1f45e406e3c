"""Pings between peers: reachability in each direction, and round-trip time."""

import pytest

from journal.rpc.pb import paxos_pb2 as px
from journal.rpc.peers import pings
from journal.rpc.peers.pings import PING_INTERVAL_S, PONG_TIMEOUT_S, PeerPings
from journal.types import NodeId
from tests.journal.rpc.harness import guest, on_both
from tests.support.journal.peers import peer
from tests.support.waiting import eventually


class FakeTime:
    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now

    def time_ns(self) -> int:
        return 5_000 * 10**9


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeTime:
    fake = FakeTime()
    monkeypatch.setattr(pings, "time", fake)
    return fake


def test_ping_tells_the_peers_wall_clock_for_a_while(clock: FakeTime) -> None:
    here, ping = PeerPings(), px.Parcel()
    here.heard(px.Parcel(ping=1))  # as from 1.1.0
    assert here.clock_s is None
    PeerPings().stamp(ping)
    here.heard(ping)
    clock.now += 2
    assert here.clock_s == 5_002
    clock.now += pings.CLOCK_TIMEOUT_S
    assert here.clock_s is None


def test_ping_is_sent_each_second_and_its_pong_measures_the_round_trip(clock: FakeTime) -> None:
    here, there = PeerPings(), PeerPings()
    assert here.due and here.heard_ago_s is None and here.round_trip_s is None
    ping = px.Parcel()
    here.stamp(ping)
    assert ping.ping and not ping.pong and not here.due
    assert here.next_in_s == pytest.approx(PING_INTERVAL_S)
    clock.now += 0.010
    there.stamp(px.Parcel())  # its own ping
    assert there.heard(ping), "a ping needs a pong"
    assert there.due
    pong = px.Parcel()
    there.stamp(pong)
    assert pong.pong == ping.ping and not there.due, "a ping is answered only once"
    clock.now += 0.010
    assert not here.heard(pong), "a pong is not answered"
    assert here.round_trip_s == pytest.approx(0.020)
    assert here.round_trips.count == 1
    clock.now += PING_INTERVAL_S
    assert here.due


def test_round_trip_is_unknown_once_pongs_stop(clock: FakeTime) -> None:
    here = PeerPings()
    parcel = px.Parcel()
    here.stamp(parcel)
    here.heard(px.Parcel(pong=parcel.ping))
    clock.now += PONG_TIMEOUT_S + 0.1
    here.heard(px.Parcel())
    assert here.round_trip_s is None, "the peer sends, but does not receive the pings"
    assert here.heard_ago_s == 0
    clock.now += 5
    assert here.heard_ago_s == pytest.approx(5)


def test_pending_pong_is_dropped_when_the_stream_is_lost(clock: FakeTime) -> None:
    here = PeerPings()
    here.stamp(px.Parcel())
    here.heard(px.Parcel(ping=7))
    here.lost()
    parcel = px.Parcel()
    here.stamp(parcel)
    assert not parcel.pong and parcel.ping, "and a ping goes out at once"


@on_both
@guest
async def test_links_report_connection_state_and_round_trip(dead_endpoint) -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint, NodeId(3): dead_endpoint})
        two.transport.set_peers({NodeId(1): one.endpoint})
        await eventually(lambda: one.transport.links()[NodeId(2)].round_trip_s is not None)
        await eventually(lambda: two.transport.links()[NodeId(1)].round_trip_s is not None)
        good, bad = one.transport.links()[NodeId(2)], one.transport.links()[NodeId(3)]
        assert good.connected and good.why == "" and good.heard_ago_s is not None
        assert good.round_trip_s is not None and 0 < good.round_trip_s < 5
        assert good.clock_s is not None and bad.clock_s is None
        assert not bad.connected and bad.why and bad.heard_ago_s is None and bad.round_trip_s is None
        assert one.got == [] and two.got == [], "pings are not delivered to the node"


@on_both
@guest
async def test_link_status_reveals_a_one_way_partition(dead_endpoint) -> None:
    async with peer(1) as one, peer(2) as two:
        one.transport.set_peers({NodeId(2): two.endpoint})
        two.transport.set_peers({NodeId(1): dead_endpoint})
        await eventually(lambda: one.transport.links()[NodeId(2)].connected)
        await eventually(lambda: two.transport.links()[NodeId(1)].heard_ago_s is not None)
        there, back = one.transport.links()[NodeId(2)], two.transport.links()[NodeId(1)]
        assert there.connected and there.round_trip_s is None and there.heard_ago_s is None
        assert not back.connected and back.heard_ago_s is not None
