"""How many tasks a service had, from their records."""

from itertools import groupby

from cluster.measure.task_counts import TaskCounts
from cluster.records import LastStatus
from tests.schedulers.service_world import ServiceWorld


async def test_a_task_is_pending_until_it_runs_or_is_stopped():
    world = ServiceWorld(0)
    world.add_instance("a", cpu=4000, memory=4000)
    report = world.report_status
    world.report_status = lambda task, last: last != "RUNNING" and report(task, last)
    world.create(desired=3)
    world.run(20)
    world.update(desired=2)
    world.run(20)
    report(world.tasks()[0].id, LastStatus.RUNNING)
    world.run(20)
    source, counts = TaskCounts(lambda: world.state, lambda: world.now), {}
    for metric in await source.listed():
        series = await source.read(metric, world.now - 55, world.now, 5)
        counts[metric.name] = [count for count, _ in groupby(point.sum for point in series.points)]
    assert counts == {"PendingTaskCount": [3, 2, 1], "RunningTaskCount": [0, 1]}
