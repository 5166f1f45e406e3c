"""Services that need jobs' room or quota, for a release or a lost task. Team red may use 900 CPU units."""

import pytest
import trio

from schedulers.service.successors import why_no_release
from synod.api.auth.policy.charging import TEAM_TAG
from tests.sim_cluster.scenario import BAKE, scenario

pytestmark = pytest.mark.slow

RED = {"tags": [{"key": TEAM_TAG, "value": "red"}]}
DAY_S = 86_400
LONG_BAKE = BAKE | {"bakeTimeInMinutes": 60}


async def is_left_running(cluster, name, cpu):
    await trio.sleep(30)
    await cluster.release(name, "new", cpu=cpu)
    await trio.sleep(60)
    return not cluster.site.counts["signals"]


@scenario(machines=1)
async def test_a_release_gets_the_victims_that_it_counted_on(cluster):
    await cluster.create_teams()
    await cluster.create("web", cpu=100, options=RED)
    for cpu in (400, 350, 150):
        await cluster.submit(1, DAY_S, cpu, team="blue", preemptible=cpu < 400)
    await trio.sleep(30)
    await cluster.release("web", "new", cpu=420)
    await cluster.until(lambda: cluster.running("web", "new"), 100)


@scenario(machines=2)
async def test_a_pinned_release_gets_the_quota_of_jobs_elsewhere(cluster):
    await cluster.create_teams()
    await cluster.create_on_first("db", cpu=400, options=RED)
    await cluster.set_status("m0", "DRAINING")
    await cluster.submit(1, DAY_S, 500, team="red", preemptible=True)
    await trio.sleep(5)
    await cluster.set_status("m0", "ACTIVE")
    await cluster.release("db", "new", cpu=500)
    await cluster.until(lambda: cluster.running("db", "new"), 100)


@pytest.mark.parametrize(
    ("limit", "value"), [("preemption.VICTIMS_MAX", 2), ("service.victims.PREEMPTIONS_MAX", 0)]
)
def test_a_release_does_not_count_on_preemptions_beyond_a_limit(limit, value):
    async def play(cluster):
        cluster.site.patch.setattr(f"schedulers.{limit}", value)
        await cluster.create("web", cpu=100)
        await cluster.submit(3, DAY_S, 300, preemptible=True, is_gang=True)
        assert await is_left_running(cluster, "web", 300)

    scenario(machines=1)(play)()


@scenario(machines=2)
async def test_a_lost_task_is_not_given_up_for_room_that_is_only_awaited(cluster):
    await cluster.create_teams()
    await cluster.create_on_first("web", 1, 100, 200, cpu=600, options=RED)
    await cluster.submit(1, DAY_S, 600, team="blue")
    async with cluster.fault("dead_agent", cluster.site.machines[0]):
        await trio.sleep(200)
    await trio.sleep(30)
    assert not cluster.site.counts["signals"] and not cluster.site.feed.state.holds_on("default", "m1")


@pytest.mark.parametrize("rival", ["another service", "another size"])
def test_a_lost_tasks_quota_goes_to_its_replacement(rival):
    async def play(cluster):
        await cluster.create_teams()
        await cluster.create_on_first("web", cpu=600, options=RED)
        cluster.site.machines[0].cut_power()
        await trio.sleep(20)
        await cluster.submit(1, DAY_S, 300, team="blue")
        await cluster.submit(1, DAY_S, 300, team="red", preemptible=True)
        if rival == "another size":
            await cluster.release("web", "new", cpu=600, extra={"memory": 65})
        else:
            await cluster.create("api", cpu=400, options=RED)
        await cluster.until(lambda: cluster.running("web"), 200)

    scenario(machines=2)(play)()


@scenario(machines=2)
async def test_one_offer_gives_a_lost_task_up_and_uses_its_quota(cluster):
    await cluster.create_teams()
    await cluster.create_on_first("web", 2, cpu=450, options=RED)
    await cluster.submit(1, DAY_S, 300, team="blue")
    cluster.site.machines[0].cut_power()
    await cluster.until(lambda: cluster.running("web"), 200)
    tasks = cluster.site.feed.state.tasks("default", group="service:web")
    [given_up], [new] = (
        [task for task in tasks if task.is_to_stop],
        [task for task in tasks if task.instance == "m1"],
    )
    assert given_up.desired.revision == new.desired.revision


@scenario(machines=2)
async def test_the_release_that_has_the_requests_gets_the_room_that_is_preempted_during_a_bake(cluster):
    await cluster.set_status("m1", "DRAINING")
    await cluster.create("web", 1, 100, 200, cpu=400)
    await cluster.release("web", "new", LONG_BAKE, cpu=400)
    await trio.sleep(90)
    await cluster.set_status("m1", "ACTIVE")
    for preemptible in (False, True):
        await cluster.submit(1, DAY_S, 500, preemptible=preemptible)
    cluster.site.machines[0].cut_power()
    await cluster.until(lambda: cluster.running("web", "new"), 200)


@scenario(machines=3)
async def test_a_task_that_is_lost_during_a_bake_keeps_its_quota(cluster):
    await cluster.create_teams()
    await cluster.create_on_first("web", 1, 100, 200, cpu=350, options=RED)
    await cluster.release("web", "new", LONG_BAKE, cpu=550)
    await trio.sleep(90)
    [task] = cluster.running("web", "new")
    next(machine for machine in cluster.site.machines if task in machine.engine.running()).cut_power()
    await trio.sleep(20)
    for count, cpu in ((1, 700), (2, 300)):
        await cluster.submit(count, DAY_S, cpu, team="blue", preemptible=cpu > 300)
    await cluster.submit(1, DAY_S, 300, team="blue")
    await cluster.create("api", cpu=20, options=RED)
    await cluster.until(lambda: cluster.running("web", "new"), 200)


@scenario(machines=1)
async def test_a_release_waits_for_a_victim_that_is_slow_to_stop(cluster):
    await cluster.create("web", cpu=100)
    await cluster.submit(1, DAY_S, 800, preemptible=True)
    await trio.sleep(30)
    await cluster.release("web", "new", cpu=300)
    state = await cluster.site.feed.until(
        lambda state: any(task.task.job for task in state.stopping_tasks("default"))
    )
    service = state.service("default", "web").service
    assert not why_no_release(state, "default", service, state.definition(service.task_definition).record)
    await cluster.until(lambda: cluster.running("web", "new"), 100)


@scenario(machines=2)
async def test_a_lost_task_preempts_after_a_release_has_failed_without_a_rollback(cluster):
    await cluster.create_on_first("web", 1, 100, 200, cpu=400)
    await cluster.submit(1, DAY_S, 1_000, preemptible=True)
    breaker = {"deploymentCircuitBreaker": {"enable": True, "rollback": False}}
    await cluster.release("web", "crashing", breaker, cpu=400, RUN_S=2, EXIT=1)
    await trio.sleep(200)
    cluster.site.machines[0].cut_power()
    await cluster.until(lambda: cluster.running("web", "old"), 200)
