"""From each kind of metric to the count, through the observer and the controller, on virtual time."""

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from math import ceil

import pytest
import trio

from cluster import keys
from cluster.measure.model import Point, Series, in_periods
from cluster.measure.usage import TaskUsage
from cluster.records import LoadBalancer, TargetGroup
from journal.offers import Offer, Put
from schedulers.main import controllers
from schedulers.scaling.controller import ScalingController
from schedulers.scaling.observe import ALARMS_READ_MAX
from tests.agent.world import CLUSTER
from tests.schedulers.scaling.test_scaling_controller import NAME, TARGET, site
from tests.support.api.callers import arn
from tests.support.api.unenforced import accept
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

GROUP = "targetgroup/web/0123456789abcdef"
REQUESTS = ("AWS/ApplicationELB", "RequestCount", ("TargetGroup", GROUP))


class Readings:
    """Each has had its present value every 5 s. The tasks share ``cpu`` and ``memory``."""

    def __init__(self, here):
        self.here, self.cpu, self.memory, self.values, self.reads = here, 0, 0, {}, Counter()

    async def read(self, metric, *window):
        self.reads[key := (metric.namespace, metric.name, *metric.dimensions.items())] += 1
        return series(self.values[key], *window) if key in self.values else Series()

    async def tasks(self, cluster, service, *window):
        ids = [it.id for it in (await self.here.now()).service_tasks(cluster, service) if not it.stopped]
        totals = self.cpu, self.memory
        return {task: TaskUsage(*(series(it / len(ids), *window) for it in totals)) for task in ids}


def series(value, start, end, period_s):
    times = range(5 * ceil(start / 5), int(trio.current_time()) + 1, 5)
    return Series(in_periods((Point.of(time, value) for time in times), start, end, period_s))


@asynccontextmanager
async def measured(path, *, balanced=False):
    """A service of two tasks."""
    async with site(path, count=2, schedulers=0) as it, trio.open_nursery() as nursery:
        here, readings = it.shared.here, Readings(it.shared.here)
        if balanced:
            entry = LoadBalancer(target_group_arn=arn("elasticloadbalancing", GROUP))
            service = replace((await here.now()).service(CLUSTER, NAME).service, load_balancers=(entry,))
            group = Put(keys.target_group("web"), TargetGroup(name="web", id=GROUP[-16:]).pack())
            await here.journal.offer(Offer((group, Put(keys.service(CLUSTER, NAME), service.pack()))))
        running = [*controllers(["service"], healthy_after_s=1), ScalingController(readings)]
        nursery.start_soon(run_controllers, here.journal, running)
        await trio.sleep(25)
        yield it, readings
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("policy", "count"), [({"cpu": 50}, 3), ({"memory": 50}, 4), ({"requests": 2}, 5)])
async def test_each_policy_follows_its_own_measure(tmp_path, autojump_clock, policy, count):
    async with measured(tmp_path, balanced=True) as (it, readings):
        readings.cpu, readings.memory, readings.values = 140, 180, {REQUESTS: 50}
        await it.autoscale(maximum=9, **policy)
        await trio.sleep(30)
        assert await it.scaled() == [(2, count)]


async def test_a_customized_metric_is_a_mean_of_the_tasks(tmp_path, autojump_clock):
    async with measured(tmp_path) as (it, readings):
        await it.autoscale(maximum=9)
        readings.values["data", "Busy"] = 20
        metric = {"Namespace": "data", "MetricName": "Busy", "Statistic": "Average"}
        tracking = {"TargetValue": 10, "CustomizedMetricSpecification": metric}
        policy = {"PolicyName": "busy", "TargetTrackingScalingPolicyConfiguration": tracking}
        await it.aws("data", "application-autoscaling:PutScalingPolicy", **TARGET, **policy)
        assert await it.after(60) == 4


async def test_requests_have_a_say_only_about_the_last_task_of_a_cpu_policy(tmp_path, autojump_clock):
    async with measured(tmp_path, balanced=True) as (it, readings):
        await it.autoscale(minimum=0, maximum=9, cpu=50, scale_in_after_s=10)
        assert await it.after(40) == 1, "the balancer does not answer"
        readings.values[REQUESTS] = 0
        assert await it.after(20) == 0
        readings.values[REQUESTS] = 500
        assert await it.after(6) == 1


@pytest.mark.parametrize(
    ("metric", "count"), [(("AWS/ECS", "CPUUtilization"), 1), (("AWS/ApplicationELB", "RequestCount"), 0)]
)
async def test_the_last_task_goes_only_if_an_alarm_sees_work_without_it(
    tmp_path, autojump_clock, metric, count
):
    async with measured(tmp_path) as (it, readings):
        await it.autoscale(minimum=0, maximum=9, cpu=50, scale_in_after_s=10)
        await accept(it.shared.here, "alarm-metrics")
        await it.step_on(*metric)
        assert await it.after(40) == count
        await it.alarm()
        await trio.sleep(30)
        assert readings.reads[metric] == 1, "an alarm's values are read once an interval"


async def test_the_values_of_only_so_many_alarms_are_read_for_a_service(tmp_path, autojump_clock):
    async with measured(tmp_path) as (it, readings):
        await it.autoscale(maximum=2)
        alarm = await it.step_on("data", "Work")
        for number in range(ALARMS_READ_MAX + 1):
            named = {"AlarmName": f"a{number:03}"}
            await it.aws("admin", "cloudwatch:PutMetricAlarm", **alarm | named | {"MetricName": f"m{number}"})
            await it.aws("admin", "cloudwatch:SetAlarmState", **named, StateValue="ALARM", StateReason="-")
        await trio.sleep(10)
        assert len(readings.reads) == ALARMS_READ_MAX
