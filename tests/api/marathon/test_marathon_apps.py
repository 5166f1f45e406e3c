"""Apps, their versions, tasks and events, with agents and schedulers on virtual time."""

import json
from dataclasses import replace

import pytest
import trio

from cluster.kinds import Kind
from cluster.records import HealthStatus
from journal.offers import prefix_range
from schedulers.marathon.steps import changing
from synod.api.ecs.deleted import named_definitions
from synod.api.marathon import change, translate
from synod.api.marathon.calls import BODY_BYTES_MAX
from tests.agent.world import CLUSTER
from tests.support.api.marathon import Refused, app, serving
from tests.support.api.marathon import changed_max as changed_max
from tests.support.api.rivals import always_two
from tests.support.api.unenforced import accept

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("rivalry")]

CHECKED = [{"path": "/"}]


@always_two
async def test_an_app_is_a_service_that_scales_without_a_restart_and_leaves_nothing(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        created = await m("POST", "apps", app("shop/web", cpus=0.1, instances=2, labels={"tier": "front"}))
        assert (m.status, created["id"], created["cpus"], created["tasks"]) == (201, "/shop/web", 0.1, [])
        assert created["portDefinitions"] == [
            {"port": 10000, "protocol": "tcp", "name": "default", "labels": {}}
        ]
        with pytest.raises(Refused, match=r"409 An app with id \[/shop/web\] already exists"):
            await m("POST", "apps", app("/shop/web"))
        assert await m.settled() == [], "without a health check a task is ready at once"
        assert m.heard("deployment_success", "id") == [created["deployments"][0]["id"]]
        first = await m.tasks("/shop/web")
        assert list(first.values()) == ["TASK_RUNNING"] * 2
        assert (await m.service("shop--web")).desired_count == 2

        scaled = await m.deployed("PUT", "apps//shop/web?force=False", {"instances": 3})
        shown = await m.app("shop/web")
        assert first.items() < (await m.tasks("shop/web")).items() and shown["tasksRunning"] == 3
        times = {"lastScalingAt": scaled["version"], "lastConfigChangeAt": created["version"]}
        assert shown["versionInfo"] == times
        assert sorted(task["version"] for task in shown["tasks"]) == [created["version"]] * 2 + [
            scaled["version"]
        ]

        await m.deployed("PUT", "apps/shop/web", shown)
        assert await m.app("shop/web") == shown, "what GET shows is sent back without effect"
        for query, count in (
            ("label=tier==front", 1),
            ("label=tier!=front", 0),
            ("id=SHOP", 1),
            ("cmd=x", 0),
        ):
            assert len((await m("GET", f"apps?{query}"))["apps"]) == count

        await m("DELETE", "apps/shop/web")
        with pytest.raises(Refused, match="404 App '/shop/web' does not exist"):
            await m.app("shop/web")
        assert await m.settled() == []
        assert (await m.service("shop--web")).status == "INACTIVE"
        assert m.heard("status_update_event", "taskStatus")[-6:] == ["TASK_KILLING"] * 3 + ["TASK_KILLED"] * 3
        assert m.heard("app_terminated_event", "appId") == ["/shop/web"]
        left = await m.here.journal.scan_page(*prefix_range(f"cluster/{CLUSTER}/marathon/".encode()))
        assert not left.items
        await m.deployed("PUT", "apps/shop/web", app("/shop/web"))
        assert len((await m("GET", "apps/shop/web/versions"))["versions"]) == 1


async def test_only_a_healthy_task_is_running_and_its_signal_comes_after_the_notice(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as m:
        await m("POST", "apps", app("/web", healthChecks=CHECKED))
        assert len(await m.settled()) == 1
        ((old, state),) = (await m.tasks("web")).items()
        assert state == "TASK_STARTING"
        await m.judge("web")
        assert await m.tasks("web") == {old: "TASK_RUNNING"} and await m("GET", "deployments") == []
        assert m.heard("health_status_changed_event", "alive") == [True]

        await m("PUT", "apps/web", {"cmd": "broken"})
        await m.judge("web", HealthStatus.UNHEALTHY)
        assert m.heard("status_update_event", "taskStatus").count("TASK_RUNNING") == 1
        assert "health checks" in (await m.settled() and await m.app("web"))["lastTaskFailure"]["message"]

        await m("PUT", "apps/web?force=true", {"cmd": "mended"})
        await trio.sleep(10)
        await m.judge("web")
        assert sorted((await m.tasks("web")).values()) == ["TASK_KILLING", "TASK_RUNNING"]
        assert (old, "main", False) not in m.runtimes["i-a"].signals
        await trio.sleep(translate.DRAIN_S)
        assert (old, "main", False) in m.runtimes["i-a"].signals
        assert await m.settled() == []


async def test_a_deployment_locks_its_app_until_it_is_forced_rolled_back_or_dropped(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        good = await m.deployed("POST", "apps", app("/web", instances=2))
        stuck = (await m("PUT", "apps/web", {"mem": 5000, "instances": 3}))["deploymentId"]
        (shown,) = await m.settled()
        assert (shown["id"], shown["affectedApps"], shown["currentStep"]) == (stuck, ["/web"], 1)
        assert [(it["app"]["id"], it["count"]) for it in (await m("GET", "queue"))["queue"]] == [("/web", 3)]
        deletion = ("DELETE", "apps/web?force=false")
        for call in (("PUT", "apps/web", {"mem": 9}), ("POST", "apps/web/restart"), deletion):
            with pytest.raises(Refused, match="409 App is locked") as refused:
                await m(*call)
            assert refused.value.body["deployments"] == [{"id": stuck}]

        await m.deployed("DELETE", f"deployments/{stuck}")
        shown = await m.app("web")
        assert (shown["mem"], shown["instances"], shown["tasksRunning"]) == (8, 2, 2)
        assert (await m("GET", "queue"))["queue"] == []

        forced = (await m("PUT", "apps/web", {"mem": 5000}))["deploymentId"]
        dropped = (await m("PUT", "apps/web?force=true", {"mem": 6000}))["deploymentId"]
        assert await m.deployed("DELETE", f"deployments/{dropped}?force=true") is None
        assert m.heard("deployment_failed", "id") == [stuck, forced, dropped]
        assert (await m.app("web"))["mem"] == 6000
        with pytest.raises(Refused, match="404 DeploymentPlan"):
            await m("DELETE", f"deployments/{dropped}")

        await m.deployed("PUT", "apps/web", {"version": good["version"]})
        before = await m.tasks("web")
        assert (await m.app("web"))["mem"] == 8
        await m.deployed("POST", "apps/web/restart")
        assert len(await m.tasks("web")) == 2 and not before.keys() & await m.tasks("web")

        await m("PUT", "apps/web", {"mem": 5000})
        await m.deployed("DELETE", "apps/web")  # only here force is the default
        assert (await m("GET", "apps"))["apps"] == []


async def test_a_deletion_is_rolled_back_or_overtaken_and_then_the_id_is_free(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m.deployed("POST", "apps", app("/web", instances=2))
        deleting = await m("DELETE", "apps/web")
        await m.deployed("DELETE", f"deployments/{deleting['deploymentId']}")
        assert (await m.app("web"))["tasksRunning"] == 2
        await m("DELETE", "apps/web")
        with pytest.raises(Refused, match="409 App is locked"):
            await m("POST", "apps", app("/web"))
        await m.deployed("PUT", "apps/web?force=true", app("/web", cmd="again"))
        assert (await m.app("web"))["tasksRunning"] == 1
        deleting = await m("DELETE", "apps/web")
        await m.deployed("DELETE", f"deployments/{deleting['deploymentId']}?force=true")
        assert (await m.service("web")).status == "INACTIVE"


@always_two
async def test_a_killed_task_is_replaced_unless_the_same_commit_lowers_the_count(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m.deployed("POST", "apps", app("/web", instances=3))
        first, second, third = await m.tasks("web")
        assert (await m.deployed("DELETE", f"apps/web/tasks/{first}?scale=False"))["task"]["id"] == first
        assert len(await m.tasks("web")) == 3 and first not in await m.tasks("web")
        kept = (await m.tasks("web")).keys() - {second, third}

        await m("POST", "tasks/delete?scale=True", {"ids": [second, third, third, "gone"]})
        state = await m.here.now()
        assert state.task(CLUSTER, second).desired.revision == state.service(CLUSTER, "web").desired.revision
        assert await m.settled() == []
        assert (await m.tasks("web")).keys() == kept and (await m.app("web"))["instances"] == 1
        with pytest.raises(Refused, match="404 Task"):
            await m("DELETE", f"apps/web/tasks/{first}")
        assert (await m("DELETE", "apps/web/tasks?host=elsewhere"))["tasks"] == []
        assert {task["id"] for task in (await m("DELETE", "apps/web/tasks"))["tasks"]} == kept


async def test_changes_through_ecs_are_shown_and_scaling_keeps_them(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        created = await m.deployed("POST", "apps", app("/web", labels={"a": "b"}))
        update = {"cluster": CLUSTER, "service": "web"}
        await m.ecs(
            "UpdateService", **update, desiredCount=2, deploymentConfiguration={"maximumPercent": 150}
        )
        shown = await m.app("web")
        assert (shown["instances"], shown["upgradeStrategy"]["maximumOverCapacity"]) == (2, 0.5)
        assert shown["version"] > created["version"]
        assert (await m("GET", f"apps/web/versions/{shown['version']}"))["instances"] == 2

        container = {"name": "other", "image": "nginx", "memory": 32, "command": ["run"]}
        await m.ecs("RegisterTaskDefinition", family="own", containerDefinitions=[container])
        await m.ecs("UpdateService", **update, taskDefinition="own")
        await m.settled()
        shown = await m.app("web")
        assert (shown["args"], shown["mem"], shown["container"]["docker"]["image"]) == (["run"], 32, "nginx")
        assert "cmd" not in shown and m.heard("api_post_event", "appDefinition")[-1]["args"] == ["run"]
        await m.deployed("PUT", "apps/web", {**shown, "instances": 1})
        service = await m.service("web")
        assert (service.task_definition, service.desired_count) == ("own:1", 1)

        await m.ecs("UpdateService", **update, taskDefinition="web-marathon:1")
        assert (await m.app("web"))["cmd"] == "serve"
        stuck = await m("PUT", "apps/web", {"mem": 5000})
        await m.ecs("DeleteService", **update, force=True)
        assert (await m("GET", "apps"))["apps"] == [] == await m.settled()
        assert m.heard("deployment_failed", "id") == [stuck["deploymentId"]]
        await m.ecs("CreateService", cluster=CLUSTER, serviceName="web", taskDefinition="own", desiredCount=0)
        assert (await m("GET", "apps"))["apps"] == []
        with pytest.raises(Refused, match=r"409 .* service web, which exists and is not a Marathon app"):
            await m("POST", "apps", app("/web"))


async def test_constraints_choose_the_machines(tmp_path, autojump_clock):
    async with serving(tmp_path, "abc") as m:
        wanted = {
            "a": [["hostname", "CLUSTER", "a"]],
            "bc": [["hostname", "UNLIKE", "a|x"], ["hostname", "UNIQUE"], ["missing", "UNLIKE", "x"]],
            "ac": [["rack", "LIKE", "r-[ac]"], ["rack", "GROUP_BY"]],
        }
        await m.deployed("PUT", "apps", [app(id, instances=2, constraints=it) for id, it in wanted.items()])
        for id in wanted:
            assert {task["slaveId"][-1] for task in (await m.app(id))["tasks"]} == set(id)


async def test_one_task_is_replaced_though_no_capacity_may_be_added_or_lost(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m.deployed("POST", "apps", app("/web", upgradeStrategy={"maximumOverCapacity": 0}))
        await m.deployed("PATCH", "apps/web", {"env": {"A": "1"}})
        assert (await m.app("web"))["upgradeStrategy"]["maximumOverCapacity"] == 0


async def test_the_queue_shows_the_backoff_and_a_reset_ends_it(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as m:
        await m.deployed("POST", "apps", app("/web"))
        for _ in range(5):
            await m.here.until(lambda state: state.counts(CLUSTER).running == 1)
            (task,) = await m.tasks("web")
            m.runtimes["i-a"].finish(task, "main", exit_code=3)
            await m.here.until_status(task, "STOPPED")
        await trio.sleep(1)
        assert (await m.app("web"))["lastTaskFailure"]["message"].endswith("exit code 3")
        assert (await m("GET", "queue"))["queue"][0]["delay"]["timeLeftSeconds"] > 5
        await m("DELETE", "queue/web/delay")
        await trio.sleep(2)
        assert len(await m.tasks("web")) == 1


@pytest.mark.usefixtures("changed_max")
async def test_versions_apps_and_bodies_are_limited(tmp_path, autojump_clock, monkeypatch):
    async with serving(tmp_path) as m:
        for number in range(change.VERSIONS_MAX + 3):
            await m("PUT", "apps/web?force=true", app("/web", instances=0, cmd=f"v{number}"))
        state = await m.here.now()
        assert len(state.records(Kind.APP_VERSION, CLUSTER, "web")) <= change.VERSIONS_MAX
        assert "web-marathon:1" not in set(named_definitions(state))
        assert "web-marathon:10" in set(named_definitions(state)), "kept for as long as its version"

        many = [app(f"/a{number}", instances=0) for number in range(change.CHANGED_MAX + 1)]
        with pytest.raises(Refused, match=f"422 .* at most {change.CHANGED_MAX} apps"):
            await m("PUT", "apps", many)
        await m("PUT", "apps", many[1:])
        await m("PUT", "apps?force=true", [{**each, "cmd": "x" * 3000} for each in many[1:]])
        ports = [it["portDefinitions"][0]["port"] for it in (await m("GET", "apps"))["apps"]]
        assert len(set(ports)) == change.CHANGED_MAX + 1
        monkeypatch.setattr(change, "APPS_MAX", len(ports))
        for body, refusal in (
            (app("/more"), "422 .* a cluster has at most"),
            (b" " * (BODY_BYTES_MAX + 1), "413"),
            (b"[" * 100_000, "400 Invalid JSON: it is nested too deeply"),
            (b'{"id": "a", "id": "b"}', "400 .* 'id' appears twice"),
            (b"\xff", "400 Invalid JSON"),
            ([], "422 .* expected an object"),
        ):
            with pytest.raises(Refused, match=refusal):
                await m("POST", "apps", body)


async def test_a_request_looks_at_each_service_port_once(tmp_path, autojump_clock, monkeypatch):
    looked_at = []

    class Ports(list):
        def __iter__(self):
            for port in super().__iter__():
                looked_at.append(port)
                yield port

    monkeypatch.setattr(change, "SERVICE_PORTS", Ports(range(10_000, 10_005)))
    async with serving(tmp_path) as m:
        with pytest.raises(Refused, match="409 All service ports from 10000 to 10004 are in use"):
            await m("PUT", "apps", [app(id, ports=[0, 0]) for id in "abc"])
    assert looked_at == [*range(10_000, 10_005)]


async def test_two_changes_at_once_get_different_ports_and_one_lock(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        statuses = []

        async def post(id):
            try:
                statuses.append((await m.open("POST", "apps", app(id))).status)
            except Refused:
                statuses.append(409)

        async with trio.open_nursery() as nursery:
            for id in "aab":
                nursery.start_soon(post, id)
        assert sorted(statuses) == [201, 201, 409]
        assert {it["portDefinitions"][0]["port"] for it in (await m("GET", "apps"))["apps"]} == {10000, 10001}


async def test_an_app_keeps_the_port_of_a_target_group_that_ecs_gave_it(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await accept(m.here, "unknown-target-groups")
        await m.deployed("POST", "apps", app("/web"))
        group = "arn:aws:elasticloadbalancing:us-east-1:123456789012:targetgroup/web/1"
        entry = {"targetGroupArn": group, "containerName": "main", "containerPort": 10000}
        await m.ecs("UpdateService", cluster=CLUSTER, service="web", loadBalancers=[entry])
        await m.deployed("PUT", "apps/web", {"cmd": "second"})
        assert (await m.service("web")).primary.load_balancers[0].target_group_arn == group
        with pytest.raises(Refused, match="its service has a load balancer"):
            await m("PUT", "apps/web", {"ports": []})


async def test_a_later_service_of_the_same_name_is_no_app_though_no_scheduler_ran_between(
    tmp_path, autojump_clock
):
    async with serving(tmp_path) as m:
        await m.deployed("POST", "apps", app("/web"))
        view = (await m.here.now()).service(CLUSTER, "web")
        await m.here.journal.offer(changing(view, replace(view.service, created_at=1e6)))
        assert (await m("GET", "apps"))["apps"] == [] == await m.settled()
        assert (await m.service("web")).status == "ACTIVE"


async def test_tasks_are_text_only_for_a_client_that_takes_no_json(tmp_path, autojump_clock):
    async with serving(tmp_path) as m:
        await m("POST", "apps", app("/shop/web", ports=[80], healthChecks=[{}]))
        await m.settled()
        assert (await m.open("GET", "tasks", accept="text/plain")).body == b"shop_web\t80\n"
        assert json.loads((await m.open("GET", "tasks", accept="application/json, text/plain")).body)["tasks"]


async def test_a_task_has_the_version_that_was_made_in_the_same_millisecond(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as m:
        await m.deployed("POST", "apps", app("web", instances=0))
        await trio.sleep_until(30.0006)
        scaled = await m.deployed("PUT", "apps/web", {"instances": 1})
        assert [task["version"] for task in (await m.app("web"))["tasks"]] == [scaled["version"]]


async def test_scheduling_that_would_be_ignored_is_refused_until_it_is_accepted(tmp_path, autojump_clock):
    asked = {"/a": {"unreachableStrategy": "disabled"}, "/b": {"constraints": [["rack", "GROUP_BY", "3"]]}}
    async with serving(tmp_path, "a") as m:
        for id, fields in asked.items():
            with pytest.raises(Refused, match="accept marathon-scheduling"):
                await m("POST", "apps", app(id, instances=0, **fields))
        await accept(m.here, "marathon-scheduling")
        for id, fields in asked.items():
            await m.deployed("POST", "apps", app(id, instances=0, **fields))
        await m.here.journal.delete(Kind.ACCEPTANCE.key("marathon-scheduling"))
        await m.deployed("PUT", "apps/b", {"cmd": "other"})


async def test_force_pull_image_reaches_the_task(tmp_path, autojump_clock):
    async with serving(tmp_path, "a") as m:
        container = {"docker": {"image": "web", "forcePullImage": True}}
        await m.deployed("POST", "apps", app("/a", instances=0, container=container))
        definition = (await m.here.now()).definition((await m.service("a")).task_definition)
        [main] = definition.record.container_definitions
        assert main.always_pulls and main.extra["versionConsistency"] == "disabled"
