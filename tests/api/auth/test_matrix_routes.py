"""Every route that is no AWS operation, by every kind of user, on a cluster with tasks: who gets at it?

A new route is held to the usual rule unless ``OTHERWISE`` names it.
"""

import json
import re
from contextlib import aclosing
from dataclasses import replace
from inspect import signature
from urllib.parse import quote

import pytest
import trio
from botocore.awsrequest import AWSRequest

from agent.store.request import Name, Operation
from cluster.feed import share
from cluster.records.bundles import Bundle
from cluster.storage.bundles import files_key
from journal.offers import Offer, Put
from synod import commands
from synod.api import ecs
from synod.api.auth.policy.principals import Attached, Principal, User, user_key
from synod.api.aws.errors import NO_SHARE
from synod.api.aws.requests import credential
from synod.api.core.app import RESET
from synod.api.core.routes import Visit
from synod.api.core.settings import FILES_PATH
from synod.api.ecs.arns import EcsArns
from synod.api.stream.hub import Hub
from synod.api.stream.route import Stream
from synod.commands.session import function_of
from synod.jobs.file import read_job
from synod.server.services import routes
from tests.agent.world import CLUSTER
from tests.support.api.blox_requests import of_blox
from tests.support.api.callers import CALLERS, USERS, guarded, signed_by
from tests.support.api.console import console
from tests.support.api.projects import member, spec
from tests.support.api.signed import basic

pytestmark = pytest.mark.slow


WRITERS = {"admin", "team"}
READERS = {*WRITERS, "reader"}
OTHERWISE = {
    "/console/?": set(CALLERS),  # static files
    "/v1/ping": set(USERS),
    ".*/terminal/(screen|type|close)": set(USERS),  # each finds only the terminals that it opened
    ".*/(balancers|traffic)": {*READERS, "other"},
    ".*/(nodes|commits)": {"admin", "reader"},
    ".*/teams": WRITERS,  # the one user there is the team's
    ".*/synod/(ListSecrets|ListRoutes|ConfigureAcme|ListAlarms|ListUnenforced)": {*READERS, "other"},
    ".*/synod/GetSecret": WRITERS,
    ".*/synod/Wait(Apps|Project|Tasks|Job|Run)": READERS,
    ".*/synod/(Put|Delete)Quota": {"admin"},
    ".*/synod/PutUnenforced": {"admin"},
    ".*/synod/[A-Za-z]+Pools?": {"admin"},
    ".*/synod/(BackUpVolume|(List|Stop)Backups|FindSnapshots|RestoreVolume|WaitBackup|ListVolumes)": {
        "admin"
    },
    "/_synod/image": WRITERS,
    RESET: {"admin"},
}
FILTERED = r".*/(events|session|teams)|/v1/(stream/.*|tasks|instances|environments)"
"""These answer every user, with only what it may see."""
REFUSED = f"is not authorized|{NO_SHARE}|Missing Authentication|token included in the request is invalid"


def by_password(respond):
    """Return what sends the key of a signed request as Basic authentication instead."""

    async def send(request):
        signed = credential(request)
        headers = {"host": request.headers["host"], **(basic(signed.access_key, "secret") if signed else {})}
        return await respond(replace(request, headers=headers))

    return send


async def gets_at(respond, caller, method, path, query="", body=b""):
    await trio.sleep(0.001)  # of two jobs with one name, a caller means the later one: its own
    reply = await respond(
        signed_by(caller, "synod", AWSRequest(method, f"http://api.example{path}?{query}", data=body))
    )
    said = reply.body
    if reply.stream is not None:
        async with aclosing(reply.stream):
            with trio.move_on_after(1):
                async for piece in reply.stream:
                    said += piece
    assert reply.status != 500, (path, said)
    if reply.status == 401:
        return False
    if reply.status == 405:
        return None
    if reply.status == 200 and re.fullmatch(FILTERED, path):
        return CLUSTER.encode() in said
    return reply.status < 400 or not re.search(REFUSED, said.decode())


async def deviations(asked):
    found, callers = {}, sorted(CALLERS, key=WRITERS.__contains__)  # who may delete comes last
    for respond, method, path, *more in asked:
        got = {caller: await gets_at(respond, caller, method, path, *more) for caller in callers}
        usual = READERS if method == "GET" else WRITERS
        wanted = next((who for paths, who in OTHERWISE.items() if re.fullmatch(paths, path)), usual)
        if got["admin"] is not None and (wrong := wanted ^ {caller for caller in got if got[caller]}):
            found[f"{method} {path}"] = wrong
    return found


