"""Sizes and durations as Docker writes them."""

import pytest

from cluster.syntax.docker_units import parse_bytes, parse_mib, parse_nanoseconds


@pytest.mark.parametrize(
    ("text", "count"),
    [("0", 0), ("7b", 7), ("2K", 2048), ("1.5 mb", 3 << 19), ("1GiB", 1 << 30), (".5t", 1 << 39), ("1.9", 1)],
)
def test_sizes(text, count):
    assert parse_bytes(text) == count


@pytest.mark.parametrize("text", ["", "m", "-1", "1x", "1ib", "1e3", "1k\n", "8192p", "0" * 41, "\u0661"])
def test_what_is_not_a_size(text):
    assert parse_bytes(text) is None and parse_mib(text) is None


def test_mib_are_rounded_up():
    assert [parse_mib(text) for text in ("0", "1", "1m", "1025k")] == [0, 1, 1, 2]


@pytest.mark.parametrize(
    ("text", "milliseconds"),
    [("0", 0), ("1.1s", 1100), ("1m30s", 90_000), ("1m1ms", 60_001), ("1d", 86_400_000)],
)
def test_durations_are_exact(text, milliseconds):
    assert parse_nanoseconds(text) == milliseconds * 10**6


@pytest.mark.parametrize("text", ["", "5", "1m30", "1S", "-1s", "1s" * 21])
def test_what_is_not_a_duration(text):
    assert parse_nanoseconds(text) is None
