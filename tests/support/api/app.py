"""An application with nothing behind it."""

import random
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import trio

from cluster.state import ClusterState
from journal.program.logs import get_logger
from synod.api import ecs, sts
from synod.api.core.app import App
from synod.api.core.calls import Api
from synod.api.core.settings import ApiSettings
from synod.api.ecs.calls import Handler

TARGET = "AmazonEC2ContainerServiceV20141113"


class Standing:
    """A state that stands where the journal stands."""

    def __init__(self) -> None:
        self.state = ClusterState()

    async def latest(self) -> ClusterState:
        await trio.lowlevel.checkpoint()
        return self.state


def app_of(handlers: Mapping[str, Handler], **settings: Any) -> App:
    api = Api(
        settings=ApiSettings(**settings),
        journal=None,  # type: ignore[arg-type]
        live=Standing(),  # type: ignore[arg-type]
        wall=lambda: 5.0,
        rng=random.Random(0),
        log=get_logger(),
    )
    return App(api, [replace(ecs.SERVICE, handlers=handlers), sts.SERVICE])
