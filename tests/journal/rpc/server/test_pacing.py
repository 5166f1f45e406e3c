"""Admission control for TLS handshakes, which defers only clients that allow it, such as agents."""

import heapq
import os
from contextlib import closing
from math import inf
from unittest.mock import Mock

import pytest
import trio

from journal.client import ClientConfig, connect
from journal.connection import Deferred
from journal.fleet import DEFERRAL_S_MAX
from journal.model.witness import Pin
from journal.rpc import bridge
from journal.rpc.client.dial import Dial
from journal.rpc.client.http2_connection import MainPortLink
from journal.rpc.http2.deferral import Deferrals, pack_deferral, unpack_deferral
from journal.rpc.http2.on_asyncio import AsyncioConnection
from journal.rpc.http2.tls import ClientTlsSession
from journal.rpc.server import listener, pacing
from journal.rpc.server.pacing import HANDSHAKES_MAX, Pacing
from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import OWN, Tls
from tests.journal.rpc.harness import CLUSTER, guest, served
from tests.journal.rpc.secure import made
from tests.support.waiting import eventually


@pytest.mark.parametrize(("cost_s", "round_trip_s"), [(0.003, 0), (0.01, 0), (0.1, 0), (0.01, 0.3)])
def test_burst_of_2000_handshakes_is_admitted_nearly_as_fast_as_the_node_can_serve_it(cost_s, round_trip_s):
    size, pace, busy_until, tries = 2_000, Pacing(HANDSHAKES_MAX), 0.0, 0
    events = [(client / size * 5, "hello", client) for client in range(size)]
    deferrals = [Deferrals() for _ in range(size)]
    while events:
        now, kind, client = heapq.heappop(events)
        tries += kind == "hello"
        if kind == "answered":
            pace.answered(client, now)
            heapq.heappush(events, (now + round_trip_s, "finished", client))
        elif kind == "finished":
            pace.finished(client, now, is_authenticated=True)
        elif delay_s := pace.admit(client, now):
            deferrals[client].note(delay_s)
            assert deferrals[client].begin_attempt(), "no client of a real fleet skips the queue"
            heapq.heappush(events, (now + delay_s, "hello", client))
        else:
            busy_until = max(busy_until, now) + cost_s
            assert busy_until - now < 1.5, "no admitted client waits long enough to give up"
            heapq.heappush(events, (busy_until, "answered", client))
    assert now < 1.6 * size * cost_s and tries < 10 * size


def test_stalled_handshakes_neither_use_up_nor_lower_the_limit_on_concurrent_handshakes():
    pace = Pacing(HANDSHAKES_MAX)
    for second in range(40):
        admitted = [number for number in range(100) if not pace.admit((second, number), second)]
        assert len(admitted) == 8
        for number in admitted:
            pace.answered((second, number), second)
            pace.finished((second - 20, number), second, is_authenticated=False)


def test_retry_later_message_caps_its_delay_and_other_bytes_do_not_parse_as_one():
    packed = pack_deferral(1.5)
    assert (unpack_deferral(packed), unpack_deferral(pack_deferral(10**6))) == (1.5, DEFERRAL_S_MAX)
    for other in (b"", packed[:7], packed[:-1], packed + b"x", bytes(len(packed))):
        assert unpack_deferral(other) is None


@pytest.fixture
def identities(tmp_path):
    authority = Authority.new(CLUSTER)
    return made(tmp_path / "node", authority, "node", "1"), made(tmp_path / "agent", authority)


def test_at_the_handshake_limit_only_low_priority_clients_are_deferred_and_before_any_tls_work(
    identities, monkeypatch
):
    node, agent = identities
    monkeypatch.setattr(listener, "HANDSHAKES_MAX", 1)
    monkeypatch.setattr(listener, "TlsSession", sessions := Mock(wraps=listener.TlsSession))
    monkeypatch.setattr(pacing, "STALLED_FACTOR", 10**6)

    @guest
    async def run():
        async def dial_as_peer():
            (await AsyncioConnection.through(ClientTlsSession(node, here.endpoint), here.endpoint)).close()

        async with (
            served(access=Access(node, Tls.REQUIRE)) as here,
            await trio.open_tcp_stream("127.0.0.1", here.server.port) as stalled,
            connect([here.endpoint], identity=agent, config=ClientConfig(is_quiet=True)) as quiet,
            connect([here.endpoint], identity=agent) as ordinary,
        ):
            monkeypatch.setattr(here.node.parts.leases, "note_deferred", noted := Mock())
            await stalled.send_all(ClientTlsSession(agent, here.endpoint, is_deferrable=True).unsent)
            await stalled.receive_some()
            with pytest.raises(Deferred):
                await quiet.status(here.endpoint)
            assert (
                sessions.call_count
                == noted.call_count
                == here.node.counters.limits_hit["handshakes_max"]
                == 1
            )
            await bridge.host().run(dial_as_peer)
            await ordinary.status(here.endpoint)
            await stalled.aclose()
            await quiet.revision()

    run()


def test_handshake_continues_after_its_call_is_cancelled_and_the_next_call_uses_it(identities, monkeypatch):
    node, agent = identities
    monkeypatch.setattr(Dial, "is_starved", False)
    steps, paced_turn = [], listener.Listener.paced_turn
    monkeypatch.setattr(listener.Listener, "paced_turn", lambda *arguments: steps.append(arguments))
    monkeypatch.setattr(listener, "TlsSession", sessions := Mock(wraps=listener.TlsSession))

    @guest
    async def run():
        async def next_step():
            paced_turn(*steps.pop())

        async with served(access=Access(node, Tls.REQUIRE)) as here:
            link = MainPortLink(here.endpoint, Pin(None), Access(agent, Tls.REQUIRE), is_deferrable=True)
            with closing(link):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(link.open)
                    await eventually(lambda: steps)
                    nursery.cancel_scope.cancel()
                await bridge.host().run(next_step)
                await eventually(lambda: steps)
                assert 0 < link.handshake_age_s() < inf, "it ages while the node is silent"
                monkeypatch.setattr(listener.Listener, "paced_turn", paced_turn)
                await bridge.host().run(next_step)
                await link.status()
                assert sessions.call_count == 1 and link.handshake_age_s() > 0

    run()


def test_client_hello_is_reused_only_after_a_deferral_and_with_an_unchanged_certificate(
    identities, monkeypatch
):
    node, agent = identities
    monkeypatch.setattr(Pacing, "admit", Mock(side_effect=[1, 1, 0, 0]))
    monkeypatch.setattr(listener, "is_deferrable", hellos := Mock(return_value=True))

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            link = MainPortLink(here.endpoint, Pin(None), Access(agent, Tls.REQUIRE), is_deferrable=True)
            for changed_at in (1, 2):
                os.utime(agent.folder / OWN, (changed_at, changed_at))
                with pytest.raises(Deferred):
                    await link.open()
            for _ in range(2):
                (await link._opened()).close()

    run()
    first, renewed, admitted, later = hellos.call_args_list
    assert first != renewed == admitted != later


def test_repeatedly_deferred_client_is_admitted_as_an_ordinary_one(identities, monkeypatch):
    node, agent = identities
    monkeypatch.setattr(Pacing, "admit", Mock(return_value=DEFERRAL_S_MAX))

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            link = MainPortLink(here.endpoint, Pin(None), Access(agent, Tls.REQUIRE), is_deferrable=True)
            for _ in range(2):
                for _ in range(8):
                    with pytest.raises(Deferred):
                        await link.open()
                (await link._opened()).close()

    run()
