"""When alarms are raised, and what services say."""

from functools import partial

import pytest
import trio

from cluster.records.schedules import Overlap
from cluster.status.health import service_health
from synod.commands.services import _is_being_checked, listed
from tests.sim_cluster.scenario import BAKE, baking, scenario

pytestmark = pytest.mark.slow


@scenario(machines=1)
async def test_a_service_that_only_partly_fits_raises_its_alarm(cluster):
    await cluster.create("web", cpu=500)
    await cluster.call("UpdateService", service="web", desiredCount=3)
    await cluster.until(lambda: cluster.is_raised("web"), 60)


@scenario(machines=1)
async def test_neither_a_release_nor_an_earlier_backup_excuses_a_service_without_tasks(cluster):
    await cluster.create("db")
    await cluster.plan_backups()
    await baking(cluster)
    await cluster.until(lambda: cluster.running("db"))
    for scheduler in cluster.site.schedulers:
        scheduler.process.kill()
    cluster.site.machines[0].engine.lose_containers(1)
    await cluster.until(lambda: cluster.is_raised("web") and cluster.is_raised("db"), 60)


def fall_ill(cluster):
    for container in cluster.running("shop"):
        container.variables["SICK"] = "1"
        cluster.site.machines[0].engine.check(container)


@scenario(machines=1)
async def test_a_backup_is_no_excuse_if_no_scheduler_replaces_the_writer(cluster):
    await cluster.create("db")
    await cluster.plan_backups()
    await cluster.site.nodes.until(lambda: cluster.site.counts["signals"], 60)
    for scheduler in cluster.site.schedulers:
        scheduler.process.kill()
    await cluster.until(lambda: cluster.is_raised("service/"), 100)


@scenario(machines=1)
async def test_the_grace_of_new_tasks_does_not_excuse_old_ones(cluster):
    await cluster.create("shop", 1, 100, 200, {"healthCheckGracePeriodSeconds": 90})
    await cluster.release("shop", "sick", SICK=1)
    fall_ill(cluster)
    await cluster.until(lambda: cluster.is_raised("shop"), 60)


@scenario(machines=1)
async def test_a_wait_for_added_tasks_goes_on_until_they_pass_their_checks(cluster):
    def is_waiting():
        state = cluster.site.feed.state
        return _is_being_checked(state, state.service("default", "shop"))

    await cluster.create("shop", 1, 100, 200, {"healthCheckGracePeriodSeconds": 900})
    assert not is_waiting()
    fall_ill(cluster)
    await trio.sleep(5)
    assert is_waiting()


@scenario(machines=1)
async def test_tasks_that_keep_falling_ill_raise_an_alarm(cluster):
    await cluster.create("shop", 1, 100, 200)
    for _ in range(3):
        fall_ill(cluster)
        await trio.sleep(120)
    assert cluster.is_raised("shop")


@scenario(machines=1)
async def test_a_long_good_release_raises_no_alarm(cluster):
    cluster.site.patch.setattr("cluster.status.workloads.STARTING_S", 100)
    cluster.site.patch.setattr("tests.sim_cluster.engine.FIRST_CHECK_S", 60)
    await cluster.create("shop", 8, 75)
    await cluster.release("shop", "new")
    await cluster.until(lambda: cluster.is_raised("shop") or not cluster.running("shop", "old"))
    assert not cluster.is_raised("shop")


@scenario(machines=1)
async def test_a_machine_in_a_boot_loop_raises_its_alarm(cluster):
    for _ in range(3):
        async with cluster.fault("dead_agent", cluster.site.machines[0]):
            await trio.sleep(45)
        await trio.sleep(10)
    assert cluster.is_raised("m0")


@scenario(machines=1)
async def test_a_schedule_whose_runs_have_no_room_raises_an_alarm(cluster):
    await cluster.create("web", cpu=1024)
    await cluster.schedule()
    await cluster.until(lambda: cluster.is_raised("schedule/"), 700)


@scenario(machines=1)
async def test_a_service_whose_tasks_keep_exiting_with_0_raises_an_alarm(cluster):
    await cluster.create("web", RUN_S=70)
    await cluster.until(lambda: cluster.is_raised("service/"))


@scenario(machines=1)
async def test_a_container_that_keeps_restarting_in_place_raises_an_alarm(cluster):
    policy = {"restartPolicy": {"enabled": True, "restartAttemptPeriod": 60}}
    await cluster.create("web", extra=policy, RUN_S=70, EXIT=1)
    await cluster.until(lambda: cluster.is_raised("service/"), 200)
    assert cluster.site.counts["ends"] == 3


