"""The API's own calls, made by the command line: the same checks, and the same offers to the journal."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

import click

from synod.cli.common import Target
from synod.cli.failures import REJECTED, UNAVAILABLE, CommandFailed
from synod.cli.tasks import open_feed

if TYPE_CHECKING:
    from api.core.calls import Api
    from api.ecs.calls import Call, Handler
    from cluster.feed import ClusterFeed
    from cluster.state import ClusterState
    from journal.client import Journal


class Console:
    """One cluster's state, and the hands that change it."""

    def __init__(self, cluster: str, feed: ClusterFeed, api: Api) -> None:
        self.cluster = cluster
        self._feed = feed
        self._api = api

    @property
    def state(self) -> ClusterState:
        return self._feed.state

    @property
    def journal(self) -> Journal:
        return self._api.journal

    def call(self, **params: Any) -> Call:
        """Return a call of the API with these parameters."""
        from api.core.calls import Call
        from api.ecs.arns import EcsArns

        settings = self._api.settings
        arns = EcsArns(settings.region, settings.account)
        return Call(
            api=self._api, operation="", params={"cluster": self.cluster, **params}, arns=arns, here=""
        )

    async def do(self, handler: Handler, **params: Any) -> None:
        """Have a handler of the API change something. Raises ``CommandFailed`` where it refuses."""
        from api.aws.errors import ApiError

        try:
            await handler(self.call(**params))
        except ApiError as error:
            code = UNAVAILABLE if error.status >= 500 else REJECTED
            raise CommandFailed(error.message, code=code) from None

    async def until(self, condition: Callable[[ClusterState], bool]) -> None:
        await self._feed.until(condition)


@asynccontextmanager
async def open_console(journal: Journal, target: Target, cluster: str) -> AsyncIterator[Console]:
    """Open a cluster by its name. Raises ``ClusterNotFound``."""
    import random
    import time

    import trio

    from api.core.calls import Api
    from api.core.live import LiveState
    from api.core.settings import ApiSettings
    from cluster.ops import find_cluster
    from journal.program.logs import get_logger

    async with open_feed(journal, target) as feed:
        find_cluster(feed.state, cluster)
        live = LiveState(journal, feed)
        api = Api(
            settings=ApiSettings(),
            journal=journal,
            live=live,
            wall=time.time,
            rng=random.SystemRandom(),
            log=get_logger(),
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(live.run)
            yield Console(cluster, feed, api)
            nursery.cancel_scope.cancel()


wait_option = click.option("--wait", is_flag=True, help="Return when it is done.")
