"""API processes on a real node in one thread, on virtual time. botocore writes requests and reads answers."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import cache
from typing import Any

import pytest
import trio
from botocore.model import ServiceModel

from cluster import offers
from cluster.controller.runtime import Runtime
from cluster.feed import share
from cluster.iam import documents
from journal.program.logs import get_logger
from synod.api import sqs
from synod.api.auth.gate import OPEN
from synod.api.auth.policy.principals import Principal
from synod.api.auth.policy.teams import NO_TEAMS, Teams
from synod.api.aws.model import load
from synod.api.core.app import App
from synod.api.core.calls import Api
from synod.api.core.live import LiveState
from synod.api.core.settings import ApiSettings
from synod.api.logs.leaving import empty_of_logs
from synod.server.services import SERVICES
from tests.agent.world import World
from tests.support.api.models import LOADER
from tests.support.api.wire import received, sent


class Failed(Exception):
    """``code: message``"""


@cache
def _model(service: str) -> ServiceModel:
    return ServiceModel(LOADER.load_service_model(service, "service-2"), service)


@dataclass(frozen=True)
class Client:
    app: App
    service: str
    protocol: str = ""
    user_agent: str = ""
    region: str = "us-east-1"

    async def __call__(self, operation: str, **params: Any) -> Any:
        request = sent(_model(self.service), operation, params, self.protocol)
        scope = f"{self.region}/{_model(self.service).signing_name}/aws4_request"
        signed = f"AWS4-HMAC-SHA256 Credential=any/20260101/{scope}"
        headers = {**request.headers, "authorization": signed, "user-agent": self.user_agent}
        reply = await self.app.respond(replace(request, headers=headers))
        answer = received(
            _model(self.service), load(self.service).operations[operation], reply, self.protocol
        )
        if reply.status >= 300:
            raise Failed(f"{answer['Error']['Code']}: {answer['Error']['Message']}")
        del answer["ResponseMetadata"]
        return answer


def call_with(monkeypatch: pytest.MonkeyPatch, policy: dict[str, Any]) -> None:
    """From now on every caller is a user who has this policy."""

    async def identify(*_: object) -> Principal:
        return Principal("somebody", documents.read(policy))

    monkeypatch.setattr(OPEN, "identify", identify)


@asynccontextmanager
async def api_process(
    here: World, teams: Teams = NO_TEAMS, *, sweeps: bool = True, **settings: Any
) -> AsyncIterator[App]:
    async with here.client() as journal, share(journal) as feed, trio.open_nursery() as nursery:
        api = Api(
            settings=ApiSettings(**settings),
            journal=journal,
            live=LiveState(journal, feed),
            wall=trio.current_time,
            rng=random.Random(here.clients),
            log=get_logger(),
            teams=teams,
            empty_of_logs=empty_of_logs,
        )
        nursery.start_soon(api.live.run)
        queues = sqs.SERVICE.background(api)
        nursery.start_soon(*queues.tasks)
        nursery.start_soon(
            Runtime(
                journal, feed, queues.controllers if sweeps else (), rng=api.rng, wall=api.wall, log=api.log
            ).run
        )
        yield App(api, SERVICES)
        nursery.cancel_scope.cancel()


async def pin_digests(api: Api, cluster: str, service: str, digests: dict[str, str]) -> None:
    """Record the digests of a service's primary deployment, as its scheduler does."""
    view = (await api.live.latest()).service(cluster, service)
    assert view is not None and view.desired is not None
    primary, *others = view.service.deployments
    pinned = replace(view.service, deployments=(replace(primary, image_digests=digests), *others))
    await api.journal.offer(offers.change_service(cluster, view.service, pinned, view.desired.revision))
