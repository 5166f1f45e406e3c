"""Projects behind the API's gate, with schedulers and agents, on virtual time."""

import itertools
import json
from pathlib import PurePosixPath
from unittest.mock import AsyncMock

import pytest
import trio

from cluster.feed import share
from cluster.fit.demands import MESOS_SANDBOXES
from cluster.records import HealthStatus, ServiceStatus
from cluster.records.definitions import PINNED, YES
from cluster.records.pins import host_paths_name
from cluster.status.lifecycle import awaited
from cluster.storage.handover import Overlapping
from synod.commands.projects import apply_compose, wait_project
from synod.commands.services import progress_lines
from synod.commands.session import Misused
from synod.compose.project import GRACE, GRACE_S
from tests.agent.world import CLUSTER
from tests.support.api.project_site import SETTLED_S, site
from tests.support.api.projects import STOP_FIRST, definition, member, spec
from tests.support.api.rivals import always_two
from tests.support.api.tenants import Refused, shared_cluster
from tests.support.api.unenforced import accept

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("rivalry")]

ONCE = {"retries": 0}
CANARY = {"strategy": "CANARY"}


@always_two
async def test_applying_again_changes_only_what_the_file_has_changed(tmp_path, autojump_clock):
    db, web = member("db"), member("web", after={"db": "STARTED"})
    async with site(tmp_path) as it:
        made = {"shop-db": "create", "shop-web": "create"}
        assert await it.apply(db, web, dry_run=True) == made and not it.running()
        assert await it.apply(db, web) == made and (await it.row())["state"] == "up"
        [database] = it.running("shop-db")
        await it.aws("admin", "UpdateService", service="shop-web", desiredCount=3)
        await trio.sleep(SETTLED_S)
        revision = it.shared.state.revision
        assert await it.apply(db, web, settle=False) == {} and it.shared.state.revision == revision

        assert await it.apply(db, member("web", command=["y"])) == {"shop-web": "update"}
        assert it.running("shop-db") == [database] and len(it.running("shop-web")) == 3
        await it.apply(db, member("web", count=2))
        assert len(it.running("shop-web")) == 2
        await it.apply(db, member("web", restarts_with=["db"]))
        [front] = it.running("shop-web")
        assert len(await it.apply(member("db", command=["y"]), member("web", restarts_with=["db"]))) == 2
        assert it.running("shop-web")[0].id != front.id

        assert await it.apply(db, inactive=["web"]) == {"shop-db": "update"} and it.running("shop-web")
        assert await it.apply(db) == {"shop-web": "remove"} and not it.running("shop-web")
        assert (await it.command("admin", "DeleteProject", name="shop"))["services"] == ["shop-db"]
        await trio.sleep(SETTLED_S)
        assert not it.running() and not (await it.command("admin", "ListProjects"))["projects"]
        assert await it.apply(db) == {"shop-db": "create"}


async def test_a_project_that_is_taken_down_frees_its_ports(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("web", portMappings=[{"containerPort": 80}]), settle=False)
        await it.command("admin", "ExposeService", name="shop-web", port=8080)
        with pytest.raises(Refused, match="DeleteService"):
            await it.command("maker", "DeleteProject", name="shop")
        assert it.shared.state.listeners
        await it.command("admin", "DeleteProject", name="shop")
        await it.command("admin", "ListProjects")
        assert not it.shared.state.listeners


