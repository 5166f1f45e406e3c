"""A cluster that teams share, on virtual time, behind the API's real gate."""

import json
import random
from contextlib import aclosing, asynccontextmanager
from unittest import mock
from urllib.parse import quote

import trio
from botocore.awsrequest import AWSRequest

from cluster.containers.confinement import CONFINES
from cluster.feed import share
from cluster.fit.demands import JOB_DIRECTORIES, MESOS_SANDBOXES
from journal.program.logs import get_logger
from schedulers.main import KINDS, controllers
from synod import commands
from synod.api.auth.limits import Shares
from synod.api.auth.policy.builtin import allow
from synod.api.auth.policy.principals import AccessKey, Attached, User, user_key
from synod.api.core.app import App
from synod.api.core.calls import Api
from synod.api.core.live import LiveState
from synod.api.core.settings import ApiSettings
from synod.api.ecs.arns import EcsArns
from synod.api.logs.leaving import empty_of_logs
from synod.api.stream.hub import Hub
from synod.api.stream.route import Stream
from synod.server.services import SERVICES, routes
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.support.api import signed
from tests.support.api.callers import call_of, signed_by
from tests.support.controllers import run_controllers

MEMBERS = {"data": ("data",), "zebra": ("zebra",), "both": ("data", "zebra"), "owner": (CLUSTER,)}
"""The teams of each user. There is also ``admin``."""


class Refused(Exception):
    """The text of an error."""


def allowing(*actions):
    return Attached(name="own", document={"Version": "2012-10-17", "Statement": [allow(actions)]})


STREAM_S = 3
"""How long an answer is read."""


async def read(reply):
    said = reply.body
    if reply.stream is not None:
        async with aclosing(reply.stream):
            with trio.move_on_after(STREAM_S):
                async for piece in reply.stream:
                    said += piece
    return said.decode()


class Shared:
    def __init__(self, here, app, hub):
        self.here, self.app, self.hub, self.notes = here, app, hub, []

    @property
    def state(self):
        return self.app.api.live.state

    async def aws(self, caller, action, **params):
        name, _, operation = action.rpartition(":")
        service = next(each for each in SERVICES if each.name == (name or "ecs"))
        reply = await self.app.respond(call_of(caller, service, operation, params))
        if reply.status >= 300:
            raise Refused(reply.body.decode())
        return json.loads(reply.body)

    async def command(self, caller, operation, **params):
        """Return an operation's parts and its result, merged."""
        path, text = (
            f"http://api.example{commands.PATH}synod/{operation}",
            json.dumps({"cluster": CLUSTER, **params}),
        )
        is_read = operation.startswith(commands.READS)
        asked = (
            AWSRequest("GET", f"{path}?params={quote(text)}")
            if is_read
            else AWSRequest("POST", path, data=text.encode())
        )
        merged, self.notes = {}, []
        for line in map(
            json.loads, (await read(await self.app.respond(signed_by(caller, "synod", asked)))).splitlines()
        ):
            if "message" in line:
                raise Refused(line["message"])
            self.notes += [line["note"]] if "note" in line else []
            merged |= line.get("part") or line.get("result") or {}
        return merged

    async def quota(self, team, **share):
        return await self.command("admin", "PutQuota", team=team, **share)

    async def define(self, family, caller="admin", container=None, **more):
        main = {"name": "main", "command": ["x"], "image": "x", "cpu": 10, "memory": 10, **(container or {})}
        await self.aws(caller, "RegisterTaskDefinition", family=family, containerDefinitions=[main], **more)

    async def run(self, caller, family, **more):
        """Return the record of a new task, and its id."""
        answer = await self.aws(caller, "RunTask", taskDefinition=family, **more)
        assert not answer["failures"], answer
        return self.state.task(CLUSTER, answer["tasks"][0]["taskArn"].rpartition("/")[2])

    async def until(self, condition):
        await self.here.now()
        await self.here.until(condition)
        await self.app.api.live.latest()


_statements = {}
_read_statements = Attached.statements


def _read_once(policy, builtin):
    if (key := policy.pack()) not in _statements:
        _statements[key] = _read_statements(policy, builtin)
    return _statements[key]


@mock.patch.object(Attached, "statements", _read_once)
def _users(others):
    users = signed.World(shares=Shares(1, 1_000_000, 64))
    policies = {name: Attached(name="team", clusters=own) for name, own in MEMBERS.items()}
    for name, policy in {**policies, "admin": Attached(name="admin")}.items():
        for key, record in signed.of_user(name, policy, name, "secret").items():
            users.copy.put(key, record)
    for name, attached in (others or {}).items():
        user = User(policies=tuple(attached), keys=(AccessKey(id=name),))
        records = signed.of_user(name, attached[0], name, "secret")
        for key, record in {**records, user_key(name): signed.record(user.pack())}.items():
            users.copy.put(key, record)
    return users


@asynccontextmanager
async def shared_cluster(
    path, *, schedulers=1, confines=True, teams=("data", "zebra"), others=None, agents="ab", kinds=KINDS
):
    """With a machine for each of ``agents``. Each of ``teams`` has a share, and a family ``TEAM-f``.

    ``others``: further users, each with its policies. ``kinds``: of the schedulers.
    """
    users = _users(others)
    async with world(path) as here, share(here.journal) as feed, trio.open_nursery() as nursery:
        live, settings = LiveState(here.journal, feed), ApiSettings(allow_reset=True)
        parts = {"wall": trio.current_time, "rng": random.Random(1), "log": get_logger()}
        parts["empty_of_logs"] = empty_of_logs
        api = Api(settings=settings, journal=here.journal, live=live, teams=users.gate.teams, **parts)
        hub = Hub(here.journal, EcsArns(settings.region, settings.account), api.log)
        nursery.start_soon(live.run)
        nursery.start_soon(hub.run)
        for task in (task for each in SERVICES for task in each.background(api).tasks):
            nursery.start_soon(task)
        for _ in range(schedulers):
            nursery.start_soon(
                run_controllers, here.journal, controllers(kinds, grace_s=5, healthy_after_s=1)
            )
        for name in agents:
            attrs = {
                JOB_DIRECTORIES.attribute: "",
                MESOS_SANDBOXES.attribute: "",
                "runtime": "process",
                **({CONFINES: "docker"} if confines else {}),
            }
            running = await here.start_agent(memory_runtime(), name, attrs=attrs)
            running.agent.confines = attrs.get(CONFINES, "")
        await here.until_connected(len(agents))
        app = App(api, SERVICES, users.gate, routes=routes(api, feed, Stream(hub), nursery))
        made = Shared(here, app, hub)
        for team in teams:
            await made.quota(team)
            await made.define(f"{team}-f", team)
        yield made
        nursery.cancel_scope.cancel()