def of_commands(app, task):
    """Yield a request for each operation of the command line."""
    size = {"cpu": 1, "memory": 1, "count": 1, "environment": {}, "command": ["true"]}
    given = {
        **size,
        "cluster": CLUSTER,
        "name": f"{CLUSTER}-x",
        "names": [f"{CLUSTER}-x"],
        "tasks": [task],
        "machines": ["m"],
        "port": 80,
        "stop_timeout_s": 1,
        "attributes": {},
        "reason": "",
        "deployment": "",
        "quiet": True,
        "changes": {},
        "stage": "A",
        "namespace": f"{CLUSTER}-x",
        "dimensions": {},
        "value": "eA==",
        "expression": "@daily",
        "timezone": "UTC",
        "overlap": "allow",
        "deadline": 1,
        "enabled": True,
        "region": "r",
        "account": "1",
        "runs": ["x"],
        "job": "x",
        "instance": "x",
        "run": "x",
        "digest": "a" * 64,
        "framework": "x",
        "documents": {"app.json": json.dumps({"id": f"{CLUSTER}-x", "cmd": "x", "instances": 0})},
        "text": "services: {b: {image: x, scale: 0}}",
        "spec": spec(f"{CLUSTER}-x", member("a", count=0)),
        "submission": read_job(b"tasks: {a: {command: 'true'}}", "x", "/x").to_params(),
    }
    called = [
        ("synod", name, {key: given[key] for key in signature(function_of(name)).parameters if key in given})
        for name in commands.OPERATIONS
    ]
    for _, name, params in called:
        if name in ("PutQuota", "DeleteQuota"):  # to others, a team is optional
            params["team"] = "x"
        if name == "CreateService":
            params["image"] = "x"
    for service, name, params in (*called, ("ecs", "StopTask", {"cluster": CLUSTER, "task": task})):
        path, text = f"{commands.PATH}{service}/{name}", json.dumps(params)
        if name.startswith(commands.READS):
            yield app.respond, "GET", path, f"params={quote(text)}"
        else:
            yield app.respond, "POST", path, "", text.encode()


async def an_upload(api, feed, task):
    """Return the request for files that the writers were asked to send."""
    instance = (await feed.until(lambda state: state.task(CLUSTER, task))).task(CLUSTER, task).instance
    name = Name(files_key(CLUSTER, "", "b" * 64), "", "b" * 64)
    await api.journal.put(name.key, Bundle(digest=name.digest, homes=(instance,), senders=(*WRITERS,)).pack())
    return name.request(Operation.PUT, instance).pack()


async def test_every_route_by_everybody_and_planted_holes(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setitem(USERS, "team", Attached(name="team", clusters=(CLUSTER, "f")))
    monkeypatch.setitem(USERS, "other", Attached(name="team", clusters=("db",)))
    async with console(tmp_path) as it, share(it.here.journal) as feed, trio.open_nursery() as nursery:
        api, task = it.app.api, await it.task()
        await api.journal.offer(Offer((Put(user_key("team"), User(policies=(USERS["team"],)).pack()),)))
        hub = Hub(api.journal, EcsArns(api.settings.region, api.settings.account), api.log)
        nursery.start_soon(hub.run)
        app = replace(guarded((ecs.SERVICE,)), api=api, routes=routes(api, feed, Stream(hub), nursery))
        about = f"cluster={CLUSTER}&id={task}&ids={task}&terminal=x&family={CLUSTER}-x"
        asked = [
            (app.respond, method, route.path, "after=0" if route.path.endswith("/events") else about)
            for route in app.routes
            for method in ("GET", "POST")
            if route.path not in (commands.PATH, FILES_PATH)
        ]
        asked.append((app.respond, "POST", FILES_PATH, about, await an_upload(api, feed, task)))
        asked += [(app.respond, "POST", RESET), *of_blox(app, hub, task), *of_commands(app, task)]
        asked += [(by_password(respond), *request) for respond, *request in of_blox(app, hub, task)]
        found = await deviations(asked)
        assert not found, str(found)

        monkeypatch.setattr(Principal, "may", lambda *_: True)
        monkeypatch.setattr(Visit, "require", lambda *_: None)
        found = await deviations(each for each in asked if each[2].endswith(("/events", "/terminal/open")))
        assert (
            "other" in found["GET /_synod/events"] and "reader" in found["POST /_synod/console/terminal/open"]
        )
        nursery.cancel_scope.cancel()
