"""Schedules on virtual time: what is due runs, once, whoever is there to start it and whenever."""

import random
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from cluster.offers.schedules import delete_schedule, put_schedule
from cluster.records import Overlap, QueuedRun, RunState, Schedule
from journal.offers import Rejected
from schedulers.schedule import decide as deciding
from schedulers.schedule.decide import MISSED
from tests.support.schedulers.schedules import CLUSTER, World


def moment(text, zone=UTC):
    return datetime.fromisoformat(text).replace(tzinfo=zone).timestamp()


@pytest.mark.slow
def test_ten_years_of_runs_are_run_once_each_or_said_to_be_missed():
    """Two schedulers that lag and are away for days, beside a calendar."""
    zone, rng = ZoneInfo("Europe/Berlin"), random.Random(7)
    begin, end = moment("2027-01-01", zone), moment("2037-01-01", zone)
    world = World(
        2, expression="cron(30 2 ? * SUN,WED *)", timezone=str(zone), changed_at=begin, starting_deadline=7200
    )
    away = []
    now = begin
    while now < end:
        wake_at = world.settle(now)
        world.place(now, exit_code=0)
        if now > begin + 100 * 86_400 and rng.random() < 0.05:
            away.append((now, now + rng.uniform(0.1, 20) * 86_400))
            now = away[-1][1]
        elif wake_at > now:
            now = wake_at + rng.uniform(0, 5)
            world.forget()
    days = [datetime(2027, 1, 1, 2, 30) + timedelta(days=day) for day in range(3653)]
    nights = [day for day in days if day.strftime("%a") in ("Sun", "Wed")]
    due = [
        night.replace(tzinfo=zone).timestamp() for night in nights if not _is_skipped_by_clocks(night, zone)
    ]
    missed = [at for at in due if any(start < at < back - 7200 for start, back in away)]
    assert len(away) > 10 and len(missed) > 20
    assert world.started == [at for at in due if at < now and at not in set(missed)]
    assert world.view.progress.record.missed == len(missed)
    assert len(world.view.runs) <= deciding.RUNS_KEPT


def _is_skipped_by_clocks(night, zone):
    """On the last Sunday of March clocks go from two to three."""
    return night.month == 3 and night.isoweekday() == 7 and night.day > 24


def test_two_that_have_not_heard_of_each_other_start_a_run_once():
    world = World(2, expression="rate(1 minute)", changed_at=0.0, created_at=0.0)
    for copy in world.copies:
        copy.hear(world)
    assert [world.step(copy, 60.0) for copy in world.copies] == [None, None]
    assert len(world.queue()) == 1


def test_one_that_lags_does_not_start_a_run_again_that_has_left_the_queue():
    world = World(2, expression="rate(1 minute)")
    for copy in world.copies:
        copy.hear(world)
    world.step(world.copies[0], 60.0)
    world.place(61.0)
    world.step(world.copies[1], 62.0)
    assert (world.started, world.queue()) == ([60.0], {})


def test_a_run_says_how_it_ended():
    world = World(expression="rate(1 minute)")
    world.settle(60.0)
    assert world.runs() == {"19700101T000100Z": (RunState.STARTED, "")}, "it waits for room"
    world.place(61.0, exit_code=3)
    world.settle(62.0)
    assert world.runs() == {"19700101T000100Z": (RunState.FAILED, "exit code 3")}
    world.settle(120.0)
    world.place(121.0, exit_code=0)
    world.settle(122.0)
    assert world.runs()["19700101T000200Z"] == (RunState.SUCCEEDED, "")


@pytest.mark.parametrize("overlap", Overlap)
def test_a_run_that_still_goes_meets_the_next_one_as_its_schedule_says(overlap):
    world = World(expression="rate(1 minute)", overlap=overlap)
    world.settle(60.0)
    world.place(61.0)
    world.settle(120.0)
    state, reason = world.runs()["19700101T000200Z"]
    assert (world.jobs()[0].job.cancellation is not None) is (overlap is Overlap.REPLACE)
    assert len(world.queue()) == (overlap is not Overlap.FORBID)
    assert state is (RunState.SKIPPED if overlap is Overlap.FORBID else RunState.STARTED), reason


