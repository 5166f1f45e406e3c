"""Machines and engines that cannot report, or half work."""

from contextlib import nullcontext

import pytest
import trio

from cluster import keys
from cluster.reports import sql
from cluster.reports.metrics import metrics_of
from cluster.status.volume_rows import volume_rows
from synod.api.auth.policy.charging import TEAM_TAG
from tests.sim_cluster.scenario import baking, scenario

pytestmark = pytest.mark.slow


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
        await cluster.set_status("m0", "DRAINING")
        await trio.sleep(200)
    await trio.sleep(30)
    assert cluster.running("db")


@scenario(machines=2)
async def test_no_running_task_is_stopped_as_surplus_beside_one_that_is_away(cluster):
    await cluster.create("web", 2, 100, 200)
    cluster.site.machines[0].cut_power()
    for status in ("DRAINING", "ACTIVE"):
        await trio.sleep(15)
        await cluster.set_status("m0", status)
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


@pytest.mark.parametrize(("fault", "machine"), [("dead_engine", "not_ready"), ("cut_link", "away")])
def test_no_report_counts_a_task_as_running_that_nobody_sees(fault, machine):
    async def play(cluster):
        await cluster.create("db")
        async with cluster.fault(fault, cluster.site.machines[0]):
            await trio.sleep(60)
            state = cluster.site.feed.state
            [service] = (await cluster.call("DescribeServices", services=["db"]))["services"]
            assert service["runningCount"] == 0 == next(sql._services(state)).tasks.running
            assert (await cluster.call("DescribeClusters"))["clusters"][0]["runningTasksCount"] == 0
            metrics = {metric.name: metric.samples for metric in metrics_of(state)}
            for name, word in (("synod_tasks", "away"), ("synod_instances", machine)):
                assert [sample.labels["state"] for sample in metrics[name] if sample.value] == [word]

    scenario(machines=1)(play)()


@pytest.mark.parametrize("fault", ["power_cut", "dead_agent", "cut_link"])
def test_a_task_that_died_while_its_machine_was_away_never_counts_as_running_again(fault):
    async def play(cluster):
        await cluster.create("web", 3)
        site = cluster.site
        async with site.client() as journal:
            async with cluster.fault(fault, site.machines[0]):
                await trio.sleep(30)
                site.machines[0].engine.lose_containers(1)
                dead, revision = site.feed.state.service_tasks("default", "web"), site.feed.state.revision
            await cluster.until(lambda: len(cluster.running("web")) == 3)
            connected = await journal.get(keys.alive("default", "m0"))
            for task in dead:
                assert revision < site.feed.state.task("default", task.id).observed.revision < connected.mod

    scenario(machines=1)(play)()


@scenario(machines=2)
async def test_no_good_task_stops_for_a_dead_one_that_cannot_be_inspected_after_a_boot(cluster):
    await cluster.create_on_first("web", 1, 100, 200, cpu=600)
    await cluster.release("web", "new", cpu=600)
    await cluster.until(lambda: cluster.running("web", "new"))
    for scheduler in cluster.site.schedulers:
        scheduler.process.kill()
    await trio.sleep(90)
    (machine := cluster.site.machines[1]).cut_power()
    await trio.sleep(20)
    scheduler.start()
    machine.engine.stuck_calls = {"inspect", "containers"}
    machine.boot()
    await trio.sleep(25)
    assert cluster.site.feed.state.instance("default", "m1").connected and not cluster.site.counts["signals"]


@scenario(machines=1)
async def test_a_running_task_that_is_inspected_late_counts_again(cluster):
    await cluster.create("web")
    [machine], state = cluster.site.machines, cluster.site.feed.state
    async with cluster.fault("dead_agent", machine):
        machine.engine.stuck_calls = {"inspect", "containers"}
    await cluster.until(lambda: state.unseen_tasks("default", "m0"), 10)
    machine.engine.stuck_calls = set()
    await cluster.until(lambda: not state.unseen_tasks("default", "m0"), 100)
    assert not cluster.site.counts["signals"]


@pytest.mark.parametrize("fault", ["dead_engine", "power_cut"])
def test_a_cluster_counts_a_replaced_task_once(fault):
    async def play(cluster):
        await cluster.create_teams()
        await cluster.create_on_first("web", options={"tags": [{"key": TEAM_TAG, "value": "red"}]})
        async with cluster.fault(fault, cluster.site.machines[0]):
            await trio.sleep(300)
            assert (await cluster.call("DescribeClusters"))["clusters"][0]["runningTasksCount"] == 1

    scenario(machines=2)(play)()


@pytest.mark.parametrize(
    "meanwhile", ["the clock is set back", "the agent is down", "only the agent is down"]
)
def test_an_engines_death_uses_up_no_attempt_but_another_signal_does(meanwhile):
    async def play(cluster):
        [machine] = cluster.site.machines
        machine.engine.has_live_restore = False
        async with cluster.fault("dead_engine", machine):  # the setting takes a restart
            await trio.sleep(1)
        name = await cluster.submit(1, 3_000, 100)
        await trio.sleep(60)
        machine.skew_s = -20_000 * ("clock" in meanwhile)
        async with (
            nullcontext() if machine.skew_s else cluster.fault("dead_agent", machine),
            nullcontext() if "only" in meanwhile else cluster.fault("dead_engine", machine),
        ):
            machine.engine.lose_containers(143)
            await trio.sleep(20)
        await trio.sleep(120)
        assert bool(cluster.running(name)) == ("only" not in meanwhile)

    scenario(machines=1)(play)()
