"""Those who place tasks by themselves get the room of a framework that never answers its offers."""

import pytest
import trio

from cluster import offers
from cluster.feed import follow
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import Hold
from schedulers.sdk import Scheduler
from tests.agent.world import CLUSTER
from tests.support.api.mesos_master import master, next_event

WHOLE = {"cpu": 1000, "memory": 1000}


async def run_task(shared, _instance):
    await shared.run("admin", "whole")


async def start_task(shared, instance):
    answer = await shared.aws("admin", "StartTask", taskDefinition="whole", containerInstances=[instance])
    assert not answer["failures"]


async def fill(shared, on):
    async with follow(shared.here.journal) as feed:
        scheduler = Scheduler("own", shared.here.journal, feed, cluster=CLUSTER, wall=trio.current_time)
        assert await scheduler.fill("slot", scheduler.definition("whole"), on=on) == ""


async def fill_anywhere(shared, _instance):
    await fill(shared, "")


each_way = pytest.mark.parametrize("place", [run_task, start_task, fill, fill_anywhere])


async def placed_on(shared, place):
    await shared.define("whole", container=WHOLE)
    await place(shared, shared.state.instance_ids(CLUSTER)[0])
    (task,) = (await shared.app.api.live.latest()).tasks(CLUSTER)
    return task.instance


@each_way
async def test_a_hoarder_is_told_that_it_has_lost_the_one_offer(tmp_path, autojump_clock, place):
    async with master(tmp_path, schedulers=1) as it:
        (_, stream), offered = await it.subscribe("admin"), {}
        while len(offered) < 2:
            for offer in (await next_event(stream)).get("offers", {}).get("offers", ()):
                offered[offer["agent_id"]["value"]] = offer["id"]
        instance = await placed_on(it.shared, place)
        assert list(it.shared.state.room_held(CLUSTER)) == list(offered.keys() - {instance})
        while (event := await next_event(stream))["type"] == "HEARTBEAT":
            pass
        assert event == {"type": "RESCIND", "rescind": {"offer_id": offered[instance]}}


@pytest.mark.slow
@each_way
async def test_more_offers_are_in_the_way_than_one_commit_can_rescind(tmp_path, autojump_clock, place):
    async with master(tmp_path) as it:
        state = it.shared.state
        holds = [Hold(claimant=f"{FRAMEWORK}f{n}", cpu=4, memory=4, held_until=1e9) for n in range(250)]
        await it.shared.here.journal.offer_many(
            [
                offers.take_hold(CLUSTER, instance, f"h{n}", hold, at=state.revision)
                for instance in state.instance_ids(CLUSTER)
                for n, hold in enumerate(holds)
            ]
        )
        instance = await placed_on(it.shared, place)
        left = {where: len(held) for where, held in it.shared.state.room_held(CLUSTER).items()}
        assert instance not in left and list(left.values()) == [250]
