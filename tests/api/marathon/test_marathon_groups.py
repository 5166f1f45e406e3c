"""Groups, and deployments in the order of dependencies, with agents and schedulers on virtual time."""

import json

import pytest

from cluster.kinds import Kind
from synod.api.aws.errors import ApiError
from synod.api.marathon import change
from synod.api.marathon.order import levels
from tests.agent.world import CLUSTER
from tests.support.api.marathon import Refused, app, serving
from tests.support.api.marathon import changed_max as changed_max
from tests.support.api.rivals import always_two
from tests.support.api.tenants import Refused as CommandRefused
from tests.support.api.tenants import shared_cluster

pytestmark = pytest.mark.usefixtures("rivalry")

DB = app("db", healthChecks=[{"protocol": "TCP"}])
SHOP = {
    "id": "shop",
    "groups": [
        {"id": "data", "apps": [DB]},
        {"id": "front", "dependencies": ["../data"], "apps": [app("web", instances=2)]},
    ],
}
WEB = "/shop/front/web"


def test_an_app_waits_for_changed_apps_through_unchanged_ones_and_groups():
    apps = {"/a": [], "/b": ["/a"], "/g/c": [], "/g/h/d": ["/g/c"], "/e": ["/g"], "/f": ["/nothing"]}
    changed = set(apps) - {"/b"}
    assert levels(apps, {"/g": ["/b"]}, changed) == {"/a": 0, "/f": 0, "/g/c": 1, "/g/h/d": 2, "/e": 3}
    with pytest.raises(ApiError, match="cycle: /a -> /e -> /g -> /g/c -> /b -> /a"):
        levels({**apps, "/a": ["/e"]}, {"/g": ["/b"]}, changed)