def test_a_run_that_waits_is_taken_out_for_the_next_one():
    world = World(expression="rate(1 minute)", overlap=Overlap.REPLACE)
    world.settle(60.0)
    world.settle(120.0)
    assert [at.record.submitted_at for at in world.queue().values()] == [120.0]


def test_what_was_due_while_nobody_was_there_is_caught_up_or_listed():
    world = World(expression="rate(1 minute)", starting_deadline=150)
    world.settle(600.0)
    assert [at.record.submitted_at for at in world.queue().values()] == [480.0, 540.0, 600.0]
    missed = [name for name, run in world.runs().items() if run == (RunState.SKIPPED, MISSED)]
    assert len(missed) == 7 == world.view.progress.record.missed


def test_a_schedule_goes_when_it_is_over_and_leaves_nothing():
    world = World(expression="at(1970-01-01T00:05:00)", delete_after=True)
    assert world.settle(10.0) == 300.0
    world.settle(300.0)
    world.place(301.0, exit_code=0)
    world.settle(302.0)
    assert world.view is None
    values = {change.key: change.value for commit in world.commits for change in commit.changes}
    assert {value for key, value in values.items() if b"/schedule/" in key} == {None}


def test_what_is_switched_off_changed_or_out_of_its_dates_is_not_due():
    world = World(expression="rate(1 minute)", start_date=1000.0, end_date=1100.0)
    assert world.settle(10.0) == 1000.0
    assert world.settle(1000.0) == 1060.0
    assert world.settle(1060.0) == float("inf")
    off = Schedule(expression="rate(1 minute)", run=QueuedRun(task_definition="job", count=1), enabled=False)
    world.must(put_schedule(CLUSTER, "s", off, world.view.desired.revision))
    assert world.settle(5000.0) == float("inf")
    world.must(delete_schedule(world.view))
    assert world.view is None


def test_a_run_of_what_does_not_exist_fails_and_says_so():
    world = World(expression="rate(1 minute)", run=QueuedRun(task_definition="gone", count=1))
    world.settle(60.0)
    assert world.runs()["19700101T000100Z"] == (RunState.FAILED, "there is no task definition gone")


def test_a_deadline_of_nothing_still_starts_what_is_on_time():
    world = World(expression="rate(1 minute)", starting_deadline=0)
    world.settle(120.5)
    assert [at.record.submitted_at for at in world.queue().values()] == [120.0]


def test_a_change_that_keeps_the_times_keeps_the_run_that_is_due():
    world = World(expression="rate(1 minute)")
    before = world.view.desired
    changed = replace(before.record, description="new", changed_at=70.0).following(before.record)
    world.must(put_schedule(CLUSTER, "s", changed, before.revision))
    world.settle(71.0)
    assert len(world.queue()) == 1


def test_a_deletion_that_has_not_heard_of_a_run_cannot_leave_it_behind():
    world = World(expression="rate(1 minute)")
    deletion = delete_schedule(world.view)
    world.settle(60.0)
    assert isinstance(world.offer(deletion), Rejected)


def test_a_single_run_that_was_missed_is_listed_for_a_day():
    world = World(expression="at(1970-01-01T00:05:00)", delete_after=True)
    gone_at = world.settle(10_000.0)
    assert [*world.runs().values()] == [(RunState.SKIPPED, MISSED)]
    assert gone_at == 10_000 + 86_400
    world.settle(gone_at)
    assert world.view is None


def test_all_earlier_runs_are_replaced():
    world = World(expression="rate(1 minute)")
    world.settle(300.0)
    before = world.view.desired
    world.must(put_schedule(CLUSTER, "s", replace(before.record, overlap=Overlap.REPLACE), before.revision))
    world.settle(360.0)
    assert [at.record.submitted_at for at in world.queue().values()] == [360.0]
