"""From HAProxy's counters to metrics."""

import json

import click
import pytest

from balancer.counts import Counts, latencies_in, rows_of, times_between
from cluster.measure.gather import parse
from cluster.measure.history import Found
from cluster.measure.shapes import TRAFFIC
from cluster.measure.traffic import points_of
from synod.cli.options import sample_option


def test_a_line_of_the_ring_counts_once_and_only_if_a_target_answered():
    lines = "g-web 5 1\ng-web 15 11\nnext-80 9 12\ng-web -1 13\ng-api 7 14\n"
    assert latencies_in(lines, "") == ({"web": [5, 15], "api": [7]}, "g-api 7 14", False)
    assert latencies_in(lines, "g-web 5 1").by_group_ms == {"web": [15], "api": [7]}
    assert latencies_in(lines, "g-api 7 14") == ({}, "g-api 7 14", False)
    assert latencies_in(lines * 2_000, "overwritten").is_excerpt


def test_what_was_missed_is_spread_and_an_excerpt_stands_for_all():
    rows = list(rows_of(times_between(0, 15, 5), Counts(100, 90), [10, 30], 2, 0, is_excerpt=True))
    assert [row.requests for row in rows] == [33, 33, 34]
    assert (sum(row.timed for row in rows), sum(row.latency for row in rows)) == pytest.approx((90, 1.8))


def test_balancers_requests_add_up_and_their_targets_do_not():
    def of(requests, latencies):
        rows = rows_of({5: 1}, Counts(requests, requests), latencies, 4, 1, is_excerpt=False)
        return Found("b", (), list(rows))

    def values(name, *tracks):
        return [point.average for point in points_of(name, tracks)]

    both = of(30, [100, 300]), of(10, [])
    names = ("RequestCount", "RequestCountPerTarget", "HealthyHostCount", "UnHealthyHostCount")
    assert [values(name, *both) for name in (*names, "TargetResponseTime")] == [[40], [10], [4], [1], [0.2]]
    assert values("RequestCount", of(0, [])) == [0]
    assert values("HTTPCode_ELB_5XX_Count", *both) == values("TargetResponseTime", both[1]) == []


def test_a_long_gap_takes_few_rows_at_an_even_rate_and_has_no_host_counts():
    times = times_between(100, 72_100, 5)
    assert len(times) < 600 and list(times) == sorted(times) and min(times) > 100
    rows = list(rows_of(times, Counts(72_000), [], 2, 0, is_excerpt=False))
    assert sum(row.requests for row in rows) == 72_000
    assert {row[2] for row in TRAFFIC.in_periods(rows, 0, 300)[1:-1]} == {300}
    for sent in (rows, [TRAFFIC.merged(72_100, rows)]):
        body = json.dumps({"until": 1, "columns": TRAFFIC.fields, "tracks": [[[], sent]]})
        tracks, _ = parse("b", body.encode(), TRAFFIC, 0)
        assert list(points_of("HealthyHostCount", tracks)) == [(72_100, 1, 2, 2, 2)]


def test_the_interval_between_samples_divides_five_seconds():
    command = click.command()(sample_option(lambda sample_every_s: sample_every_s))
    assert command.main([], standalone_mode=False) == 5
    with pytest.raises(click.BadParameter):
        command.main(["--sample-every", "4"], standalone_mode=False)
