"""The send window converges to the load that the journal acknowledges with low latency."""

import pytest

from journal.client import connect
from journal.client.send_window import WINDOW_BYTES_MIN, SendWindow
from journal.connection_local import LocalConnector
from journal.offers import Offer, Put
from tests.harness.sets import long
from tests.journal.node.cluster import endpoint_of
from tests.journal.node.test_lasting_faults import led_by_1, set_syncs
from tests.support.journal.timers import timers as timers


def latencies(window, bytes_per_s, base_s, rounds):
    """Simulate a link that carries one full window per round; return each round's latency."""
    seen = []
    for _ in range(rounds):
        seen.append(base_s + window.available_bytes / bytes_per_s)
        assert len(seen) == 1 or seen[-1] < window.timeout_s(3.0)
        window.note_response(seen[-1], window.available_bytes, 100)
    return seen


@pytest.mark.parametrize(("base_s", "rounds"), [(0.002, 2), (1.0, 2)], ids=["fast disks", "slow disks"])
def test_window_grows_quickly_on_a_fast_link(base_s, rounds):
    window = SendWindow()
    latencies(window, 100e6, base_s, rounds)
    assert window.available_bytes >= 16 << 20


@pytest.mark.parametrize("bytes_per_s", [300e3, 1.25e6, 12.5e6])
@pytest.mark.parametrize("base_s", [0.002, 0.3, 1.3])
def test_window_saturates_a_slow_link_but_keeps_latency_within_five_seconds(bytes_per_s, base_s):
    seen = latencies(SendWindow(), bytes_per_s, base_s, 20)
    assert max(seen) <= 5.001 and 2 * base_s <= seen[-1] <= 4.001


def test_only_a_slow_response_or_a_timeout_shrinks_the_window():
    window = SendWindow()
    window.note_response(0.0, 100, 100)
    window.note_response(0.5, 4_000_000, 100)
    window.note_response(0.0, 100, 100)
    assert window.available_bytes == 8_000_000
    window.note_response(2.0, 8_000_000, 100)
    assert window.available_bytes == 4_000_000
    window.note_timeout()
    assert window.available_bytes == WINDOW_BYTES_MIN


@pytest.mark.parametrize("size", [long(100_000), 1_000_000])
async def test_bulk_import_on_slow_disks_finishes_within_the_default_timeout(autojump_clock, size):
    async with led_by_1() as (cluster, leader):
        set_syncs(cluster, 1)
        async with connect([endpoint_of(1)], connector=LocalConnector({endpoint_of(1): leader})) as journal:
            offers = [Offer((Put(b"%d" % number, bytes(size)),)) for number in range(16_000_000 // size)]
            assert max(await journal.offer_many(offers)) == len(offers)
