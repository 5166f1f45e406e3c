"""Delays between retries."""

from journal.util.backoff import doubled_s


def test_a_delay_doubles_up_to_its_cap():
    assert [doubled_s(0.5, doublings, 3.0) for doublings in range(5)] == [0.5, 1.0, 2.0, 3.0, 3.0]


def test_any_number_of_failures_gives_the_cap():
    assert doubled_s(0.001, 10**6, 86_400.0) == 86_400.0
