"""Mesos frameworks and their tasks in commands, events, DescribeTasks and the console."""

import pytest
from botocore.awsrequest import AWSRequest

from cluster import offers
from cluster.kinds import Kind
from cluster.ops import find_task
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import Hold
from synod.api.console import rows
from synod.api.core.settings import LOGS_PATH
from synod.cli import events, framework, tasks
from tests.agent.world import CLUSTER
from tests.support.api.callers import signed_by
from tests.support.api.mesos import task_info
from tests.support.api.mesos_master import DOCKER, master
from tests.support.api.tenants import Refused


async def hold(shared, name, claimant):
    """Take room on the last instance, and return that."""
    instance = shared.state.instance_ids(CLUSTER)[-1]
    record = Hold(claimant=claimant, cpu=100, memory=32, held_until=1e9)
    await shared.here.journal.offer(
        offers.take_hold(CLUSTER, instance, name, record, at=shared.state.revision)
    )
    await shared.app.api.live.latest()
    return instance


async def test_a_task_is_shown_with_its_framework_and_its_id_there(tmp_path, autojump_clock):
    async with master(tmp_path) as it:
        shared, driver = it.shared, await it.subscribe("data")
        assert await it.launch("data", driver, task_info("count.1", container=DOCKER)) is None
        mesos = {"framework": "of-data", "framework_id": driver[0], "task_id": "count.1"}

        [row] = (await shared.command("data", "ListTasks"))["tasks"]
        assert row["mesos"] == mesos and "of-data/count.1" in tasks._cells(row)
        [task] = (await shared.aws("data", "DescribeTasks", cluster=CLUSTER, tasks=[row["task"]]))["tasks"]
        assert {it["name"]: it["value"] for it in task["attributes"]} == {
            f"mesos.{k}": mesos[k] for k in mesos
        }
        listed = await shared.command(
            "data", "ListEvents", region="r", account="1", after="0", types=["task"]
        )
        assert "of-data/count.1" in events.line(listed["events"][-1])
        [shown] = rows.rows(shared.state, CLUSTER, "tasks", [row["task"]])
        assert (shown["name"], shown["mesos"]) == ("of-data", mesos)

        stop = {"tasks": ["count.1"], "reason": ""}
        with pytest.raises(Refused, match="has no task"):
            await shared.command("zebra", "StopTasks", **stop)
        await it.launch("zebra", await it.subscribe("zebra"), task_info("count.1", container=DOCKER))
        with pytest.raises(Refused, match=r"2 tasks .* have the Mesos id"):
            await shared.command("admin", "StopTasks", **stop)
        assert [each["task"] for each in (await shared.command("data", "StopTasks", **stop))["tasks"]] == [
            row["task"]
        ]
    assert tasks.mesos_name({"framework_id": "f", "executor_id": "e"}) == "f/executor e"


async def test_a_task_is_found_as_it_is_shown_and_a_short_id_is_not_taken_for_a_prefix(
    tmp_path, autojump_clock
):
    async with master(tmp_path) as it:
        for team in ("data", "zebra"):
            driver = await it.subscribe(team)
            await it.launch(team, driver, task_info("t", container=DOCKER))
        other = find_task(it.shared.state, CLUSTER, "of-data/t")
        assert other.task.team == "data" and find_task(it.shared.state, CLUSTER, other.id) == other
        assert find_task(it.shared.state, CLUSTER, f"{driver[0]}/t").task.team == "zebra"
        for caller, why in (("data", b"no container"), ("zebra", b"has no task")):
            asked = AWSRequest(
                "GET", f"http://api.example{LOGS_PATH}?cluster={CLUSTER}&container=x&id=of-data%2Ft"
            )
            assert why in (await it.shared.app.respond(signed_by(caller, "synod", asked))).body
        await it.launch("zebra", driver, task_info(other.id[:8], container=DOCKER))
        with pytest.raises(Refused, match=r"2 tasks .* have the Mesos id"):
            await it.shared.command("admin", "StopTasks", tasks=[other.id[:8]], reason="")


async def test_a_machine_shows_resource_offers_and_no_other_holds(tmp_path, autojump_clock):
    async with master(tmp_path) as it:
        for name, claimant in (("a", f"{FRAMEWORK}f"), ("b", f"{FRAMEWORK}g"), ("c", "job/j/s")):
            instance = await hold(it.shared, name, claimant)
        state = it.shared.state
        machines = rows.rows(state, CLUSTER, "machines", list(state.instance_ids(CLUSTER)))
        assert [row.get("offered") for row in machines] == [None, {"cpu": 200, "memory": 64}]
        assert rows.touched(state, CLUSTER, [Kind.HOLD.key(CLUSTER, instance, "a")])["machines"] == [instance]


async def test_a_team_lists_and_tears_down_only_its_own_frameworks(tmp_path, autojump_clock):
    async with master(tmp_path) as it:
        shared, own, other = it.shared, await it.subscribe("data", role="data"), await it.subscribe("zebra")
        await it.launch("data", own, task_info("a", container=DOCKER))
        await hold(shared, "h", FRAMEWORK + own[0])
        await it.call("zebra", other, "SUPPRESS")

        async def listed(caller):
            return sorted(
                framework._cells(row)[1:]
                for row in (await shared.command(caller, "ListFrameworks"))["frameworks"]
            )

        assert await listed("data") == [("of-data", "active", "data", 1, 0, 1, 100, 32)]
        assert (await listed("reader"))[1] == ("of-zebra", "suppressed", "*", 0, 0, 0, 0, 0)

        twin = await it.subscribe("zebra")
        for caller, name, refusal in (
            ("data", other[0], "no framework matches"),
            ("admin", "", "no framework matches"),
            ("admin", "of-zebra", "2 frameworks match"),
            ("reader", own[0], "not authorized"),
        ):
            with pytest.raises(Refused, match=refusal):
                await shared.command(caller, "TearDownFramework", framework=name)
        assert not any(it.record(each).removed_at for each in (own, other, twin))
        for name, removed in ((twin[0][:-1], twin), ("of-zebra", other), (other[0], other)):
            assert (await shared.command("zebra", "TearDownFramework", framework=name))["removed"] == removed[
                0
            ]
        assert [row[1] for row in await listed("admin")] == ["active", "removed", "removed"]
