"""Every call of Marathon's port by every kind of user, aimed at a tenant's app; and what tenants may run.

The calls come from the port's own list, so a new one is tried without a line here.
"""

import json
import re
from contextlib import asynccontextmanager

import pytest
import trio
from botocore.awsrequest import AWSRequest

from journal.http import Request
from journal.offers import prefix_range
from synod.api.auth.policy.principals import Attached, Principal
from synod.api.core.ports import port
from synod.api.marathon.port import CALLS, Port
from tests.agent.world import CLUSTER
from tests.support.api.callers import signed_by
from tests.support.api.marathon import app
from tests.support.api.tenants import Refused, allowing, read, shared_cluster

pytestmark = pytest.mark.slow

HIDDEN = "hidden"
ID = f"data/{HIDDEN}/web"
NOT_ZEBRAS = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Deny", "Action": "ecs:*", "Resource": "arn:aws:ecs:*:*:task-definition/zebra-*"}
    ],
}
OTHERS = {
    "reader": [Attached(name="read-only")],
    "scaler": [allowing("ecs:Describe*", "ecs:UpdateService")],
    "unread": [Attached(name="read-only"), Attached(name="deny", document=NOT_ZEBRAS)],
    "stranger": [Attached(name="team", clusters=("elsewhere",))],
}
CONSOLE_TASK = "http://api.example/_synod/console/tasks"
FOR_ANY_USER = r"v2/(pods|info|leader).*"


@asynccontextmanager
async def marathon(path):
    async with (
        shared_cluster(path, others=OTHERS, agents="a", kinds=["service"]) as it,
        trio.open_nursery() as nursery,
    ):
        served = Port(it.app.api, CLUSTER)
        nursery.start_soon(served.hub.run)
        it.respond = port(it.app, served.dialect)

        async def send(caller, method, target, body=None):
            data = b"" if body is None else json.dumps(body).encode()
            request = AWSRequest(method, f"http://api.example/{target}", data=data)
            return await it.respond(signed_by(caller, "synod", request))

        async def call(caller, method, target, body=None):
            reply = await send(caller, method, f"v2/{target}", body)
            if reply.status >= 300:
                raise Refused(f"{reply.status} {reply.body.decode()}")
            return json.loads(reply.body)

        it.send, it.call = send, call
        yield it
        nursery.cancel_scope.cancel()


async def prepare(it):
    """Give team data an app with a task, and a deployment that is stuck. Return paths that name them."""
    await it.call("data", "PUT", "groups/data?force=true", {"apps": [app(f"/{ID}", ports=[])]})
    await trio.sleep(1.5)
    stuck = await it.call("data", "PUT", f"apps/{ID}?force=true", {"mem": 9999})
    await trio.sleep(1.5)
    shown = (await it.call("data", "GET", f"apps/{ID}"))["app"]
    task, version = shown["tasks"][0]["id"], shown["version"]
    ends = ("", "/tasks", f"/tasks/{task}", "/restart", "/versions", f"/versions/{version}")
    return task, [
        *(f"v2/{kind}" for kind in ("apps", "tasks", "tasks/delete", "deployments", "queue")),
        *(f"v2/apps/{ID}{end}" for end in ends),
        *(f"v2/groups/data{end}" for end in ends),
        *(f"v2/deployments/{stuck['deploymentId']}", f"v2/queue/{ID}/delay"),
    ]


def body_of(method, path, task, caller):
    if path == "v2/tasks/delete":
        return {"ids": [task]}
    if method == "POST":
        new = f"/data/{HIDDEN}-{caller}-{path.split('/')[1]}"
        return app(new, instances=0) if "apps" in path else {"id": new}
    update = {"id": f"/{ID}", "mem": 7}
    return {"scaleBy": 2} if "groups" in path else [update] if path == "v2/apps" else update


async def records(it):
    return await it.here.journal.scan(*prefix_range(f"cluster/{CLUSTER}/".encode()))


async def who_gets_at(it, method, pattern, callers):
    """Return who is shown the app by a call, or changes anything with it."""
    found, task = set(), ""
    for caller in callers:
        if not task:
            task, paths = await prepare(it)
        path = next(path for path in paths if re.fullmatch(pattern, path))
        if method == "PUT" and "/versions/" in path:  # to the version before
            path = path.rpartition("/")[0]
            path += "/" + (await it.call("data", "GET", path.removeprefix("v2/")))[1]
        before = (await records(it)).items
        body = None if method in ("GET", "DELETE") else body_of(method, path, task, caller)
        reply = await it.send(caller, method, f"{path}?force=true", body)
        assert reply.status < 500, reply.body
        if method == "GET":
            is_shown = re.search(rf"{HIDDEN}|\d{{4}}-\d\d-\d\dT", reply.body.decode())
            found |= {caller} if reply.status == 200 and is_shown else set()
        elif (await records(it)).items != before or reply.status == 204:
            found.add(caller)
            task = ""
    return found


