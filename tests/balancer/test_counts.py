"""From HAProxy's counters to metrics."""

from __future__ import annotations

import pytest

from balancer.counts import Counts, latencies_in, rows_of
from cluster.measure.history import Found
from cluster.measure.traffic import points_of


def test_a_line_of_the_ring_counts_once_and_only_if_a_target_answered():
    lines = "g-web 5 1\ng-web 15 11\nnext-80 9 12\ng-web -1 13\ng-api 7 14\n"
    assert latencies_in(lines, "") == ({"web": [5, 15], "api": [7]}, "g-api 7 14", False)
    assert latencies_in(lines, "g-web 5 1").by_group_ms == {"web": [15], "api": [7]}
    assert latencies_in(lines, "g-api 7 14") == ({}, "g-api 7 14", False)
    assert latencies_in(lines * 2_000, "overwritten").is_excerpt


def test_what_was_missed_is_spread_and_an_excerpt_stands_for_all():
    rows = list(rows_of([5, 10, 15], Counts(100, 90), [10, 30], 2, 0, is_excerpt=True))
    assert [row.requests for row in rows] == [33, 33, 34]
    assert (sum(row.timed for row in rows), sum(row.latency for row in rows)) == pytest.approx((90, 1.8))


def test_balancers_requests_add_up_and_their_targets_do_not():
    def of(requests, latencies):
        rows = rows_of([5], Counts(requests, requests), latencies, 4, 1, is_excerpt=False)
        return Found("b", (), list(rows))

    def values(name, *tracks):
        return [point.average for point in points_of(name, tracks)]

    both = of(30, [100, 300]), of(10, [])
    names = ("RequestCount", "RequestCountPerTarget", "HealthyHostCount", "UnHealthyHostCount")
    assert [values(name, *both) for name in (*names, "TargetResponseTime")] == [[40], [10], [4], [1], [0.2]]
    assert values("RequestCount", of(0, [])) == [0]
    assert values("HTTPCode_ELB_5XX_Count", *both) == values("TargetResponseTime", both[1]) == []
