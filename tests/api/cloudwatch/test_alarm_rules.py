"""Which state an alarm's data calls for."""

import pytest

from cluster.measure.buckets import tier_for
from cluster.measure.depths import VISIBLE, Depth, Depths
from cluster.messages.backlog import Counts
from cluster.records.alarms import AlarmState, Comparison, MissingData, StateValue
from cluster.records.metrics import Metric, MetricQuery
from synod.api.cloudwatch.alarm_rules import PATIENCE_S, Reading, decide, end_at, window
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
        for pattern, expected in (("--", before), ("0X", before), ("X0X", before), ("XX", before)):
            assert after(rule, before, reading_of(pattern)._replace(known_since=END - 100)) is expected
        assert after(rule, before, reading_of("00X")._replace(known_since=END - 130)) is before
        assert after(rule, before, reading_of("00X")._replace(known_since=END - 180)) is OK
        assert after(rule, before, reading_of("XX")._replace(known_since=END - 120)) is ALARM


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
    assert (end_at(hourly, END + 65), window(hourly, END)) == (END + 60, (END - 4 * 3_600, END))


def alarm_on(path, stat, period_s=60, **fields):
    namespace, _, name = path.rpartition("/")
    query = MetricQuery(id="m", metric=Metric(namespace=namespace, name=name), stat=stat, period_s=period_s)
    return alarm(queries=(query,), **fields)


@pytest.mark.parametrize("lack", [{"failure": "silence", "failing_since": END}, {"known_since": END - 1}])
def test_a_part_of_the_data_causes_alarm_only_if_the_rest_could_not_undo_it(lack):
    errors = "AWS/ApplicationELB/HTTPCode_Target_5XX_Count"
    for rule, expected in (
        (alarm_on(errors, "Sum"), ALARM),
        (alarm_on(errors, "Sum", comparison=Comparison.BELOW, threshold=9), OK),
        (alarm_on("AWS/ApplicationELB/RequestCountPerTarget", "Maximum"), OK),
        (alarm_on("AWS/ECS/CPUUtilization", "Maximum"), OK),
        (alarm_on(f"AWS/SQS/{VISIBLE}", "Maximum"), ALARM),
        (alarm_on(f"AWS/SQS/{VISIBLE}", "Minimum"), OK),
    ):
        assert after(rule, OK, reading_of("X")._replace(**lack)) is expected
        assert after(rule, OK, reading_of("X-")._replace(**lack)) is OK
        assert after(rule, ALARM, reading_of("0")._replace(**lack)) is ALARM


def test_a_busy_queue_has_a_whole_point_for_each_period_of_a_long_alarm():
    depths, now = Depths(), 6 * 3_600 + 125
    for time in range(5, now + 1, 5):
        depths.note(Depth(Counts(100 + time % 2 * 2, 0, 0), None), time)
    for period_s, periods in ((10, 80), (60, 178), (300, 24), (300, 48)):
        rule = alarm_on(f"AWS/SQS/{VISIBLE}", "Sum", period_s, evaluation_periods=periods)
        points = depths.points(VISIBLE, *window(rule, end_at(rule, now)), period_s, now)
        assert len(points) >= periods and {it.sum for it in points} == {101 * max(1, period_s // 60)}


@pytest.mark.parametrize(
    ("period_s", "periods", "step_s"), [(3_600, 24, 60), (86_400, 1, 60), (3_600, 48, 3_600)]
)
def test_periods_fit_the_buckets_of_a_users_metric(period_s, periods, step_s):
    end = 1_800_000_120
    start, until = window(alarm(period_s=period_s, evaluation_periods=periods), end)
    assert tier_for(start, until, period_s, end + 60).resolution_s == step_s
    assert until == end // step_s * step_s