@always_two
async def test_two_applies_at_once_do_not_mix(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        async with trio.open_nursery() as nursery:
            for own in "uvw":
                nursery.start_soon(it.apply, member(own))
        assert len(it.running()) == 1
        async with trio.open_nursery() as nursery:
            for own in "xyz":
                nursery.start_soon(it.apply, member("both", command=[own]), member(own))
        [winner] = (each["name"] for each in (await it.row())["members"] if each["name"] != "both")
        assert sorted(task.task.service for task in it.running()) == ["shop-both", f"shop-{winner}"]
        record = it.shared.state.definition(it.service("shop-both").task_definition).record
        assert record.container_definitions[0].command == (winner,)


@pytest.mark.parametrize("sequel", ["runs", "crashes", "has no room"])
async def test_a_wait_judges_a_deployed_project_only_by_new_failures(tmp_path, autojump_clock, sequel):
    async def crash():
        await it.shared.here.until(lambda _: it.running() and it.running()[0].last_status == "RUNNING")
        await it.end("web", 3)

    async with site(tmp_path) as it, share(it.shared.here.journal) as feed, trio.open_nursery() as nursery:
        await it.apply(member("web"))
        while not (await it.row())["failure"]:
            await crash()
        if sequel == "crashes":
            nursery.start_soon(crash)
        elif sequel == "has no room":
            await it.aws(
                "admin",
                "UpdateContainerInstancesState",
                containerInstances=list(it.runtimes),
                status="DRAINING",
            )
            for task in it.running():  # a drain keeps what has no other place
                await it.aws("admin", "StopTask", task=task.id)
        session = AsyncMock(**{"feed.return_value": feed, "require_cluster.return_value": feed.state})
        session.permissions.visible = lambda *_: bool
        with trio.fail_after(300):
            result = await wait_project(session, cluster=CLUSTER, name="shop")
        assert result["project"]["state"] == ("up" if sequel == "runs" else "failed")


@pytest.mark.parametrize("last_event", ["", "unable to place a task"])
async def test_a_wait_passes_a_service_that_runs_again_after_an_earlier_crash(
    tmp_path, autojump_clock, monkeypatch, last_event
):
    monkeypatch.setattr("cluster.deployments.projects.why_unplaced", lambda _view: last_event)
    async with site(tmp_path) as it:
        await it.apply(member("web"))
        await it.end("web", 3)
        assert "1 task of shop-web:1 failed" in progress_lines(it.shared.state, CLUSTER, ["shop-web"])[0]
        project = (await it.command("admin", "WaitProject", name="shop"))["project"]
        assert (project["state"], project["members"][0]["health"]) == ("up", "recovering")


async def test_waiting_ends_when_all_is_up_or_one_has_failed(tmp_path, autojump_clock):
    members = member("seed", restart=ONCE), member("web", after={"seed": "SUCCEEDED"}, restart=ONCE)
    async with site(tmp_path) as it:
        await it.apply(*members)
        waiting = await it.command("admin", "WaitProject", name="shop")
        assert "project" not in waiting and waiting["progress"].startswith("shop-web: waits for service")
        await it.end("seed", 3)
        failure = (await it.command("admin", "WaitProject", name="shop"))["failure"]
        assert failure.startswith("seed: ") and "code 3" in failure
        assert await it.apply(*members) == {"shop-seed": "update"}
        await it.end("seed", 0)
        assert (await it.command("admin", "WaitProject", name="shop"))["project"]["state"] == "up"
        assert await it.apply(*members) == {} and len(it.running()) == 1
        assert progress_lines(it.shared.state, CLUSTER, ["shop-seed"]) == ["shop-seed: finished"]
        await it.aws("admin", "DeleteService", service="shop-web", force=True)
        assert (await it.row())["failure"] == "web: it was deleted"


async def test_a_restart_does_not_wait_for_a_service_that_has_failed(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("seed", restart=ONCE), member("web", after={"seed": "SUCCEEDED"}))
        await it.end("seed", 3)
        restart = {"forceNewDeployment": True}
        said = await it.command("admin", "UpdateService", name="shop-web", changes=restart, wait=True)
        assert said["failure"].endswith("service shop-seed to succeed, but it exited with code 3")


async def test_a_service_that_is_not_the_projects_is_left_alone(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("db"), name="shop-admin")
        with pytest.raises(Refused, match="shop-admin-db exists, and belongs to project shop-admin"):
            await it.apply(member("web"), member("admin-db"))
        assert not it.shared.state.definition("shop-web")
        await it.merged("shop-web", ("web", [], {}), deploymentConfiguration={})
        with pytest.raises(Refused, match="shop-web exists, and belongs to no project"):
            await it.apply(member("web"))
        await it.merged("shop-old", ("old", [], {}))
        assert await it.apply(member("new")) == {"shop-new": "create"}
        assert "shop-old is left alone" in it.said["notes"][0] and len(it.running()) == 4


async def test_a_project_needs_the_rights_of_its_changes_and_is_charged(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        assert await it.apply(member("a"), by="looker", dry_run=True)
        with pytest.raises(Refused, match="RegisterTaskDefinition"):
            await it.apply(member("a"), by="looker")
        await it.apply(member("a"), member("b"), by="maker")
        with pytest.raises(Refused, match="DeleteService"):
            await it.apply(member("a"), by="maker")
        with pytest.raises(Refused, match="DeleteService"):
            await it.command("maker", "DeleteProject", name="shop")
        with pytest.raises(Refused, match="UpdateService"):
            await it.apply(member("a", restart=ONCE), member("b"), by="looker")
        with pytest.raises(Refused, match="GetParameters"):
            await it.apply(member("a", secrets=[{"name": "A", "valueFrom": "/a"}]), member("b"), by="maker")

        await it.apply(member("a"), name="data", by="data")
        assert (it.service("data-a").team, it.service("data-a").confined) == ("data", True)
        with pytest.raises(Refused, match="shares this cluster's machines"):
            await it.apply(member("a", privileged=True), name="data", by="data")
        for name in ("data", "shop", "other"):
            with pytest.raises(Refused, match="not authorized"):
                await it.apply(member("z"), name=name, by="zebra")
        with pytest.raises(Refused, match=r"has no project data, nor any other"):
            await it.command("zebra", "DeleteProject", name="data")
        assert [each["project"] for each in (await it.command("data", "ListProjects"))["projects"]] == [
            "data"
        ]
        await it.apply(member("a"), member("b"), name="data")
        assert it.service("data-b").team == "data" == (await it.row("data"))["team"]
        with pytest.raises(Refused, match="is charged to team data"):
            await it.apply(member("c"), name="data", team="zebra")
        await it.command("data", "DeleteProject", name="data")


async def test_a_spec_that_is_wrong_is_refused_with_its_place(tmp_path, autojump_clock):
    other = json.loads(spec("shop", member("a")))
    other["members"][0]["service"]["serviceName"] = "bank"
    null = json.loads(spec("shop", member("a")))
    null["members"][0]["service"]["deploymentConfiguration"] = None
    async with site(tmp_path) as it:
        for text, words in {
            "[]": "expected a JSON object",
            "{": "Expecting",
            '{"name": "shop"}': "members",
            spec("a/b", member("a")): "project 'a/b'",
            spec("shop"): "1 to 100 services",
            spec("shop", member("a"), member("a")): "would both be service shop-a",
            spec("shop", member("a", after={"b": "STARTED"})): "cannot wait for shop-b",
            spec("shop", member("a", count="two")): "shop-a: desiredCount",
            spec("shop", member("a", image=7)): r"shop-a: containerDefinitions\[0\].image",
            spec("shop", member("a", colour=1)): "colour",
            json.dumps(other): "must be shop-a",
            json.dumps(null): "a: deploymentConfiguration is null",
        }.items():
            with pytest.raises(Refused, match=words):
                await it.command("admin", "ApplyProject", spec=text)
        assert not it.shared.state.services(CLUSTER)


@always_two
async def test_a_renamed_writer_waits_for_a_machine_that_is_away(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("db", writes=["/data"]))
        await it.agents["c"].kill()
        await it.start("d")
        assert await it.apply(member("pg", writes=["/data"])) == {"shop-pg": "create", "shop-db": "remove"}
        await trio.sleep(25)
        assert it.service("shop-db").status is ServiceStatus.INACTIVE  # its task was given up, and runs on
        assert await it.apply(member("pg", writes=["/data"])) == {}
        await it.apply(member("pg", writes=["/data"], command=["y"]))
        await it.apply(member("sql", writes=["/data"]))
        assert it.writers("/data") == ["shop-db/db"]
        assert "start the agent of instance i-c" in (await it.row())["members"][0]["health_reason"]
        await it.start("c")
        await trio.sleep(SETTLED_S)
        assert it.writers("/data") == ["shop-sql/sql"]

        [task] = it.running()
        await it.agents[task.instance[2:]].kill()
        await it.apply(member("last", writes=["/data"]))
        await it.aws("admin", "DeregisterContainerInstance", containerInstance=task.instance, force=True)
        await trio.sleep(SETTLED_S)
        assert it.running("shop-last")


@always_two
async def test_data_that_moves_between_members_does_not_move_back_by_itself(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("a", writes=["/data"]), member("b"))
        await it.apply(member("b", writes=["/data"]), member("a", after={"b": "STARTED"}))
        assert it.writers("/data") == ["shop-b/b"] and (await it.row())["state"] == "up"
        with pytest.raises(Refused, match="would write to /data, as service shop-b does"):
            await it.aws("admin", "UpdateService", service="shop-a", taskDefinition="shop-a:1")


@pytest.mark.parametrize("order", [("web", "db"), ("db", "web")])
async def test_a_merged_service_is_split_and_never_fallen_back_on(tmp_path, autojump_clock, order):
    ports = {"portMappings": [{"containerPort": 80}]}
    containers = {"web": ("web", [], ports), "db": ("db", ["/data"], {})}
    exposed = {"targetGroupArn": "arn:aws:elasticloadbalancing:us-east-1:0:targetgroup/g/1"}
    exposed |= {"containerName": "web", "containerPort": 80}
    first = f"shop-{order[0]}"
    members = member("db", writes=["/data"]), member("web", after={"db": "STARTED"}, **ports)
    async with site(tmp_path) as it:
        await accept(it.shared.here, "unknown-target-groups")
        await it.merged(first, *map(containers.get, order), loadBalancers=[exposed])
        assert await it.apply(*members) == {first: "update", f"shop-{order[1]}": "create"}
        assert it.writers("/data") == ["shop-db/db"] and len(it.running()) == 2
        assert [each.to_map() for each in it.service("shop-web").load_balancers] == [exposed]
        assert not it.service("shop-db").load_balancers
        assert await it.apply(*members) == {}
        with pytest.raises(Refused, match="Change the Compose file"):
            await it.command("admin", "RollBackService", name=first)
        await it.apply(members[0], settle=False)
        assert it.said["notes"] == ["service shop-web was exposed: its routes now lead nowhere"]


async def test_moving_over_warns_of_the_data_in_an_images_volume(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.merged("shop-db", ("db", ["/data"], {}))
        db = member("db", writes=["/data"], dockerLabels={"io.synod.runtime": "container"})
        await it.apply(db, settle=False)
        assert any("shop-db wrote to an image's VOLUME" in note for note in it.said["notes"])
        await it.apply(db, settle=False)
        assert not any("VOLUME" in note for note in it.said["notes"])


async def test_a_split_that_fails_does_not_bring_the_merged_task_back(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.merged("shop-web", ("web", [], {}), ("db", ["/data"], {}))
        await it.apply(member("db", writes=["/data"]), member("web", memoryReservation=5000))
        await trio.sleep(30)
        assert it.writers("/data") == ["shop-db/db"] and not it.running("shop-web")


async def test_a_database_that_was_scaled_away_for_a_merge_runs_again(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.merged("shop-db", ("db", ["/data"], {}), count=0)
        await it.merged("shop-app", ("app", [], {}), ("db", ["/data"], {}))
        await it.apply(member("db", writes=["/data"], command=["y"]), settle=False)
        assert "shop-app" in awaited(it.shared.state, it.shared.state.service(CLUSTER, "shop-db")).reason
        await trio.sleep(SETTLED_S)
        assert it.writers("/data") == ["shop-db/db"] and len(it.running()) == 1


async def test_a_host_path_inside_another_is_the_same_data(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("a", writes=["/data"]), member("b"), member("c"))
        moved = member("a"), member("b", writes=["/data/db"]), member("c", writes=["/database"])
        await it.apply(*moved, settle=False)
        assert [each.service for each in it.service("shop-b").starts_after] == ["shop-a"]
        assert not it.service("shop-c").starts_after
        with pytest.raises(Refused, match="would write to /data, as service shop-b does"):
            await it.aws("admin", "UpdateService", service="shop-a", taskDefinition="shop-a:1")
        await it.merged("shop-old", ("old", ["/database/x"], {}))
        assert await it.apply(*moved) == {"shop-old": "remove"}


async def test_an_earlier_service_without_any_default_is_known_by_its_start_first(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.merged("shop-web", ("web", [], {}), deploymentConfiguration={})
        await it.command("admin", "ApplyProject", spec=spec("shop", member("web"), startFirst=["web"]))
        assert it.service("shop-web").project == "shop"


async def test_a_tenant_cannot_take_a_name_that_only_its_services_own(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.command("admin", "PutQuota", team="data-lake")
        with pytest.raises(Refused, match="the project data must be named data-lake or data-lake-"):
            await it.apply(member("lake-a"), name="data", by="lake")


async def test_a_slow_start_is_not_cut_short_and_a_grace_set_by_hand_stays(tmp_path, autojump_clock):
    checked = {"healthCheck": {"command": ["CMD", "true"]}}
    slow = member("web", more={GRACE: GRACE_S}, **checked)
    async with site(tmp_path) as it:
        await it.apply(slow)
        [task] = it.running()
        for health in (HealthStatus.UNHEALTHY, HealthStatus.HEALTHY):
            it.runtimes[task.instance].set_health(task.id, "web", health)
            await trio.sleep(SETTLED_S)
        assert [each.id for each in it.running()] == [task.id] and (await it.row())["state"] == "up"
        await it.apply(member("web", **checked), settle=False)
        assert not it.service("shop-web").health_check_grace_period_seconds
        await it.aws("admin", "UpdateService", service="shop-web", **{GRACE: 7})
        await it.apply(slow, settle=False)
        assert it.service("shop-web").health_check_grace_period_seconds == 7


async def test_waiting_for_apps_follows_their_order_and_ends_with_a_failure(tmp_path, autojump_clock):
    check = {"protocol": "COMMAND", "command": {"value": "true"}}
    small = {"cmd": "x", "cpus": 0.01, "mem": 8, "ports": [], "constraints": [["mesos", "LIKE", "yes"]]}
    apps = [{"id": "db", "healthChecks": [check], **small}, {"id": "web", "dependencies": ["db"], **small}]
    async with site(tmp_path) as it:
        await it.start("m", mesos="yes", runtime="process", **{MESOS_SANDBOXES.attribute: ""})
        await it.command("admin", "ApplyApps", documents={"f": json.dumps({"id": "/g", "apps": apps})})
        await trio.sleep(SETTLED_S)
        assert "failure" not in await it.command("admin", "WaitApps", names=["/g/web"])
        [task] = it.running()
        runtime = it.runtimes[task.instance]
        for health, failure in ((HealthStatus.HEALTHY, ""), (HealthStatus.UNHEALTHY, "app /g/db is not up")):
            for _ in range(10):
                runtime.set_health(task.id, task.status.containers[0].name, health)
                await trio.sleep(SETTLED_S if failure == "" else 0.1)
            said = await it.command("admin", "WaitApps", names=["/g/db", "/g/web"])
            assert said["failure"].partition(":")[0] == failure


async def test_a_wait_passes_an_app_that_runs_again_after_an_earlier_crash(tmp_path, autojump_clock):
    app = {"id": "/web", "cmd": "x", "cpus": 0.01, "mem": 8, "constraints": [["mesos", "LIKE", "yes"]]}
    async with site(tmp_path) as it:
        await it.start("m", mesos="yes", runtime="process", **{MESOS_SANDBOXES.attribute: ""})
        await it.command("admin", "ApplyApps", documents={"f": json.dumps(app | {"ports": []})})
        await trio.sleep(2 * SETTLED_S)
        [task] = it.running()
        it.runtimes[task.instance].finish(task.id, task.status.containers[0].name, exit_code=3)
        await trio.sleep(SETTLED_S)
        assert (await it.command("admin", "WaitApps", names=["/web"]))["failure"] == ""


async def test_a_pasted_file(tmp_path, autojump_clock):
    text = "services: {web: {image: nginx, environment: {A: $UNSET}}}"
    async with shared_cluster(
        tmp_path, agents="a", schedulers=0, teams=()
    ) as it:  # a site's own agent counts as one with Docker
        said = await it.command("admin", "ApplyCompose", text=text, name="shop", dry_run=True)
        assert [step["name"] for step in said["steps"]] == ["shop-web:1", "shop-web"]
        assert "UNSET is not set" in said["notes"][0] and "has Docker" in said["notes"][-1]
        for params, words in (
            ({"text": text}, "needs a `name:`"),
            ({"text": text, "name": "shop"}, "has Docker"),
            ({"text": "services: {a: {image: a, env_file: /a}}", "name": "shop"}, "pasted file"),
            ({"text": "services: [", "name": "shop"}, "the file:"),
            ({"text": "#" * 70_000}, "more than 64 KiB"),
            ({"text": "services: {a: {image: a, ports: [1-1000]}}", "name": "shop"}, "more than 3000 values"),
        ):
            with pytest.raises(Refused, match=words):
                await it.command("admin", "ApplyCompose", **params)


@pytest.mark.parametrize(
    ("runtime", "labels", "stays"),
    [("process", {}, True), ("docker", {}, False), ("docker", {"io.synod.runtime": "process"}, True)],
)
async def test_a_pasted_file_leaves_processes_as_they_are(tmp_path, autojump_clock, runtime, labels, stays):
    """Release 1.1.0 did not label the services of ``--processes``, and could run them in Docker."""
    async with site(tmp_path) as it:
        await it.start("d", runtime=runtime, label="d")
        on_d = {"placementConstraints": [{"type": "memberOf", "expression": "attribute:label == d"}]}
        await it.apply(member("web", dockerLabels=labels, more=on_d))
        text = "services: {web: {image: x, command: [y]}}"
        said = await it.command("admin", "ApplyCompose", text=text, name="shop", dry_run=True)
        assert any("runs as processes, and stays so" in note for note in said["notes"]) is stays


@pytest.mark.parametrize("count", [0, 1, 2])
async def test_a_service_stays_where_it_has_written_its_host_path(tmp_path, autojump_clock, count):
    anchor = host_paths_name("shop")
    volume = {"scope": "shared", "autoprovision": True, "labels": {PINNED: YES}}

    def db(expression):
        def of(project):
            made = member("db", writes=["/srv"], count=1)(project)
            made["definition"]["volumes"].append({"name": anchor, "dockerVolumeConfiguration": volume})
            made["definition"]["placementConstraints"] = [{"type": "memberOf", "expression": expression}]
            return made

        return of

    async with site(tmp_path) as it:
        await it.start("d", label="d")
        await it.start("e", label="e", empty="")
        apart = [{"type": "distinctInstance"}, {"type": "memberOf", "expression": "attribute:empty !exists"}]
        await it.merged("shop-db", ("db", ["/srv"], {}), count=count, placementConstraints=apart)
        hosts, anywhere = {task.instance for task in it.running()}, "attribute:here exists"
        for expression in {0: [anywhere], 1: [], 2: [anywhere, "attribute:label == e"]}[count]:
            with pytest.raises(Refused, match="without the data"):
                await it.apply(db(expression))
        await it.apply(db(anywhere if count == 1 else "attribute:label == d"), settle=False)
        await it.shared.here.feed.until(lambda _: it.service("shop-db").project)
        home = it.shared.state.volume(CLUSTER, anchor)
        assert {home.record.instance} == (hosts if count == 1 else {"i-d"})


def test_host_paths_overlap_inside_and_around_each_other():
    paths = ["/", "/a", "/a/b", "/a/b/c", "/a/c", "/a-b", "/ab", "/b", "volume a"]
    for own in itertools.combinations(paths, 3):
        for path in map(PurePosixPath, paths):
            expected = any(path.is_relative_to(it) or PurePosixPath(it).is_relative_to(path) for it in own)
            assert (str(path) in Overlapping(own)) == expected, (path, own)


async def test_a_pasted_file_is_parsed_off_the_event_loop(monkeypatch):
    def load(*_):
        raise ValueError(f"on the loop: {trio.lowlevel.in_trio_task()}")

    monkeypatch.setattr("synod.commands.projects.load", load)
    with pytest.raises(Misused, match="on the loop: False"):
        await apply_compose(AsyncMock(), cluster=CLUSTER, text="")


async def test_an_anonymous_volume_that_may_start_empty_is_named(tmp_path, autojump_clock):
    merged = definition("shop-web", ("web", [], {}), ("db", ["/db--d"], {}))
    merged["volumes"] = [{"name": "db--d", "host": {}}]
    text = "services: {db: {image: x, volumes: [/d]}}"
    async with site(tmp_path) as it:
        await it.aws("admin", "RegisterTaskDefinition", **merged)
        params = {"desiredCount": 0, "deploymentConfiguration": STOP_FIRST}
        await it.aws("admin", "CreateService", serviceName="shop-web", taskDefinition="shop-web", **params)
        said = await it.command("admin", "ApplyCompose", text=text, name="shop", dry_run=True)
        assert any("no task of shop-web runs" in note for note in said["notes"])


async def test_a_project_does_not_start_beside_its_former_self(tmp_path, autojump_clock):
    async with site(tmp_path) as it:

        async def apply(former):
            await it.command("admin", "ApplyProject", spec=spec("new", member("db"), formerNames=[former]))

        await it.merged("shop-db", ("db", ["/data"], {}))
        for _ in ("as that release left it", "moved over"):
            with pytest.raises(Refused, match="empty volumes beside service shop-db"):
                await apply("shop")
            await it.apply(member("db", writes=["/data"]))
        await apply("other")
        await apply("shop")  # the new one is there now


async def test_the_second_releases_waits_outlast_failures(tmp_path, autojump_clock, monkeypatch):
    """They show the trouble, and succeed once the tasks are healthy. Only ``fail_fast`` gives up."""
    monkeypatch.setattr("tests.support.api.tenants.STREAM_S", 100)
    async with site(tmp_path) as it:
        await it.apply(member("web", healthCheck={"command": ["CMD", "true"]}))
        deployment = {"deployment": it.service("shop-web").primary.id, "quiet": True}
        failures = []

        async def wait(operation, **params):
            said = await it.command("admin", operation, name="shop-web", **params)
            failures.append(said["failure"])

        async def judge(health):
            [task] = it.running()
            it.runtimes[task.instance].set_health(task.id, "web", health)
            await trio.sleep(SETTLED_S)

        await judge(HealthStatus.UNHEALTHY)
        await wait("WaitDeployment", **deployment, fail_fast=True)
        assert "health checks" in failures.pop()
        assert "health checks" in progress_lines(it.shared.state, CLUSTER, ["shop-web"])[0]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: wait("WaitDeployment", **deployment))
            nursery.start_soon(lambda: wait("RollBackService", to="shop-web:1", wait=True))
            await trio.sleep(1)
            await judge(HealthStatus.UNHEALTHY)
            await judge(HealthStatus.HEALTHY)
        assert failures == [""] * 2


@pytest.mark.parametrize("health", [HealthStatus.HEALTHY, HealthStatus.UNHEALTHY])
async def test_scaling_waits_for_the_added_tasks_health(tmp_path, autojump_clock, monkeypatch, health):
    monkeypatch.setattr("tests.support.api.tenants.STREAM_S", 100)
    async with site(tmp_path) as project:
        await project.apply(member("web", healthCheck={"command": ["CMD", "true"]}))
        [first], failures = project.running(), []
        project.runtimes[first.instance].set_health(first.id, "web", HealthStatus.HEALTHY)
        await trio.sleep(SETTLED_S)

        async def scale():
            params = {"name": "shop-web", "changes": {"desiredCount": 2}, "wait": True}
            failures.append((await project.command("admin", "UpdateService", **params))["failure"])

        async with trio.open_nursery() as nursery:
            nursery.start_soon(scale)
            await trio.sleep(SETTLED_S)
            [added] = [task for task in project.running() if task.id != first.id]
            assert not failures
            project.runtimes[added.instance].set_health(added.id, "web", health)
        assert ("health checks" in failures[0]) is (health is HealthStatus.UNHEALTHY)


def labelled(name):
    plain = member(name, portMappings=[{"containerPort": 80}])
    return lambda project: plain(project) | {"https": "shop.example"}


async def test_a_dropped_service_passes_its_label_on_without_a_warning(tmp_path, autojump_clock):
    async with site(tmp_path) as shop:
        await shop.apply(labelled("old"))
        await shop.apply(labelled("new"))
        assert "nowhere" not in str(shop.said["notes"])
        assert ["shop-new" in group for group in shop.shared.state.target_groups] == [True]


async def test_no_canary_starts_beside_the_writer_of_a_host_path(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("db", writes=["/data"]))
        with pytest.raises(Refused, match="the tasks write to /data"):
            await it.aws("admin", "UpdateService", service="shop-db", deploymentConfiguration=CANARY)


@pytest.mark.parametrize("meanwhile", ["a canary is rolled back", "a canary runs", "a task exits"])
async def test_a_project_is_rolled_back_by_one_release_whatever_happened_to_that(
    tmp_path, autojump_clock, meanwhile
):
    async with site(tmp_path) as it:
        for release in "12":
            await it.apply(member("web", command=[release]), member("side", restart=ONCE))
        if meanwhile == "a task exits":
            await it.end("side", 1)
        else:
            await it.aws("admin", "UpdateService", service="shop-web", deploymentConfiguration=CANARY)
            await it.command("admin", "EditService", name="shop-web", edits={"command": ["canary"]})
            await trio.sleep(SETTLED_S)
        if meanwhile == "a canary is rolled back":
            await it.command("admin", "RollBackService", name="shop-web")
            await trio.sleep(SETTLED_S)
        await it.apply(member("web", command=["3"]))
        await it.command("admin", "RollBackProject", name="shop")
        record = it.shared.state.definition(it.service("shop-web").task_definition).record
        assert record.container_definitions[0].command == ("2",)


async def test_no_service_is_renamed_to_one_that_no_machine_takes(tmp_path, autojump_clock):
    nowhere = {"placementConstraints": [{"type": "memberOf", "expression": "attribute:rack == x"}]}
    async with site(tmp_path) as it:
        await it.apply(member("db", writes=["/data"]))
        with pytest.raises(Refused, match="no machine takes service shop-sql"):
            await it.apply(member("sql", writes=["/data"], more=nowhere))
        assert it.writers("/data") == ["shop-db/db"]


async def test_after_a_rollback_a_change_is_shown_against_what_runs(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        for release in "12":
            await it.apply(member("web", command=[release]))
        await it.command("admin", "RollBackService", name="shop-web")
        await it.apply(member("web", command=["3"]), dry_run=True, settle=False)
        assert [change["before"] for change in it.said["steps"][0]["changes"]] == [["1"]]


async def test_taking_back_a_release_that_still_waits_for_another_restarts_nothing(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await it.apply(member("web"))
        running = it.running("shop-web")
        await it.apply(
            member("seed", restart=ONCE), member("web", command=["y"], after={"seed": "SUCCEEDED"})
        )
        await it.apply(member("web"))
        assert it.running("shop-web") == running and (await it.row())["state"] == "up"


async def test_a_restart_that_still_waits_survives_another_update_of_its_cause(tmp_path, autojump_clock):
    web = member("web", after={"seed": "SUCCEEDED"}, restarts_with=["seed"])
    async with site(tmp_path) as it:
        await it.apply(member("seed", restart=ONCE), web)
        await it.end("seed", 0)
        [first] = it.running("shop-web")
        for command in ("mistyped", "corrected"):
            await it.apply(member("seed", restart=ONCE, command=[command]), web)
        await it.end("seed", 0)
        [second] = it.running("shop-web")
        assert second.id != first.id
