"""Full clusters, engines that half work, and the timing of alarms."""

from functools import partial
from unittest.mock import Mock

import pytest
import trio

from api.auth.policy.charging import TEAM_TAG
from api.commands.services import _is_being_checked, listed
from cluster.controller import Context
from cluster.records.container_hooks import DRAIN_LABEL, DRAIN_TIMEOUT_LABEL
from cluster.records.schedules import Overlap
from cluster.status.health import service_health
from cluster.status.volume_rows import volume_rows
from schedulers.job.backlog import Backlog
from schedulers.job.controller import JobController
from schedulers.job.services import awaited_size
from schedulers.losses import Absences
from schedulers.pools.waiting import waiting
from synod.cli.instance import _progress
from tests.sim_cluster.engine import Engine
from tests.sim_cluster.scenario import scenario
from tests.sim_cluster.servers import Scheduler

pytestmark = pytest.mark.slow

NO_BREAKER = {"deploymentCircuitBreaker": {"enable": False, "rollback": False}}
BAKE = {"strategy": "BLUE_GREEN", "bakeTimeInMinutes": 3}


# -- room -------------------------------------------------------------------------------------


@scenario(machines=1)
async def test_a_release_keeps_its_room_through_an_outage(cluster):
    await cluster.create("web", cpu=600)
    await cluster.create("api", cpu=600)
    await cluster.release("api", "new", cpu=600)
    await cluster.release("web", "new", cpu=600)
    await cluster.site.nodes.until(lambda: cluster.site.counts["signals"], 60)
    async with cluster.fault("outage"):
        await trio.sleep(700)
    await cluster.until(lambda: cluster.running("web", "new"))


@scenario(machines=1)
async def test_two_releases_do_not_count_on_the_same_room(cluster):
    for name in ("web", "api"):
        await cluster.create(name, cpu=300)
    for image in ("old-3", "old-4"):  # so that both are prepared at the same moment
        cluster.site.machines[0].engine.add_image(image, "latest")
    for name in ("web", "api"):
        await cluster.release(name, "old", cpu=600)
    await trio.sleep(120)
    assert cluster.running("web") and cluster.running("api") and cluster.site.counts["signals"] == 1


@scenario(machines=1)
async def test_a_failing_release_keeps_the_room_for_its_rollback(cluster):
    await cluster.create("db", cpu=600)
    await cluster.submit(3, 7_200, 600)
    await cluster.release("db", "crashing", cpu=700, RUN_S=5, EXIT=1)
    await cluster.until(lambda: cluster.running("db", "crashing"))
    await cluster.until(lambda: cluster.running("db", "old"))


@scenario(machines=1)
async def test_no_job_takes_the_room_of_a_release_between_two_attempts(cluster):
    await cluster.create("web", 3, cpu=300)
    await cluster.submit(5, 7_200, 300)
    cluster.site.patch.setattr("schedulers.service.holds._just_failed", lambda _making: ())  # jobs come first
    await cluster.release("web", "crashing", cpu=330, RUN_S=5, EXIT=1)
    await cluster.until(lambda: cluster.running("web", "crashing"))
    await cluster.until(lambda: len(cluster.running("web", "old")) == 3)


@scenario(machines=1)
async def test_a_releases_backoff_asks_for_no_machine_and_does_not_delay_its_repair(cluster):
    def waiting_since():
        draft = backlog.draft(feed.state, "service/db", trio.current_time(), Absences())
        backlog.remember(feed.state, "service/db", draft)
        return max((request.waiting_since for request in draft.requests), default=0)

    backlog, feed = Backlog(cluster.site.feed.state, "default"), cluster.site.feed
    await cluster.create("db")
    cluster.site.patch.setattr("schedulers.service.rollout.Progress.fallback", None)  # no old task comes back
    await cluster.release("db", "crashing", NO_BREAKER, RUN_S=1, EXIT=1)
    await cluster.until(lambda: waiting_since() > trio.current_time() + 10)
    assert not waiting(feed.state, "default", trio.current_time()).requests
    await cluster.release("db", "new", cpu=2_000)
    await trio.sleep(1)
    assert 0 < waiting_since() <= trio.current_time()


