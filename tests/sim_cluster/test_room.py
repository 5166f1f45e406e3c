"""Releases and drains on full clusters."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from cluster.controller import Context
from cluster.records.container_hooks import DRAIN_LABEL, DRAIN_TIMEOUT_LABEL
from schedulers.job.backlog import Backlog
from schedulers.job.controller import JobController
from schedulers.job.services import awaits_successors
from schedulers.losses import Absences
from schedulers.pools.waiting import waiting
from synod.admin.volumes import VolumeRefused, Volumes
from synod.api.auth.policy.charging import TEAM_TAG
from synod.cli.instance import _progress
from tests.sim_cluster.engine import Engine
from tests.sim_cluster.scenario import NO_BREAKER, scenario
from tests.sim_cluster.servers import Scheduler

pytestmark = pytest.mark.slow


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
    cluster.site.patch.setattr(
        "schedulers.job.round.awaits_successors", counted := Mock(wraps=awaits_successors)
    )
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
    await cluster.set_status("m0", "DRAINING")
    await cluster.site.nodes.until(lambda: cluster.site.counts["signals"], 60)
    assert not (await cluster.call("RunTask", taskDefinition="web"))["tasks"]
    await trio.sleep(100)
    assert [len(machine.engine.running()) for machine in cluster.site.machines] == [1, 3]
    assert "fits nowhere else: instance m1 needs 300 CPU units" in "".join(
        _progress(cluster.site.feed.state, "default", ["m0"])
    )


@scenario(machines=2)
async def test_two_draining_services_do_not_count_on_preempting_the_same_job(cluster):
    await cluster.set_status("m1", "DRAINING")
    for name in ("web", "api"):
        await cluster.create(name, cpu=512)
    await cluster.set_status("m1", "ACTIVE")
    for preemptible in (False, True):
        await cluster.submit(1, 3_000, 512, preemptible=preemptible)
    await trio.sleep(20)
    await cluster.set_status("m0", "DRAINING")
    await trio.sleep(100)
    assert cluster.running("web") and cluster.running("api")
    assert len(cluster.site.machines[0].engine.running()) == 1


@scenario(machines=2)
async def test_a_hold_on_a_lost_machine_does_not_keep_a_service_from_preempting(cluster):
    await cluster.set_status("m1", "DRAINING")
    await cluster.create("web", cpu=1024)
    await cluster.set_status("m1", "ACTIVE")
    await cluster.submit(1, 3_000, 1024, preemptible=True)
    await cluster.release("web", "new", cpu=1024)
    await cluster.site.nodes.until(lambda: cluster.site.counts["signals"], 60)
    cluster.site.machines[0].cut_power()
    await cluster.until(lambda: cluster.running("web", "new"), 150)


@scenario(machines=1)
async def test_a_larger_release_preempts_its_teams_job_for_quota(cluster):
    await cluster.create_teams()
    await cluster.create("web", cpu=300, options={"tags": [{"key": TEAM_TAG, "value": "red"}]})
    await cluster.submit(1, 3_000, 500, team="red", preemptible=True)
    await cluster.release("web", "new", cpu=500)
    await cluster.until(lambda: cluster.running("web", "new"), 100)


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


@scenario(machines=2)
async def test_a_drain_keeps_room_that_another_service_was_waiting_for(cluster):
    await cluster.set_status("m1", "DRAINING")
    await cluster.create("web", cpu=500)
    await cluster.set_status("m1", "ACTIVE")
    await cluster.submit(1, 3_000, 524)
    await cluster.submit(1, 3_000, 500)
    await cluster.create("api", cpu=700)
    assert cluster.site.feed.state.holds_on("default", "m1")
    await cluster.set_status("m0", "DRAINING")
    await trio.sleep(100)
    assert cluster.site.counts["signals"] == 1 and cluster.running("web")


@scenario(machines=2)
async def test_a_drain_needs_no_place_for_a_task_that_was_missing_before(cluster):
    await cluster.create_teams()
    await cluster.create("web", 3, cpu=450, options={"tags": [{"key": TEAM_TAG, "value": "red"}]})
    await cluster.set_status("m0", "DRAINING")
    await cluster.until(lambda: len(cluster.site.machines[1].engine.running()) == 2, 100)


@scenario(machines=2)
async def test_a_drain_moves_old_tasks_while_a_release_has_no_place(cluster):
    await cluster.create("web", 2, 50)
    await cluster.release("web", "new", cpu=2_000)
    await cluster.set_status("m0", "DRAINING")
    await cluster.until(lambda: len(cluster.site.machines[1].engine.running()) == 2, 100)


@pytest.mark.parametrize(("name", "count", "cpu"), [("db", 1, 800), ("db", 1, 2_000), ("web", 0, 800)])
def test_a_crashed_task_comes_back_while_a_release_has_no_place(name, count, cpu):
    async def play(cluster):
        await cluster.create(name, count, cpu=400)
        await cluster.create("api", cpu=400)
        await cluster.release(name, "new", cpu=cpu)
        await trio.sleep(20)
        cluster.crash(name)
        await trio.sleep(100)
        assert cluster.running(name, "old") and cluster.site.counts["starts"] == 3

    scenario(machines=1)(play)()


@scenario(machines=1)
async def test_a_hold_outlasts_a_change_of_size(cluster):
    await cluster.create("web", cpu=400)
    await cluster.submit(1, 3_000, 400)
    await cluster.create("api", cpu=400)
    await cluster.release("web", "new", cpu=400)
    await cluster.site.feed.until(lambda state: state.successor_holds("default"))
    await cluster.release("web", "newer", cpu=390)
    await cluster.until(lambda: cluster.running("web", "newer"), 100)


@scenario(machines=2)
async def test_a_release_overtakes_a_waiting_gang_which_then_holds_all_its_room_again(cluster):
    def held():
        return sum(map(len, cluster.site.feed.state.room_held("default").values()))

    await cluster.create("web", 1, 100, 200)
    await cluster.submit(2, 3_000, 600)
    await cluster.submit(2, 60, 600, is_gang=True)
    await cluster.until(lambda: held() == 2, 100)
    await cluster.release("web", "new")
    await cluster.until(lambda: cluster.running("web", "new") and held() == 2, 60)


@scenario(machines=2)
async def test_a_move_asks_for_room_at_its_destination_and_keeps_it(cluster):
    async def move():
        home = state.volume("default", "data")
        marks = [(replace(home.record, moving_to="m1"), home.revision)]
        await volumes._begin_move(marks, state.instance("default", "m1"))

    state = cluster.site.feed.state
    volumes = Volumes(cluster._app.api.journal, cluster.site.feed, "default", None, print)
    await cluster.set_status("m1", "DRAINING")
    await cluster.create("db", cpu=600)
    await cluster.set_status("m1", "ACTIVE")
    await cluster.submit(1, 60, 600, preemptible=True)
    await trio.sleep(30)
    with pytest.raises(VolumeRefused, match="service db would not start again: instance m1 needs 600 CPU"):
        await move()
    await trio.sleep(60)
    assert cluster.running("db")
    await move()
    await cluster.submit(2, 3_000, 600)
    await trio.sleep(700)
    assert [len(machine.engine.running()) for machine in cluster.site.machines] == [1, 0]
    await volumes._cancel_move(state.volume("default", "data"))
    assert not state.successor_holds("default")


@pytest.mark.parametrize("is_releasing", [False, True])
def test_a_drain_preempts_at_once_but_not_for_the_previous_release(is_releasing):
    async def play(cluster):
        await cluster.set_status("m1", "DRAINING")
        await cluster.create("web", cpu=600)
        await cluster.set_status("m1", "ACTIVE")
        await cluster.submit(1, 3_000, 900, preemptible=True)
        apart = {
            "placementConstraints": [{"type": "memberOf", "expression": "not(task:group == service:web)"}]
        }
        await cluster.create("api", cpu=10, options=apart, extra={"stopTimeout": 120})
        [slow] = cluster.running("api")
        engine, end_in = cluster.site.machines[1].engine, Engine._end_in
        assert slow in engine.running()
        engine._end_in = lambda seconds, task, code: end_in(
            engine, 120 if task is slow else seconds, task, code
        )
        await cluster.call("UpdateService", service="api", desiredCount=0)
        if is_releasing:
            await cluster.release("web", "new", cpu=2_000)
        await cluster.set_status("m0", "DRAINING")
        await trio.sleep(80)
        [task] = cluster.running("web")
        assert task in cluster.site.machines[0 if is_releasing else 1].engine.running()

    scenario(machines=2)(play)()


@scenario(machines=1)
async def test_room_that_is_held_for_a_release_does_not_block_the_previous_one(cluster):
    await cluster.create("web", cpu=300)
    for run_s in (150, 3_000):
        await cluster.submit(1, run_s, 350)
    await trio.sleep(10)
    await cluster.release("web", "new", cpu=700)
    await cluster.call("UpdateService", service="web", desiredCount=2)
    await cluster.until(lambda: len(cluster.running("web")) == 2, 200)


@pytest.mark.parametrize(("name", "is_replaced"), [("web", True), ("db", False)])
def test_the_previous_release_stands_in_for_a_barred_one_unless_that_had_its_volume(name, is_replaced):
    async def play(cluster):
        await cluster.create(name)
        await cluster.release(name, "new", NO_BREAKER)
        await cluster.until(lambda: cluster.running(name, "new"))
        cluster.site.patch.setattr("schedulers.service.making.Making.is_barred", lambda *_: True)
        await trio.sleep(10)
        cluster.crash(name)
        await trio.sleep(30)
        assert bool(cluster.running(name, "old")) == is_replaced

    scenario(machines=1)(play)()


@pytest.mark.parametrize(("fault", "team"), [("dead_engine", "blue"), ("power_cut", "red")])
def test_a_service_preempts_for_its_lost_task(fault, team):
    """Team red has no quota to spare."""

    async def play(cluster):
        await cluster.create_teams()
        await cluster.set_status("m0", "DRAINING")
        await cluster.submit(1, 3_000, 500, team="blue")
        await cluster.submit(1, 3_000, 450, team=team, preemptible=True)
        await trio.sleep(5)
        await cluster.set_status("m0", "ACTIVE")
        await cluster.create("web", cpu=400, options={"tags": [{"key": TEAM_TAG, "value": team}]})
        async with cluster.fault(fault, cluster.site.machines[0]):
            await trio.sleep(50)
            assert not cluster.site.counts["signals"]
            await cluster.until(
                lambda: "web" in [task.work for task in cluster.site.machines[1].engine.running()], 250
            )

    scenario(machines=2)(play)()


@scenario(machines=1)
async def test_a_task_that_died_just_before_a_release_without_a_place_comes_back(cluster):
    await cluster.create("db")
    async with cluster.fault("dead_scheduler", cluster.site.schedulers[0]):
        cluster.crash("db")
        await trio.sleep(10)
        await cluster.release("db", "new", cpu=2_000)
    await cluster.until(lambda: cluster.running("db"), 100)


@scenario(machines=1)
async def test_no_task_stops_for_more_preemptions_than_fairness_allows(cluster):
    await cluster.create_teams()
    await cluster.create("web", cpu=300, options={"tags": [{"key": TEAM_TAG, "value": "red"}]})
    await cluster.submit(2, 3_000, 350, team="blue", preemptible=True)
    await trio.sleep(20)
    await cluster.release("web", "new", cpu=600)
    await trio.sleep(60)
    assert not cluster.site.counts["signals"]


@scenario(machines=2)
async def test_a_lost_task_of_a_team_without_spare_quota_holds_room(cluster):
    await cluster.create_teams()
    await cluster.set_status("m1", "DRAINING")
    await cluster.create("web", cpu=600, options={"tags": [{"key": TEAM_TAG, "value": "red"}]})
    await cluster.set_status("m1", "ACTIVE")
    cluster.site.machines[0].cut_power()
    for run_s in (100, 130, 170, 210):
        await cluster.submit(1, run_s, 250, team="blue")
    await cluster.submit(30, 150, 250, team="blue")
    await cluster.until(lambda: cluster.running("web"), 400)


@scenario(machines=2)
async def test_a_lost_task_that_the_previous_release_has_replaced_is_given_up(cluster):
    await cluster.set_status("m1", "DRAINING")
    await cluster.create("web", 2, 100, 200)
    await cluster.set_status("m1", "ACTIVE")
    await cluster.release("web", "new", cpu=2_000)
    async with cluster.fault("power_cut", cluster.site.machines[0]):
        await trio.sleep(200)
        assert (
            len(cluster.site.feed.state.service_index("default", "web")) == len(cluster.running("web")) == 2
        )


@scenario(machines=3)
async def test_a_redirected_move_asks_for_room_again_and_takes_its_hold_along(cluster):
    async def move(target):
        home = state.volume("default", "data")
        marks = [(replace(home.record, moving_to=target), home.revision)]
        await volumes._begin_move(marks, state.instance("default", target))

    state = cluster.site.feed.state
    volumes = Volumes(cluster._app.api.journal, cluster.site.feed, "default", None, print)
    await cluster.create_on_first("db", cpu=600)
    await move("m1")
    await cluster.submit(2, 60, 600)
    await trio.sleep(45)
    with pytest.raises(VolumeRefused, match="instance m2 needs 600 CPU"):
        await move("m2")
    await trio.sleep(100)
    await move("m2")
    assert [instance for instance, _ in state.successor_holds("default")] == ["m2"]


@scenario(machines=1)
async def test_no_old_release_stands_in_on_data_that_an_unfinished_one_has_had(cluster):
    await cluster.create("db")
    await cluster.release("db", "migrating")
    await cluster.until(lambda: cluster.running("db", "migrating"))
    await cluster.release("db", "oversized", cpu=2_000)
    await trio.sleep(5)
    cluster.crash("db")
    await trio.sleep(100)
    assert not cluster.running("db", "old")


@pytest.mark.long
@scenario(machines=1)
async def test_the_old_release_stands_in_after_its_tasks_records_have_expired(cluster):
    await cluster.create("db")
    await cluster.release("db", "oversized", cpu=2_000)
    await cluster.set_status("m0", "DRAINING")
    cluster.crash("db")
    await trio.sleep(11_500)
    await cluster.set_status("m0", "ACTIVE")
    await cluster.until(lambda: cluster.running("db", "old"), 100)


@scenario(machines=2)
async def test_a_drain_says_that_it_waits_for_replacements_to_outlast_an_earlier_crash(cluster):
    await cluster.create_on_first("web", 1, 100, 200)
    await cluster.release("web", "oversized", cpu=2_000)
    await trio.sleep(100)
    cluster.crash("web")
    await trio.sleep(400)
    home = next(machine for machine in cluster.site.machines if machine.engine.running())
    await cluster.set_status(home.name, "DRAINING")
    await trio.sleep(100)
    assert "once they have run for 300 s" in " ".join(
        _progress(cluster.site.feed.state, "default", [home.name])
    )
    await cluster.until(lambda: not home.engine.running(), 300)
