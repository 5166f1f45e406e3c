"""A client's window settles at what the journal answers soon."""

import pytest

from journal.client.send_window import WINDOW_BYTES_MIN, SendWindow


def latencies(window, bytes_per_s, base_s, rounds):
    """Fill the window each round."""
    seen = []
    for _ in range(rounds):
        seen.append(base_s + window.room_bytes / bytes_per_s)
        assert seen[-1] < window.timeout_s(3.0)
        window.note_response(seen[-1], window.room_bytes, 100)
    return seen


@pytest.mark.parametrize(("base_s", "rounds"), [(0.002, 4), (1.0, 6)], ids=["fast disks", "slow disks"])
def test_on_a_fast_link_the_window_soon_holds_nothing_back(base_s, rounds):
    window = SendWindow()
    latencies(window, 100e6, base_s, rounds)
    assert window.room_bytes >= 16 << 20


@pytest.mark.parametrize("bytes_per_s", [300e3, 1.25e6, 12.5e6])
@pytest.mark.parametrize("base_s", [0.002, 0.3, 1.3])
def test_a_thin_link_is_kept_busy_and_its_queue_short(bytes_per_s, base_s):
    seen = latencies(SendWindow(), bytes_per_s, base_s, 20)
    assert max(seen) <= 4.001 and seen[-1] >= 2 * base_s


def test_only_a_slow_response_or_a_timeout_shrinks_the_window():
    window = SendWindow()
    window.note_response(0.5, 4_000_000, 100)
    window.note_response(0.0, 100, 100)
    assert window.room_bytes == 8_000_000
    window.note_response(2.0, 8_000_000, 100)
    assert window.room_bytes == 4_000_000
    window.note_timeout()
    assert window.room_bytes == WINDOW_BYTES_MIN