async def test_every_call_by_everybody_and_a_planted_hole(tmp_path, autojump_clock, monkeypatch):
    callers = ("zebra", "stranger", "reader", "data", "owner")
    async with marathon(tmp_path) as it:
        for method, pattern, _ in CALLS:
            if not re.fullmatch(FOR_ANY_USER, pattern):
                wanted = {"data", "owner", "reader"} if method == "GET" else {"data", "owner"}
                if method in ("POST", "PUT", "PATCH") and not re.search("restart|delete", pattern):
                    # The family is data's by its name, so the cluster's own team cannot add to it.
                    assert await who_gets_at(it, method, pattern, callers[:4]) == {"data"}, (method, pattern)
                else:
                    assert await who_gets_at(it, method, pattern, callers) == wanted, (method, pattern)
        for path in ("/v2/apps", "/v2/info", "/v2/events"):
            assert (await it.respond(Request("GET", path))).status in (401, 403)
        assert (await it.respond(Request("GET", "/ping"))).body == b"pong"

        monkeypatch.setattr(Principal, "may", lambda *_: True)
        assert await who_gets_at(it, "GET", "v2/apps", ["zebra"]) == {"zebra"}


async def test_events_reach_only_those_who_may_see_the_app(tmp_path, autojump_clock):
    async with marathon(tmp_path) as it:
        streams = {
            caller: await it.send(caller, "GET", "v2/events") for caller in ("data", "zebra", "stranger")
        }
        filtered = await it.send("reader", "GET", "v2/events?event_type=deployment_success")
        await it.call("data", "POST", "apps", app(ID))
        await trio.sleep(5)
        heard = {
            caller: set(re.findall(r"event: (\w+)", await read(reply))) for caller, reply in streams.items()
        }
        assert heard["data"] >= {"api_post_event", "status_update_event", "deployment_success"}
        assert heard["zebra"] == heard["stranger"] == set()
        assert re.findall(r"event: (\w+)", await read(filtered)) == ["deployment_success"]


async def test_a_tenants_app_is_charged_and_confined_and_a_role_names_a_team(tmp_path, autojump_clock):
    def payer(name):
        service = it.state.service(CLUSTER, name).service
        return service.team, service.confined

    volume = {"type": "MESOS", "volumes": [{"containerPath": "/mnt", "hostPath": "/srv"}]}
    async with marathon(tmp_path) as it:
        await it.call("data", "POST", "apps", app("/data/web", role="slave_public"))
        await it.call("admin", "POST", "apps", app("/data/ops", role="data", instances=2))
        await it.call("admin", "POST", "apps", app("/own", role="*"))
        assert [payer(name) for name in ("data--web", "data--ops", "own")] == [
            ("data", True),
            ("data", False),
            ("", False),
        ]
        for caller, id, fields, refusal in (
            ("data", "data/a", app("/data/a", container=volume), "403 .* cannot use host path"),
            ("data", "data/a", app("/data/a", role="zebra"), "403 .* not a member of team zebra"),
            ("data", "zebra/a", app("/zebra/a"), "403 .* not authorized"),
            ("data", "data/web", {"user": "root"}, "403 .* cannot use user"),
            ("admin", "data/web", {"container": volume}, "403 .* cannot use host path"),
            ("admin", "data/web", {"role": "zebra"}, "422 .* cannot move to another team"),
            ("data", "data/ops", {"instances": 3}, "403 .* is not confined"),
            ("reader", "own", {}, "403 .* ecs:UpdateService"),
            ("stranger", "", [], "403 .* ecs:UpdateService"),
            ("scaler", "own", {"cmd": "other"}, "403 .* ecs:RegisterTaskDefinition"),
        ):
            with pytest.raises(Refused, match=refusal):
                await it.call(caller, "PUT", f"apps/{id}?force=true", fields)
        with pytest.raises(Refused, match="is not confined"):
            await it.call("data", "POST", "apps/data/ops/restart?force=true")
        await trio.sleep(1.5)  # virtual: until it has a task to kill
        with pytest.raises(Refused, match="ecs:StopTask"):
            await it.call("scaler", "DELETE", "apps/own/tasks?scale=true&force=true")
        await it.call("scaler", "PUT", "apps/own?force=true", {"instances": 2})
        await it.call("data", "PUT", "apps/data/ops?force=true", {"instances": 1})
        await it.call("data", "PUT", "apps/data/ops?force=true", {"cmd": "mine"})
        assert payer("data--ops") == ("data", True)

        await it.call("data", "DELETE", "groups/?force=true")
        assert [each["id"] for each in (await it.call("admin", "GET", "apps"))["apps"]] == ["/own"]