@scenario(machines=3)
async def test_a_daemons_release_keeps_its_room_from_waiting_jobs(cluster):
    await cluster.create("web", 0, cpu=600)
    await cluster.submit(3, 7_200, 600)
    await cluster.release("web", "new", cpu=600)
    await cluster.until(lambda: len(cluster.running("web", "new")) == 3)


@scenario(machines=4)
async def test_a_round_of_the_job_scheduler_looks_at_a_service_once_for_all_its_holds(cluster):
    await cluster.create("web", 0)
    await cluster.release("web", "new")
    state = await cluster.site.feed.until(lambda state: len(state.successor_holds("default")) > 1)
    cluster.site.patch.setattr("schedulers.job.round.awaited_size", counted := Mock(wraps=awaited_size))
    JobController().reconcile(Context(state, trio.current_time(), cluster.site.rng), ("default",))
    assert counted.call_count == 1


@scenario(machines=1)
async def test_a_release_whose_versions_all_crash_starves_no_job(cluster):
    await cluster.create("web", cpu=600)
    start = Engine.start

    def start_crashing(engine, name):
        engine.by_id[name].variables |= {"RUN_S": "1", "EXIT": "1"}
        return start(engine, name)

    cluster.site.patch.setattr(Engine, "start", start_crashing)
    await cluster.release("web", "new", NO_BREAKER, cpu=600)
    job = await cluster.submit(1, 10, 600)
    await cluster.until(lambda: cluster.running(job))


