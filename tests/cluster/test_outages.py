"""The clock that pauses while the journal is away."""

import random
from itertools import pairwise

from cluster.controller.outages import RECONNECT_S, Outages


def readings(outages, is_away, seconds):
    heard_at = 0
    for now in range(seconds):
        heard_at = heard_at if is_away(now) else now
        outages.observe(now, heard_at)
        yield outages.clock(now)


def test_an_outage_lengthens_only_the_waits_that_it_interrupts():
    outages, pause_s = Outages(0, 12), 100 + RECONNECT_S
    assert list(readings(outages, lambda now: 100 < now < 200, 401))[-1] == 400 - pause_s
    assert [outages.delay_s(since, 60) for since in (0, 90, 300)] == [0, pause_s, 0]


def test_the_clock_never_runs_backwards_or_ahead():
    rng = random.Random(1)
    is_away = [rng.random() < 0.5 for _ in range(3_000)]
    times = list(readings(Outages(0, 12), lambda now: is_away[now // 7], 20_000))
    assert all(0 <= later - earlier <= 1 for earlier, later in pairwise(times))
    assert 0 < times[-1] < 15_000
