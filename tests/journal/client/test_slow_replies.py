"""Reads from a real node over a slow link: every 1,000 bytes advance the client's clock by 0.1 s."""

import socket
from functools import partial
from math import inf
from types import SimpleNamespace

import pytest
import trio

from journal.client import ClientConfig, connect
from journal.errors import Unavailable
from journal.offers import Offer, Put
from journal.once import Once
from synod.cli.common import Target, open_feed, with_journal
from synod.cli.failures import CommandFailed
from synod.local import LocalCluster

pytestmark = pytest.mark.slow

PACKET_BYTES, PACKET_S, TRICKLE_S = 1000, 0.1, 0.9
VALUES = {b"8 s": bytes(80_000), b"100 s": bytes(1_000_000)}


@pytest.fixture(scope="module", params=["off", "require"])
def cluster(request, tmp_path_factory):
    local = LocalCluster.create(tmp_path_factory.mktemp("thin") / "cluster", nodes=1, tls=request.param)
    local.start()
    try:
        local.wait_ready(60)
        client = Once(local.endpoints, timeout_s=60, **local.terms)
        for key, value in VALUES.items():
            client.offer(Offer((Put(key, value),)))
        yield local
    finally:
        local.stop()


@pytest.fixture
def link(cluster, monkeypatch, mock_clock):
    settings, receive = SimpleNamespace(packet_s=PACKET_S, resets_at=inf), socket.socket.recv

    def receive_packet(connected, size):
        if 0 < (connected.gettimeout() or 0) < settings.packet_s:
            raise TimeoutError
        if mock_clock.current_time() > settings.resets_at:
            settings.resets_at = inf
            raise ConnectionResetError
        packet = receive(connected, min(size, PACKET_BYTES))
        mock_clock.jump(settings.packet_s * len(packet) / PACKET_BYTES)
        return packet

    monkeypatch.setattr(socket.socket, "recv", receive_packet)
    for module in ("journal.once", "journal.rpc.client.blocking"):
        clock = SimpleNamespace(monotonic=mock_clock.current_time, sleep=mock_clock.jump)
        monkeypatch.setattr(f"{module}.time", clock)
    return settings


async def test_read_times_out_by_default_even_while_its_response_is_still_arriving(cluster, link, mock_clock):
    async with connect(cluster.endpoints, **cluster.terms) as journal:
        with pytest.raises(Unavailable, match="within 10 s"):
            await journal.get(b"100 s")


async def test_with_waits_for_transfers_concurrent_slow_reads_finish_but_a_stalled_one_times_out(
    cluster, link, mock_clock
):
    async def scan():
        assert dict((await journal.scan(b"1", b"9")).items.pairs()) == VALUES

    config = ClientConfig(waits_for_transfers=True)
    async with connect(cluster.endpoints, config=config, **cluster.terms) as journal:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(scan)
            nursery.start_soon(scan)
        link.packet_s = TRICKLE_S
        with pytest.raises(Unavailable):
            await journal.get(b"100 s")


def test_one_shot_client_waits_for_a_slow_response_unless_it_stalls(cluster, link):
    client = Once(cluster.endpoints, **cluster.terms)
    assert client.get_many([b"100 s"]).records[0].value == VALUES[b"100 s"]
    link.packet_s = TRICKLE_S
    with pytest.raises(Unavailable):
        client.get_many([b"100 s"])


def test_one_shot_client_retries_if_the_connection_resets_late_in_a_slow_response(cluster, link):
    link.resets_at = 50
    client = Once([*cluster.endpoints] * 2, **cluster.terms)
    assert client.get_many([b"100 s"]).records[0].value == VALUES[b"100 s"]
    assert link.resets_at == inf


@pytest.mark.parametrize("reads_state", [False, True])
def test_cli_command_waits_for_a_slow_response_unless_it_stalls(
    cluster, link, mock_clock, monkeypatch, reads_state
):
    monkeypatch.setattr(trio, "run", partial(trio.run, clock=mock_clock))
    monkeypatch.setattr("synod.cli.common.TICK_S", 5)  # a jump of the clock counts as one tick at most
    target = Target(tuple(cluster.endpoints), None, 10, False, **cluster.terms)

    async def load(client):
        tail = partial(client.tail, None, [b"100 s"], snapshot=True)
        async with open_feed(SimpleNamespace(tail=lambda *_, **__: tail(), counters=client.counters), target):
            pass

    def read():
        with_journal(target, load if reads_state else lambda client: client.get(b"100 s"))

    read()
    assert mock_clock.current_time() > 90
    link.packet_s = TRICKLE_S
    with pytest.raises((CommandFailed, Unavailable)):
        read()