async def test_a_tenant_cannot_use_up_the_apps_or_the_service_ports(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.marathon.change.APPS_MAX", 4)
    monkeypatch.setattr("synod.api.marathon.change.SERVICE_PORTS", range(10_000, 10_010))
    async with marathon(tmp_path) as it:
        with pytest.raises(Refused, match="its share of the 10 service ports"):
            await it.call("data", "POST", "apps", app("/data/a", ports=[0] * 6))
        for id in ("/data/a", "/data/b"):
            await it.call("data", "POST", "apps", app(id))
        with pytest.raises(Refused, match="its share of the 4 apps"):
            await it.call("data", "POST", "apps", app("/data/c"))
        await it.call("admin", "POST", "apps", app("/own"))
        await it.call("data", "PUT", "apps/data/a?force=true", {"cmd": "other"})


async def test_an_app_shows_no_definition_that_its_caller_may_not_read(tmp_path, autojump_clock):
    async with marathon(tmp_path) as it:
        await it.call("data", "POST", "apps", app("/data/web", instances=0))
        await it.define("zebra-own", "zebra", {"environment": [{"name": "A", "value": HIDDEN}]})
        streams = [await it.send(caller, "GET", "v2/events") for caller in ("data", "reader")]
        await it.aws("admin", "UpdateService", service="data--web", taskDefinition="zebra-own")
        assert HIDDEN in json.dumps(await it.call("reader", "GET", "apps"))
        assert (await it.call("unread", "GET", "apps"))["apps"] == []
        for path in ("apps", "groups", "apps/data/*"):
            assert HIDDEN not in json.dumps(await it.call("data", "GET", path))
        for method, body in (("GET", None), ("PATCH", {"mem": 9})):
            with pytest.raises(Refused, match=r"403 .*may not read the task definition zebra-own"):
                await it.call("data", method, "apps/data/web?force=true", body)

        # Scaling stores what runs as a version. Neither that nor a rollback may show it later.
        version = (await it.call("admin", "PUT", "apps/data/web?force=true", {"instances": 1}))["version"]
        stuck = await it.call("admin", "PUT", "apps/data/web?force=true", {"env": {}, "mem": 9999})
        assert (await it.call("data", "GET", "apps/data/web"))["app"]["mem"] == 9999
        for method, path, body in (
            ("GET", f"apps/data/web/versions/{version}", None),
            ("GET", f"groups/data/versions/{version}", None),
            ("PUT", "apps/data/web?force=true", {"version": version}),
            ("PUT", "groups/data?force=true", {"version": version}),
            ("DELETE", f"deployments/{stuck['deploymentId']}", None),
        ):
            with pytest.raises(Refused, match=r"403 .*may not read the task definition zebra-own"):
                await it.call("data", method, path, body)
        assert [HIDDEN in await read(reply) for reply in streams] == [False, True]


async def test_a_tenant_cannot_take_the_service_port_of_an_app_that_it_does_not_see(tmp_path, autojump_clock):
    async with marathon(tmp_path) as it:
        for id in ("/data/blue", "/data/green"):
            await it.call("data", "POST", "apps", app(id, ports=[9000]))
        with pytest.raises(Refused, match=r"409 .*service port 9000 of /zebra/a is in use"):
            await it.call("zebra", "POST", "apps", app("/zebra/a", ports=[9000]))
        await it.call("admin", "POST", "apps", app("/own", ports=[9000]))
        await it.call("data", "PUT", "apps/data/blue?force=true", {"cmd": "it keeps its own"})


async def test_nor_does_the_console_show_the_command_of_such_a_definition(tmp_path, autojump_clock):
    async with marathon(tmp_path) as it:
        await it.define("run-script", container={"command": [HIDDEN]})
        task = await it.run("admin", "run-script", tags=[{"key": "synod:team", "value": "data"}])
        for caller in ("data", "reader"):
            reply = await it.app.respond(
                signed_by(
                    caller, "synod", AWSRequest("GET", f"{CONSOLE_TASK}?cluster={CLUSTER}&id={task.id}")
                )
            )
            assert (reply.status, HIDDEN.encode() in reply.body) == (200, caller == "reader")
