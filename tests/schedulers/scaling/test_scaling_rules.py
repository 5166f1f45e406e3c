"""The rules of scaling, on the pure decider."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from cluster.measure.model import Point, Series
from cluster.records.metrics import Metric, MetricQuery
from cluster.records.scaling import (
    Adjustment,
    Measure,
    NotScaled,
    Policy,
    Scaling,
    ScalingStatus,
    ScheduledAction,
    Step,
    Steps,
    Tracking,
)
from cluster.syntax.time_zones import zone_of
from schedulers.scaling import samples
from schedulers.scaling.decide import Facts, Memory, decide
from schedulers.scaling.samples import Serving
from schedulers.scaling.steps import Breach
from schedulers.scaling.tracking import Sample

NOON = datetime(2030, 1, 7, 12, tzinfo=UTC).timestamp()
CPU = Tracking(measure=Measure.CPU, target=60)
REQUESTS = Tracking(measure=Measure.REQUESTS, target=600)
QUEUE = Tracking(measure=Measure.QUEUE, target=10, queue="q")
PERCENTS = Steps(
    adjustment_type=Adjustment.PERCENT,
    cooldown_s=0,
    steps=(
        Step(upper=-20, adjustment=-30),
        Step(lower=-20, upper=-10, adjustment=-10),
        Step(lower=-10, upper=10, adjustment=0),
        Step(lower=10, upper=20, adjustment=10),
        Step(lower=20, adjustment=30),
    ),
)


class Service:
    """Its tasks run as soon as they are wanted, up to ``room``."""

    def __init__(self, desired, minimum=1, maximum=100, scaling=None, **policies):
        self.tracked = {name: it for name, it in policies.items() if isinstance(it, Tracking)}
        made = tuple(
            Policy(name=name, **{"tracking" if name in self.tracked else "steps": it})
            for name, it in policies.items()
        )
        bounds = {"minimum": minimum, "maximum": maximum, **(scaling or {})}
        self.scaling = Scaling(id="s", service_created_at=0, policies=made, **bounds)
        self.status, self.memory = ScalingStatus(bounded_at=0), Memory()
        self.desired, self.now, self.room, self.facts, self.writes = desired, NOON, 1_000, {}, 0

    def run(self, seconds, **given):
        """``given``: by policy a total load, a ``Sample`` or a ``Breach``. Returns the count."""
        for _ in range(seconds // 5):
            self.now += 5
            while decision := self._decide(given):
                self.desired, self.scaling, self.status = decision[:3]
                self.writes += 1
        return self.desired

    def _decide(self, given):
        running, read, breaches = min(self.desired, self.room), {}, {}
        for name, it in given.items():
            if isinstance(it, Breach):
                breaches[name] = [it]
            elif isinstance(it, list):
                read[name] = it
            elif isinstance(it, Sample):
                read[name] = [it._replace(at=self.now)]
            else:
                read[name] = [Sample(self.now, it, running if name in ("cpu", "memory") else 0)]
        own = {name: getattr(self, name) for name in ("scaling", "status", "desired", "tracked")}
        facts = Facts(**own, running=running, samples=read, breaches=breaches, **self.facts)
        decision, self.memory = decide(facts, self.memory, self.now, zone_of)
        return decision


def breach(value, **more):
    made = Breach("a", 50, value is None or value >= 50, value, True, NOON, 5)
    return made._replace(**more)


# -- target tracking ------------------------------------------------------------------


def test_two_high_samples_add_tasks_and_one_does_not():
    service = Service(4, cpu=CPU)
    assert service.run(100, cpu=200) == service.run(5, cpu=350) == service.run(100, cpu=200) == 4
    assert service.run(10, cpu=350) == 6
    [activity] = service.status.activities
    assert activity.cause == "CPU at 87.5% on 4 tasks; target 60% per task"
    assert (activity.before, activity.after, activity.value, activity.target) == (4, 6, 87.5, 60)
    assert service.run(10, cpu=480) == 8, "no cooldown that nobody asked for"


def test_a_small_excess_adds_a_task_once_it_has_lasted():
    service = Service(10, cpu=CPU)
    assert service.run(55, cpu=620) == 10
    assert service.run(10, cpu=620) == 11


def test_saturated_tasks_are_doubled_but_a_full_cluster_causes_no_runaway():
    service = Service(4, cpu=replace(CPU, target=90))
    service.room = 4
    assert service.run(10, cpu=400) == service.run(900, cpu=400) == 8
    assert service.writes == 1
    assert service.run(290, cpu=370) == 8


def test_tasks_are_removed_for_the_highest_load_of_the_wait_with_headroom():
    service = Service(10, cpu=CPU)
    service.run(100, cpu=290)
    assert service.run(200, cpu=100) == 10
    assert service.run(5, cpu=100) == 6
    assert service.run(300, cpu=100) == 2


@pytest.mark.parametrize("loss", ["restart", "silence", "incomplete", "by hand", "policy", "clock"])
def test_the_wait_for_a_scale_in_begins_again(loss):
    service = Service(10, cpu=CPU)
    service.run(250, cpu=100)
    match loss:
        case "restart":
            service.memory = Memory()
        case "silence":
            service.run(35)
        case "incomplete":
            service.run(35, cpu=Sample(0, 100, 9, complete=False))
        case "by hand":
            service.desired = 11
        case "policy":
            service.tracked["cpu"] = replace(CPU, target=61)
        case "clock":
            service.now += 3_600
    assert service.run(295, cpu=100) >= 10
    assert service.run(10, cpu=100) == 2


def test_missing_data_is_said_once_and_incomplete_data_only_adds_tasks():
    service = Service(3, cpu=CPU)
    service.run(295, cpu=10)
    assert service.run(900, cpu=Sample(0, 10, 2, complete=False)) == service.run(900) == 3
    assert [it.not_scaled for it in service.status.activities] == [NotScaled.NO_DATA] and service.writes == 1
    assert service.run(10, cpu=Sample(0, 240, 3, complete=False)) == 4


def test_young_tasks_may_carry_as_much_as_the_others():
    assert Service(10, cpu=CPU).run(400, cpu=Sample(0, 250, 5, unmeasured=5)) == 10


@pytest.mark.parametrize(
    ("scaling", "facts", "tracking", "counts"),
    [
        ({}, {}, CPU, (2, 9)),
        ({"scale_in_suspended": True}, {}, CPU, (5, 9)),
        ({"scale_out_suspended": True}, {}, CPU, (2, 2)),
        ({}, {"is_deploying": True}, CPU, (5, 9)),
        ({}, {"affordable": 7}, CPU, (2, 7)),
        ({}, {"affordable": 0}, CPU, (2, 2)),
        ({}, {}, replace(CPU, disable_scale_in=True), (5, 9)),
        ({"minimum": 3, "maximum": 6}, {}, CPU, (3, 6)),
        ({"minimum": 7}, {}, CPU, (5, 9)),
        ({"maximum": 4}, {}, CPU, (2, 4)),
    ],
)
def test_what_holds_a_count(scaling, facts, tracking, counts):
    service = Service(5, scaling=scaling, cpu=tracking)
    service.facts = facts
    assert (service.run(400, cpu=100), service.run(10, cpu=Sample(0, 540, 0))) == counts


def test_the_largest_proposal_wins_and_all_must_agree_to_remove():
    service = Service(2, cpu=replace(CPU, disable_scale_in=True), queue=QUEUE)
    assert service.run(10, cpu=100, queue=81) == 9
    assert service.run(400, queue=0) == 9
    assert service.run(400, cpu=200, queue=0) == 4


def test_a_scale_in_cooldown_holds_the_next_one_and_a_scale_out_ends_it():
    service = Service(9, queue=replace(QUEUE, scale_in_after_s=10, scale_in_cooldown_s=600))
    assert service.run(20, queue=50) == service.run(300, queue=10) == 5
    assert service.run(5, queue=60) == 6
    assert service.run(20, queue=10) == 1


def test_usage_gives_up_the_last_task_only_if_something_would_start_it():
    assert Service(2, 0, cpu=CPU).run(400, cpu=0) == 1
    service = Service(2, 0, cpu=CPU, requests=REQUESTS)
    assert service.run(400, cpu=20, requests=0) == 1
    assert service.run(400, cpu=1, requests=0) == service.run(400, requests=0) == 0
    assert service.status.not_scaled is None
    assert service.run(5, requests=12) == 1


@pytest.mark.parametrize(("namespace", "count"), [("AWS/ECS", 1), ("shop", 1), ("AWS/SQS", 0)])
def test_only_a_metric_that_exists_without_tasks_would_start_one(namespace, count):
    mean = Tracking(measure=Measure.AVERAGE, target=1, metric=Metric(namespace=namespace, name="m"))
    assert Service(2, 0, cpu=CPU, mean=mean, steps=PERCENTS).run(400, cpu=0, mean=0) == count


def test_a_request_that_is_reported_late_wakes_a_service():
    service = Service(0, 0, requests=REQUESTS)
    service.run(20, requests=0)
    assert service.run(5, requests=[Sample(service.now, 12), Sample(service.now + 5, 0)]) == 1


def test_a_scale_in_that_is_soon_undone_lengthens_the_default_wait_until_one_lasts():
    service = Service(5, queue=QUEUE)
    assert service.run(600, queue=10) == 1
    assert service.run(5, queue=50) == service.run(1_795, queue=10) == 5
    assert service.run(1_900, queue=10) == 1
    assert "for 1800 s (an earlier scale-in was soon undone)" in service.status.activities[0].cause
    assert (service.run(5, queue=50), service.run(310, queue=10)) == (5, 1)


def test_a_scale_in_waits_for_a_current_value_but_its_wait_goes_on():
    service = Service(5, queue=QUEUE)
    assert service.run(400, queue=Sample(0, 10, is_current=False)) == 5 and not service.writes
    assert service.run(5, queue=10) == 1


def test_a_deployment_that_holds_a_scale_in_is_an_activity():
    service = Service(5, cpu=CPU)
    service.facts = {"is_deploying": True}
    service.run(400, cpu=100)
    assert [it.not_scaled for it in service.status.activities] == [NotScaled.DEPLOYING]


def test_copies_that_see_different_things_do_not_take_turns():
    service, memories = Service(4, maximum=4, queue=QUEUE), [Memory(), Memory()]
    for copy, given in [(0, {"queue": 90}), (1, {})] * 100:
        service.memory = memories[copy]
        service.run(5, **given)
        memories[copy] = service.memory
    assert service.writes == 2


def test_the_queries_of_a_service_are_limited():
    math = Tracking(measure=Measure.AVERAGE, target=1, queries=(MetricQuery(id="m"),) * 20)
    assert Service(1, a=math, b=math).scaling.problem() is None
    assert "at most 50 metrics" in Service(1, a=math, b=math, c=math).scaling.problem()


# -- samples ----------------------------------------------------------------------------


def load_of(tasks, desired, used, tracking=CPU, **status):
    usage = {name: Series([Point.of(NOON - 5, percent)]) for name, percent in used.items()}
    [sample] = samples.of_usage(tracking, ScalingStatus(**status), tasks, desired, usage)
    return sample[1:5]


def test_only_tasks_that_serve_are_measured_and_a_deployment_counts_once():
    old, new = [Serving("a", 0), Serving("b", 0)], [Serving("c", NOON - 20), Serving("d", NOON - 20)]
    used = {"a": 50, "b": 50, "c": 50, "d": 50, "stopping": 900}
    assert load_of(old + new, 2, used) == (100, 2, 0, True)
    assert load_of([*old, Serving("c", NOON - 9), Serving("d", 0, False)], 4, used) == (100, 2, 2, True)
    assert load_of([*old, Serving("silent", 0)], 3, used) == (150, 3, 0, False)
    cooling = replace(CPU, scale_out_cooldown_s=60)
    assert load_of(old + new, 4, used, cooling, scaled_out_at=NOON - 30) == (100, 2, 2, True)
    assert load_of(old + new, 4, used, cooling, scaled_out_at=NOON - 60) == (200, 4, 0, True)


def test_tasks_without_data_do_not_hide_that_the_others_are_overloaded():
    assert load_of([Serving("a", 0), Serving("silent", 0)], 2, {"a": 100}) == (160, 2, 0, False)


def test_starting_tasks_count_only_as_far_as_older_ones_confirm_it():
    young, younger = Serving("b", NOON - 50), Serving("c", NOON - 20)
    assert load_of([Serving("a", 0), young], 2, {"a": 30, "b": 400})[0] == 60
    assert load_of([young, younger], 2, {"b": 400, "c": 400})[0] == 4 * CPU.target
    assert load_of([young, younger], 2, {"b": 5, "c": 400})[0] == 10
    assert load_of([young], 1, {"b": 400}, replace(CPU, warm_up_s=60))[0] == 0
    assert Service(4, cpu=CPU).run(400, cpu=Sample(0, 20, 4, discounted=400)) == 4


def test_an_old_mean_is_not_multiplied_by_new_tasks():
    def sample(tasks, value, **status):
        return samples.of_average(CPU, ScalingStatus(**status), tasks, len(tasks), (NOON - 60, value), NOON)

    tasks = [Serving("a", 0), Serving("b", NOON - 30), Serving("c", NOON - 30)]
    assert sample(tasks, 180)[1:5] == (180, 1, 2, True)
    outdated = sample(tasks, 10, scaled_in_at=NOON - 5)
    assert outdated.complete and not outdated.is_current
    assert sample([], 9_000).load == CPU.target


def test_requests_are_a_minutes_worth_of_all_groups():
    one, other = Series([Point.of(0, 5), Point.of(5, 10)]), Series([Point.of(0, 1)])
    assert samples.of_requests([one, other]) == [Sample(5, 72), Sample(10, 120, complete=False)]


# -- steps ------------------------------------------------------------------------------


def test_the_steps_of_awss_example():
    service = Service(10, steps=PERCENTS)
    assert [service.run(5, steps=breach(value)) for value in (60, 70, 40, 30)] == [11, 14, 13, 10]


def test_a_cooldown_admits_only_a_larger_step_less_what_was_added():
    service = Service(10, steps=replace(PERCENTS, cooldown_s=100))
    assert service.run(50, steps=breach(60)) == 11
    assert service.run(50, steps=breach(70)) == service.run(50, steps=breach(30)) == 13
    assert service.run(5, steps=breach(30)) == service.run(90, steps=breach(30)) == 10


def test_steps_start_from_the_running_tasks_and_remove_none_without_data():
    service = Service(10, steps=replace(PERCENTS, min_adjustment_magnitude=4))
    service.room = 10
    assert service.run(600, steps=breach(60)) == service.run(600, steps=breach(30, is_certain=False)) == 14
    exact = Steps(adjustment_type=Adjustment.EXACT, steps=(Step(lower=0, adjustment=3),))
    assert Service(0, 0, steps=exact).run(5, steps=breach(None, is_certain=False)) == 3


def test_a_step_does_not_remove_what_tracking_would_add_again():
    assert Service(10, steps=PERCENTS, cpu=CPU).run(900, steps=breach(30), cpu=480) == 9


# -- bounds -----------------------------------------------------------------------------


def action(name, schedule, **more):
    return ScheduledAction(name=name, schedule=schedule, changed_at=NOON, **more)


DAY = action("day", "cron(0 8 * * ? *)", timezone="Europe/Berlin", minimum=6, maximum=9)
NIGHT = action("night", "cron(0 20 * * ? *)", minimum=1, maximum=2)


@pytest.mark.parametrize(
    ("hours", "bounds"), [(7, (3, 4)), (8, (1, 2)), (19, (6, 9)), (2_410, (1, 2)), (2_420, (6, 9))]
)
def test_after_any_outage_the_bounds_are_those_of_the_last_action(hours, bounds):
    service = Service(3, 3, 4, scaling={"actions": (NIGHT, DAY)})
    service.now += hours * 3_600
    assert service.run(60) == min(max(3, bounds[0]), bounds[1])
    assert (service.scaling.minimum, service.scaling.maximum) == bounds
    assert service.writes == (hours > 7)


@pytest.mark.parametrize(("schedule", "count"), [("cron(0 20 * * ? *)", 3), ("at(2030-01-08T00:00:00)", 1)])
def test_a_recurring_action_also_acts_at_its_start(schedule, count):
    service = Service(
        1, 1, 4, scaling={"actions": (action("a", schedule, minimum=3, start_time=NOON + 100),)}
    )
    assert service.run(95) == 1
    assert service.run(10) == count


def test_actions_keep_to_their_dates_and_are_passed_over_while_suspended():
    timed = action("a", "rate(1 minute)", minimum=8, start_time=NOON + 100, end_time=NOON + 200)
    service = Service(1, 1, 4, scaling={"actions": (timed,), "schedule_suspended": True})
    assert service.run(95) == 1 and not service.writes
    assert service.run(10) == 1
    service.scaling = replace(service.scaling, schedule_suspended=False)
    assert service.run(50) == 1
    assert service.run(5) == service.scaling.maximum == 8
    service.desired = 2
    assert service.run(600) == 2


def test_registering_moves_the_count_into_the_bounds_once_and_a_wrong_clock_is_repaired():
    service = Service(
        9, 1, 4, scaling={"bounded_at": NOON, "actions": (action("a", "rate(1 hour)", minimum=3),)}
    )
    service.status = replace(service.status, scheduled_through=NOON + 1e8)
    assert service.run(5) == 4
    service.desired = 0
    assert service.run(60) == 0
    service.now += 3_600
    assert service.run(5) == 3