@pytest.mark.parametrize(
    ("seed", "web", "shop"), [(17, (9, 50), (6, 0)), (32, (3, 0), (9, 0))], ids=["release", "job"]
)
def test_no_rival_takes_the_room_of_a_crashed_task_beside_another_release(seed, web, shop):
    async def play(cluster):
        if len(cluster.site.schedulers) < 2:
            Scheduler(cluster.site, "s1")
        await cluster.create("web", *web, 200, cpu=1_440 // web[0])
        await cluster.create("shop", *shop, 200, cpu=1_440 // shop[0])
        await cluster.submit(10, 7_200, 150)
        await cluster.release("web", "new", cpu=1_440 // web[0], RUN_S=5, EXIT=1)
        await cluster.release("shop", "new", cpu=1_440 // shop[0])
        await cluster.until(lambda: cluster.running("web", "new"))
        await cluster.until(lambda: len(cluster.running("web", "old")) == web[0])

    scenario(machines=3, seed=seed)(play)()


@scenario(machines=1)
async def test_a_state_with_held_room_can_be_forked(cluster):
    await cluster.create("db")
    await cluster.release("db", "new")
    await cluster.site.feed.until(lambda state: state.successor_holds("default"))
    assert cluster.site.feed.state.fork().successor_holds("default")


@scenario(machines=1)
async def test_no_task_stops_for_one_that_needs_a_missing_neighbour(cluster):
    await cluster.create("web")
    beside = [{"type": "memberOf", "expression": "task:group == service:cache"}]
    await cluster.call("UpdateService", service="web", placementConstraints=beside, forceNewDeployment=True)
    await trio.sleep(60)
    assert not cluster.site.counts["signals"]


@scenario(machines=1)
async def test_no_task_stops_for_the_port_of_a_release_that_is_stuck(cluster):
    await cluster.create("web", port=8080)
    await cluster.create("api", port=8081)
    await cluster.release("api", "absent", port=8082)
    await cluster.release("web", "new", port=8081)
    await trio.sleep(60)
    assert not cluster.site.counts["signals"]


@scenario(machines=1)
async def test_no_standalone_task_takes_the_room_of_a_stopped_one(cluster):
    await cluster.create("web", cpu=600)
    await cluster.release("web", "new", cpu=600)
    await cluster.site.nodes.until(lambda: cluster.site.counts["signals"], 60)
    for scheduler in cluster.site.schedulers:
        scheduler.process.kill()
    await trio.sleep(40)
    assert not (await cluster.call("RunTask", taskDefinition="web"))["tasks"]
    scheduler.start()
    await cluster.until(lambda: cluster.running("web", "new"))


@scenario(machines=1)
async def test_a_hold_outlasts_the_drain_step_of_the_old_task(cluster):
    labels = {DRAIN_LABEL: "finish", DRAIN_TIMEOUT_LABEL: "1800"}
    await cluster.create("web", extra={"dockerLabels": labels})
    await cluster.release("web", "new")
    state = await cluster.site.feed.until(lambda state: state.successor_holds("default"))
    [hold] = state.successor_holds("default").values()
    assert hold.held_until > trio.current_time() + 1_800


@pytest.mark.parametrize("rival", ["job", "service"])
def test_a_release_goes_before_work_that_has_waited_long(rival):
    async def play(cluster):
        await cluster.create("web", 0, cpu=400)
        await cluster.submit(2 if rival == "job" else 1, 7_200, 400)
        await trio.sleep(30)
        await cluster.create("api", cpu=400 if rival == "service" else 10)
        assert cluster.site.feed.state.room_held("default")
        await cluster.release("web", "new", cpu=400)
        await cluster.until(lambda: cluster.running("web", "new"), 100)

    scenario(machines=1)(play)()


@scenario(machines=1)
async def test_no_waiting_service_takes_a_host_port_during_a_backup(cluster):
    await cluster.create("db", port=8080)
    await cluster.create("api", port=8080)
    await cluster.plan_backups()
    await cluster.until(lambda: cluster.site.counts["starts"] == 2, 1_000)
    assert cluster.running("db")


@scenario(machines=2)
async def test_a_daemon_stops_nothing_for_a_release_that_its_team_cannot_afford(cluster):
    await cluster.create_teams()
    await cluster.create("web", 0, options={"tags": [{"key": TEAM_TAG, "value": "red"}]}, cpu=300)
    await cluster.release("web", "new", cpu=500)
    await trio.sleep(60)
    assert not cluster.site.counts["signals"]


@scenario(machines=2)
async def test_a_drain_stops_only_tasks_that_have_another_place_and_keeps_that(cluster):
    await cluster.create("web", 4, 50, cpu=300)
    await cluster.call("UpdateContainerInstancesState", containerInstances=["m0"], status="DRAINING")
    await cluster.site.nodes.until(lambda: cluster.site.counts["signals"], 60)
    assert not (await cluster.call("RunTask", taskDefinition="web"))["tasks"]
    await trio.sleep(100)
    assert [len(machine.engine.running()) for machine in cluster.site.machines] == [1, 3]
    assert "fits nowhere else: instance m1 needs 300 CPU units" in "".join(
        _progress(cluster.site.feed.state, "default", ["m0"])
    )


@scenario(machines=1)
async def test_a_writer_is_not_stopped_for_ever_more_attempts_of_a_crashing_release(cluster):
    await cluster.create("db", 1, 100, 200)
    await cluster.release("db", "crashing", NO_BREAKER, RUN_S=1, EXIT=1)
    await cluster.until(lambda: cluster.running("db", "crashing"))
    await cluster.until(lambda: cluster.running("db", "old"))
    await trio.sleep(120)
    assert cluster.site.counts["signals"] == 1 and cluster.is_raised("db")
    await cluster.release("db", "new")
    await cluster.until(lambda: cluster.running("db", "new"))


# -- silence ----------------------------------------------------------------------------------


async def baking(cluster, **definition):
    await cluster.create("web", 1, 100, 200)
    await cluster.release("web", "new", BAKE, **definition)
    await trio.sleep(90)


@scenario(machines=1)
async def test_a_restarted_scheduler_ends_no_bake_before_the_agents_are_back(cluster):
    await baking(cluster, RUN_S=150, EXIT=1)
    async with cluster.fault("cut_link", cluster.site.machines[0]):
        for scheduler in cluster.site.schedulers:
            scheduler.process.kill()
        async with cluster.fault("outage"):
            await trio.sleep(200)
        scheduler.start()
        await trio.sleep(5)
    await trio.sleep(30)
    assert not cluster.site.counts["signals"]


@scenario(machines=1)
async def test_a_bake_pauses_while_no_new_task_can_report(cluster):
    await baking(cluster)
    async with cluster.fault("cut_link", cluster.site.machines[0]):
        await trio.sleep(200)
    await trio.sleep(100)
    assert cluster.running("web", "old")
    await cluster.until(lambda: cluster.site.counts["signals"], 70)


@scenario(machines=1)
async def test_a_power_cut_of_everything_is_no_bake_time(cluster):
    await baking(cluster)
    for scheduler in cluster.site.schedulers:
        scheduler.process.kill()
    async with cluster.fault("power_cut", cluster.site.machines[0]), cluster.fault("outage"):
        await trio.sleep(200)
    scheduler.start()
    await cluster.until(lambda: cluster.running("web", "new"))
    await trio.sleep(150)
    assert cluster.running("web", "old")
    await cluster.until(lambda: not cluster.running("web", "old"), 150)


@scenario(machines=2)
async def test_an_engine_whose_starts_hang_does_not_get_the_retry(cluster):
    cluster.site.machines[0].engine.stuck_calls = {"start"}
    await cluster.create("web", 2)
    await cluster.until(lambda: len(cluster.running("web")) == 2, 300)


@scenario(machines=2)
async def test_the_tasks_of_an_engine_that_only_answers_pings_are_replaced(cluster):
    await cluster.create("web", 2)
    engine = cluster.site.machines[0].engine
    engine.stuck_calls = {"inspect", "containers", "create", "start", "kill", "remove"}
    engine.lose_containers(1)
    await cluster.until(lambda: len(cluster.running("web")) == 2)


@scenario(machines=2)
async def test_an_engine_whose_containerd_hangs_is_not_believed(cluster):
    await cluster.create("web", 2)
    cluster.site.machines[0].engine.stuck_calls = {"version", "info", "start", "kill"}
    await cluster.until(
        lambda: len(cluster.site.machines[1].engine.running()) == 2 and cluster.is_raised("m0")
    )


@scenario(machines=1)
async def test_a_drain_leaves_a_pinned_task_whose_engine_hangs(cluster):
    await cluster.create("db")
    async with cluster.fault("hung_engine", cluster.site.machines[0]):
        await trio.sleep(100)
        assert [row.state for row in volume_rows(cluster.site.feed.state, "default")] == ["unavailable"]
        await cluster.call("UpdateContainerInstancesState", containerInstances=["m0"], status="DRAINING")
        await trio.sleep(200)
    await trio.sleep(30)
    assert cluster.running("db")


@scenario(machines=2)
async def test_no_running_task_is_stopped_as_surplus_beside_one_that_is_away(cluster):
    await cluster.create("web", 2, 100, 200)
    cluster.site.machines[0].cut_power()
    for status in ("DRAINING", "ACTIVE"):
        await trio.sleep(15)
        await cluster.call("UpdateContainerInstancesState", containerInstances=["m0"], status=status)
    await trio.sleep(100)
    assert len(cluster.running("web")) == 2 and not cluster.site.counts["signals"]


@scenario(machines=3)
async def test_a_daemon_tries_no_second_machine_when_the_first_is_lost(cluster):
    await cluster.create("web", 0, 50)
    await cluster.release("web", "crashing", RUN_S=20, EXIT=1)
    await cluster.until(lambda: cluster.running("web", "crashing"))
    [trial] = cluster.running("web", "crashing")
    next(machine for machine in cluster.site.machines if trial in machine.engine.running()).cut_power()
    await trio.sleep(150)
    assert len(cluster.running("web", "old")) == 2


# -- alarms -----------------------------------------------------------------------------------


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
    cluster.site.patch.setattr("cluster.status.problems.STARTING_S", 100)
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
    cluster.site.patch.setattr("cluster.status.problems.STARVED_S", 30)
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
