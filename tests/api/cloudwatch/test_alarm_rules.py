"""Which state an alarm's data calls for."""

from __future__ import annotations

import pytest

from api.cloudwatch.alarm_rules import PATIENCE_S, Reading, decide, end_at, start_of
from cluster.records.alarms import AlarmState, Comparison, MissingData, StateValue
from tests.support.alarms import alarm

END = 6_000.0
OK, ALARM, UNKNOWN = StateValue


def after(rule, before, reading):
    new = decide(rule, AlarmState(value=before), reading, END + 5)
    return new.value if new else before


def reading_of(pattern):
    """The oldest first. 0: within the threshold, X: breaching, -: missing."""
    times = (END - 60 * age for age in range(len(pattern), 0, -1))
    return Reading(
        END, [(time, 2.0 * (it == "X")) for time, it in zip(times, pattern, strict=True) if it != "-"]
    )


@pytest.mark.parametrize(
    ("needed", "pattern", "outcomes"),
    [  # as missing, ignore, breaching, notBreaching: Ok, Alarm, Insufficient data, or unchanged (=)
        (3, "0-X-X", "OOOO"),
        (3, "0----", "OOOO"),
        (3, "-----", "I=AO"),
        (3, "0XX-X", "AAAA"),
        (3, "--X--", "A=AO"),
        (3, "----X", "==AO"),
        (3, "---XX", "==AO"),
        (3, "XXXX0", "OOOO"),
        (2, "0-X-X", "AAAA"),
        (2, "00X0X", "AAAA"),
        (2, "XX00X", "OOOO"),
        (2, "0-X--", "OOAO"),
        (2, "----0", "OOAO"),
        (2, "---X-", "A=AO"),
    ],
)
def test_m_of_n_with_missing_data(needed, pattern, outcomes):
    for treatment, outcome in zip((None, *MissingData), outcomes[0] + outcomes, strict=True):
        rule = alarm(evaluation_periods=3, datapoints_to_alarm=needed, treat_missing_data=treatment)
        for before in StateValue:
            expected = {"O": OK, "A": ALARM, "I": UNKNOWN, "=": before}[outcome]
            assert after(rule, before, reading_of(pattern)) is expected, (treatment, before)


def test_comparisons():
    found = {it.symbol: [alarm(comparison=it).breaches(value) for value in (0, 1, 2)] for it in Comparison}
    assert found == {">=": [0, 1, 1], ">": [0, 0, 1], "<": [1, 0, 0], "<=": [1, 1, 0]}


@pytest.mark.parametrize("treatment", MissingData)
@pytest.mark.parametrize("before", [OK, ALARM])
def test_an_incomplete_reading_keeps_the_state_and_in_the_end_admits_it(before, treatment):
    for pattern in ("0", "X", "-"):
        rule, reading = alarm(treat_missing_data=treatment), reading_of(pattern)._replace(failure="silence")
        assert after(rule, before, reading._replace(failing_since=END - PATIENCE_S + 1)) is before
        assert after(rule, before, reading._replace(failing_since=END - PATIENCE_S)) is UNKNOWN
        assert decide(rule, AlarmState(value=before, since=END - 60), reading, END) is None, (
            "another can read"
        )


@pytest.mark.parametrize("treatment", MissingData)
def test_periods_from_before_the_process_started_are_not_missing_data(treatment):
    rule = alarm(evaluation_periods=3, datapoints_to_alarm=2, treat_missing_data=treatment)
    for before in StateValue:
        for pattern, expected in (("--", before), ("0X", before), ("X0X", before), ("XX", ALARM)):
            assert after(rule, before, reading_of(pattern)._replace(known_since=END - 100)) is expected
        assert after(rule, before, reading_of("00X")._replace(known_since=END - 130)) is OK


def test_only_later_periods_change_a_state_unless_a_clock_was_ahead():
    for through, changes in ((END - 60, True), (END, False), (END + 60, False), (END + 9_000, True)):
        state = AlarmState(value=OK, evaluated_through=through)
        assert bool(decide(alarm(), state, reading_of("X"), END + 5)) is changes


def test_the_reason_has_the_numbers():
    new = decide(
        alarm(evaluation_periods=3, datapoints_to_alarm=2), AlarmState(), reading_of("0X0X"), END + 5
    )
    assert new.reason == (
        "Threshold Crossed: 2 of the last 3 datapoints [2, 0, 2] were greater than the threshold (1);"
        " ALARM needs 2 of 3."
    )
    assert [it.value for it in new.datapoints] == [2, 0, 2] and new.evaluated_through == END


def test_only_periods_that_are_over_are_judged():
    assert [end_at(alarm(period_s=10), END + late) for late in (4, 5, 14)] == [END - 10, END, END]
    hourly = alarm(period_s=3_600, evaluation_periods=2)
    assert (end_at(hourly, END + 65), start_of(hourly, END)) == (END + 60, END - 4 * 3_600)