@pytest.mark.slow
@always_two
async def test_a_group_is_deployed_in_order_updated_scaled_rolled_back_and_deleted(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        first = await m("POST", "groups", SHOP)
        (shown,) = await m.settled()
        steps = [[(it["action"], it["app"]) for it in step["actions"]] for step in shown["steps"]]
        assert steps == [[("StartApplication", "/shop/data/db")], [("StartApplication", WEB)]]
        assert (await m.app(WEB))["instances"] == 2 and await m.tasks(WEB) == {}
        await m.judge("shop/data/db")
        assert await m.settled() == [] and len(old := await m.tasks(WEB)) == 2
        kinds = [it["eventType"].removeprefix("deployment_") for it in m.events if "plan" in it]
        assert kinds == ["info", "step_success", "info", "step_success", "success"]
        with pytest.raises(Refused, match="409 Group /shop is already created"):
            await m("POST", "groups", SHOP)

        tree = await m("GET", "groups/shop")
        assert [(it["id"], it["dependencies"]) for it in tree["groups"]] == [
            ("/shop/data", []),
            ("/shop/front", ["/shop/data"]),
        ]
        assert (await m("GET", "groups"))["groups"] == [tree]
        await m.deployed("PUT", "groups/shop", tree)
        assert await m("GET", "groups/shop") == tree

        for group in tree["groups"]:
            group["apps"][0]["cmd"] = "second"
        assert len((await m("PUT", "groups/shop?dryRun=true", tree))["steps"]) == 2
        await m("PUT", "groups/shop", tree)
        assert await m.settled() and await m.tasks(WEB) == old
        await m.judge("shop/data/db")
        assert await m.settled() == [] and not old.keys() & await m.tasks(WEB)

        await m.deployed("PUT", "groups/shop/front", {"scaleBy": 1.2})
        assert len(await m.tasks(WEB)) == 3
        await m.deployed("PUT", "groups/shop/front", {"apps": [app("web", cmd="second"), app("new")]})
        assert (await m("GET", "groups/shop/front"))["dependencies"] == ["/shop/data"]
        assert (await m("GET", "groups/shop/front/versions"))[-1] == first["version"]
        await m.deployed("PUT", "groups/shop/front", {"version": first["version"]})
        assert [(it["id"], it["cmd"]) for it in (await m("GET", "groups/shop/front"))["apps"]] == [
            (WEB, "serve")
        ]

        await m.deployed("PUT", "groups/shop", {"groups": [{"id": "data"}]})
        assert [it["id"] for it in (await m("GET", "apps"))["apps"]] == ["/shop/data/db"]
        await m.deployed("DELETE", "groups/shop")
        assert (await m("GET", "groups"))["groups"] == []
        assert (await m.here.now()).counts(CLUSTER).live == 0


async def test_what_waits_for_a_stuck_app_goes_on_when_that_is_mended_by_force(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m("POST", "groups", SHOP)
        await m("PUT", "apps/shop/data/db?force=true", {"cmd": "mended"})
        assert await m.settled() and await m.tasks(WEB) == {}
        await m.judge("shop/data/db")
        assert await m.settled() == [] and len(await m.tasks(WEB)) == 2


async def test_a_rollback_removes_new_groups_and_a_dropped_step_is_never_applied(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        started = await m("POST", "groups", SHOP)
        await m.deployed("DELETE", f"deployments/{started['deploymentId']}")
        assert (await m("GET", "groups"))["groups"] == []
        started = await m("POST", "groups", SHOP)
        await m("DELETE", f"deployments/{started['deploymentId']}?force=true")
        await m.judge("shop/data/db")
        assert (await m.app(WEB))["instances"] == 0
        await m.deployed("PUT", "groups/shop", SHOP)
        assert len(await m.tasks(WEB)) == 2


async def test_an_invalid_group_changes_nothing(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m("POST", "apps", app("/taken"))
        deep = {"id": "g"}
        for _ in range(10):
            deep = {"id": "g", "groups": [deep]}
        for group, refusal in (
            ({"apps": [app("a", dependencies=["b"]), app("b", dependencies=["a"])]}, "422 .* cycle"),
            ({"apps": [app("a"), app("a")]}, r"422 .* /apps\(1\)/id: /g/a appears twice"),
            ({"apps": [app("/elsewhere")]}, "422 .* not inside the group /g"),
            ({"apps": [app("a"), app("b", constraints=[["x", "UNIQUE"]])]}, r"/apps\(1\)/constraints\(0\)"),
            ({"apps": [app("a"), app("a/b")]}, "409 /g/a cannot be both"),
            ({"id": "taken"}, "409 /taken cannot be both"),
            ({"groups": [{"id": "a", "dependencies": ["b"]}]}, "422 .* /g/a/b is inside the group itself"),
            ({"pods": [{}]}, "422 .* /pods"),
            (deep, "422 .* at most 10 levels"),
        ):
            with pytest.raises(Refused, match=refusal):
                await m("POST", "groups", {"id": "g", **group})
        assert (await m("GET", "groups"))["groups"] == []


async def test_a_kill_with_scale_waits_for_no_dependency(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m.deployed("PUT", "apps", [app("/db"), app("/web", dependencies=["/db"])])
        await m("POST", "tasks/delete?scale=true", {"ids": [*await m.tasks("db"), *await m.tasks("web")]})
        assert (await m.service("web")).desired_count == 0, "or the task would be replaced"


@pytest.mark.slow
@pytest.mark.usefixtures("changed_max")
async def test_a_file_too_large_for_one_deployment_takes_several_and_keeps_its_order(
    tmp_path, autojump_clock
):
    async def apply(apps):
        await it.command("admin", "ApplyApps", documents={"f": json.dumps({"id": "/g", "apps": apps})})
        await it.app.api.live.latest()
        return [at.record for at in it.state.records(Kind.APP_DEPLOYMENT, CLUSTER).values()]

    many = [app(f"a{n}", instances=0, cmd="x" * 4000) for n in range(2 * change.CHANGED_MAX)]
    async with shared_cluster(tmp_path, schedulers=0) as it:
        with pytest.raises(
            CommandRefused, match=rf"^a deployment .* has {len(many) + 1}: these wait for each other"
        ):
            await apply([app("db"), *({**each, "dependencies": ["db"]} for each in many)])
        assert not it.state.records(Kind.APP_GROUP, CLUSTER)

        apps = [app("db"), *many, app("web", dependencies=["db"], ports=[10_000])]
        for round in (apps, [{**each, "mem": 9} for each in reversed(apps)]):  # which replaces the first
            deployments = await apply(round)
            assert sum(len(each.actions) for each in deployments) == len(apps)
            (waiting,) = (each for each in deployments if each.pending)
            assert [each.app for each in waiting.pending] == ["/g/web"]
            assert "/g/db" in [each.app for each in waiting.current]
        versions = (it.state.records(Kind.APP_VERSION, CLUSTER, f"g--{each['id']}") for each in apps)
        ports = {at.record.spec["portDefinitions"][0]["port"] for each in versions for at in each.values()}
        assert len(ports) == len(apps)


@pytest.mark.slow
@pytest.mark.usefixtures("changed_max")
async def test_a_group_that_has_outgrown_one_deployment_can_be_deleted(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m("POST", "groups", {"id": "g"})
        for name in "ab":
            await m("PUT", "apps", [app(f"/g/{name}{n}", instances=0) for n in range(change.CHANGED_MAX)])
        await m.deployed("DELETE", "groups/g?force=true")
        assert (await m("GET", "groups"))["groups"] == []