@scenario(machines=1)
async def test_a_paused_release_does_not_hide_that_no_task_is_left(cluster):
    pause = {"lifecycleHooks": [{"targetType": "PAUSE", "lifecycleStages": ["POST_SCALE_UP"]}]}
    await cluster.create("web", 1, 100, 200)
    await cluster.release("web", "new", BAKE | pause)
    await trio.sleep(100)
    cluster.site.machines[0].cut_power()
    await cluster.until(lambda: cluster.is_raised("service/"), 75)
    state = cluster.site.feed.state
    [row] = listed(state, "default", state.services("default"))["services"]
    assert (row["running"], row["health"]) == (0, "degraded")


@scenario(machines=1)
async def test_runs_that_replace_each_other_without_room_raise_an_alarm(cluster):
    await cluster.create("web", cpu=1024)
    await cluster.schedule(overlap=Overlap.REPLACE)
    await cluster.until(lambda: cluster.is_raised("schedule/"), 700)


@scenario(machines=1)
async def test_a_run_that_waits_too_long_raises_an_alarm_before_the_next_is_due(cluster):
    cluster.site.patch.setattr("cluster.status.workloads.STARVED_S", 30)
    await cluster.create("web", cpu=1024)
    await cluster.schedule()
    await cluster.until(lambda: cluster.is_raised("schedule/"), 400)


@scenario(machines=1)
async def test_a_service_says_why_its_failed_task_is_not_replaced(cluster):
    await cluster.create("db", RUN_S=150, EXIT=1)
    state = cluster.site.feed.state
    async with cluster.fault("dead_disk", cluster.site.machines[0]):
        await cluster.until(lambda: cluster.is_raised("service/"))
        assert "unable to place" in service_health(state, state.service("default", "db"), 1).reason


@scenario(machines=1)
async def test_a_service_says_again_why_it_has_no_room_after_other_events(cluster):
    await cluster.create("web", 3, cpu=500)
    await cluster.call("StopTask", task=cluster.running("web")[0].task)
    await trio.sleep(100)
    state = cluster.site.feed.state
    assert "unable to place" in service_health(state, state.service("default", "web"), 3).reason


@scenario(machines=1)
async def test_a_task_that_was_stopped_during_its_start_keeps_that_reason(cluster):
    async def withdraw(_agent, task, _decided_at):
        cluster.site.nursery.start_soon(partial(cluster.call, "StopTask", task=task, reason="unwanted"))
        return True

    cluster.site.patch.setattr("agent.control.loop.Agent._is_withdrawn", withdraw)
    cluster.site.machines[0].link.delay_s = 2  # so the start has failed before the agent hears of the stop
    await cluster.submit(1, 10, 100)
    await trio.sleep(60)
    task, *_ = cluster.site.feed.state.tasks("default")
    assert task.status.stopped_reason == "unwanted" and not cluster.site.counts["starts"]


@scenario(machines=2)
async def test_a_task_that_was_replaced_while_its_disk_hung_does_not_start(cluster):
    await cluster.submit(1, 10, 100)
    await trio.sleep(0.5)  # its image is being pulled
    [task] = cluster.site.feed.state.tasks("default")
    async with cluster.fault("hung_disk", cluster.site.machines[int(task.instance[1])]):
        await cluster.until(lambda: cluster.site.counts["ends"])
    await trio.sleep(30)
    assert cluster.site.counts["starts"] == 1


@pytest.mark.parametrize("is_paused", [False, True])
def test_the_alarm_for_the_serving_tasks_stays_while_a_release_waits(is_paused):
    async def play(cluster):
        await cluster.create("web", 1, 100, 200)
        pause = {"lifecycleHooks": [{"targetType": "PAUSE", "lifecycleStages": ["POST_SCALE_UP"]}]}
        strategy, cpu = (BAKE | pause, 70) if is_paused else (None, 2_000)
        await cluster.release("web", "new", strategy, cpu=cpu)
        for step in range(20):
            await trio.sleep(20)
            cluster.crash("web", "old")
            assert step < 8 or cluster.is_raised("service/")

    scenario(machines=1)(play)()


@scenario(machines=1)
async def test_slow_crashes_of_the_serving_tasks_raise_an_alarm_while_a_release_waits(cluster):
    await cluster.create("web", 1, 100, 200, RUN_S=150, EXIT=1)
    await cluster.release("web", "new", cpu=2_000)
    await cluster.until(lambda: cluster.site.counts["starts"] == 4)
    await trio.sleep(100)
    assert cluster.is_raised("service/")
