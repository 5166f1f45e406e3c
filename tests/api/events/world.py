"""A journal and an API in one thread, on virtual time."""

import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from cluster.feed import share
from cluster.messages.offers import put_queue, start_counting
from cluster.messages.records import Envelope, Message, Queue, body_key
from cluster.records.events import OUTBOX, Delivery
from journal.offers import prefix_range
from journal.program.logs import get_logger
from schedulers.main import controllers
from synod.api.auth.policy.principals import ROOT
from synod.api.auth.policy.teams import Teams
from synod.api.aws.model import load
from synod.api.aws.shapes import answer, check
from synod.api.core.calls import Api, Call
from synod.api.core.live import LiveState
from synod.api.core.settings import ApiSettings
from synod.api.ecs.arns import EcsArns
from synod.api.events.regions import translated
from synod.api.stream.reading import read_after
from synod.server.services import SERVICES
from tests.agent.world import World, world
from tests.support.controllers import run_controllers

ARNS = EcsArns("us-east-1", "123456789012")
OURS = {"source": ["test"]}


class Site:
    def __init__(self, inner: World, live: LiveState) -> None:
        self.world = inner
        self.journal = inner.journal
        self.skipped_s = 0.0
        """How far the wall clock was put forward."""
        self.teams = Teams()
        self.api = Api(
            settings=ApiSettings(),
            journal=inner.journal,
            live=live,
            wall=lambda: trio.current_time() + self.skipped_s,
            rng=random.Random(1),
            log=get_logger(),
            teams=self.teams,
        )
        self.start = self.world.nursery.start_soon

    async def call(self, action: str, who=ROOT, **params: Any) -> Any:
        prefix, _, name = action.rpartition(":")
        service = next(one for one in SERVICES if one.name == (prefix or "events"))
        operation = load(service.name, service.version).operations[name]
        check(operation.input, params)
        await self.api.live.latest()
        call = Call(
            api=self.api, operation=name, params=params, arns=ARNS, here="", who=who, service=service.name
        )
        who.require(service.rights[name](call), ARNS.account)
        said = await service.handlers[name](call) or {}
        return operation.output and answer(operation.output, said)

    async def schedule(self, kind, **options) -> None:
        await run_controllers(self.journal, controllers([kind], **options), wall=self.api.wall)

    async def publish(self, *details: Any) -> None:
        entries = [
            {"Source": "test", "DetailType": "t", "Resources": ["r"], "Detail": json.dumps({"n": one})}
            for one in details
        ]
        assert (await self.call("PutEvents", Entries=entries))["FailedEntryCount"] == 0

    async def rule(self, name: str, *targets: Any, pattern: Any = OURS, who=ROOT, **params: Any) -> None:
        await self.call("PutRule", who, Name=name, **(params or {"EventPattern": json.dumps(pattern)}))
        named = [{"Id": f"t{number}", **target} for number, target in enumerate(targets)]
        assert (await self.call("PutTargets", who, Rule=name, Targets=named))["FailedEntries"] == []

    async def queue(self, name: str) -> dict[str, Any]:
        await self.journal.offer_many([start_counting(), put_queue(Queue(name=name, store=name))])
        return {"Arn": ARNS.arn("sqs", name)}

    async def task_target(self) -> dict[str, Any]:
        await self.call("ecs:CreateCluster", clusterName="default")
        await self.world.define()
        return {"Arn": ARNS.cluster("default"), "EcsParameters": {"TaskDefinitionArn": ARNS.definition("f")}}

    async def messages(self, queue: str) -> list[Message]:
        found = (await self.journal.scan(*prefix_range(f"sqs/envelope/{queue}/".encode()))).items
        order = sorted((at.create, Envelope.unpack(at.value or b"").position, key) for key, at in found)
        bodies = [await self.journal.get(body_key(queue, key.decode().split("/")[-1])) for *_, key in order]
        return [Message.unpack(at.value) for at in bodies if at and at.value]

    async def numbers(self, queue: str) -> list[Any]:
        return [json.loads(message.body)["detail"]["n"] for message in await self.messages(queue)]

    async def runs(self) -> list[Any]:
        jobs = (await self.api.live.latest()).jobs("default").values()
        return [at.record.steps[0].run for at in sorted(jobs, key=lambda at: at.revision)]

    async def deliveries(self, prefix: bytes = OUTBOX) -> list[Delivery]:
        found = await self.journal.scan(*prefix_range(prefix))
        return [Delivery.unpack(at.value or b"") for _, at in found.items]

    async def events(self, after: int = 0) -> list[Any]:
        end, found = await self.journal.revision(), []
        async with read_after(self.journal, after, ARNS) as reading:
            while reading.revision < end:
                found += [event for _, events in await reading.step() for event in events]
        return found


@asynccontextmanager
async def site(path: Path) -> AsyncIterator[Site]:
    async with world(path) as inner, share(inner.journal) as feed, trio.open_nursery() as nursery:
        made = Site(inner, LiveState(inner.journal, feed))
        made.start = nursery.start_soon
        made.start(made.api.live.run)
        yield made
        nursery.cancel_scope.cancel()


async def assert_translates(journal: Any) -> None:
    """Translating the journal's events to a region gives what an API of that region derives."""
    end, texts = await journal.revision(), {"us-east-1": [], "eu-west-1": []}
    for region, derived in texts.items():
        async with read_after(journal, 0, EcsArns(region, ARNS.account)) as reading:
            while reading.revision < end:
                steps = (events for commit, events in await reading.step() if commit.revision <= end)
                derived.extend(translated(event, "eu-west-1") for events in steps for event in events)
    assert texts["us-east-1"] == texts["eu-west-1"] != []
