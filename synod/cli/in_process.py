"""Runs the API's operations in the command's own process, against the nodes.

Nothing is loaded before an operation asks for it: neither the cluster's state nor the API's code.
"""

import random
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import replace
from importlib import import_module
from typing import Any, NoReturn
lazy import logging

import click
import trio
lazy import structlog
lazy from structlog.typing import FilteringBoundLogger

from cluster.excerpt import Excerpt, WholeStateNeeded
from cluster.feed import ClusterFeed
from journal.client import Journal
from journal.errors import RevisionCompacted
from journal.util.lazy import dataclass
from synod.api.aws.errors import ApiError
from synod.cli.common import Target, loading, open_feed, print_from, with_journal
from synod.cli.failures import api_failure
from synod.cli.output import warn
from synod.commands.session import Json, Session
lazy from agent.client.logs import LogReader
lazy from cluster.state import InstanceView
lazy from journal.http import Request
lazy from journal.security.access import Access
lazy from synod.api.auth.policy.principals import ROOT
lazy from synod.api.core.app import App
lazy from synod.api.core.calls import Api, Call, StillEmpty
lazy from synod.api.core.live import LiveState
lazy from synod.api.core.settings import ApiSettings
lazy from synod.api.ecs.arns import EcsArns
lazy from synod.api.logs.leaving import empty_of_logs
lazy from synod.cli.merged_logs import log_reader


def with_session[T](
    target: Target,
    use: Callable[[Session], Awaitable[T]],
    on_part: Callable[[Json], None] = lambda _part: None,
    *,
    forever: bool = False,
    prints: bool = False,
) -> T:
    """Connect and run ``use``, as ``with_journal`` does, or ``print_from`` if it ``prints``."""

    async def run(journal: Journal) -> T:
        async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
            stack.callback(nursery.cancel_scope.cancel)
            return await use(_Local(journal, target, on_part, nursery, stack))

    try:
        return print_from(target, run) if prints else with_journal(target, run, forever=forever)
    except ApiError as error:
        raise api_failure(error.code, error.message, error.status) from None


async def _empty_of_logs(call: Call[Any], view: InstanceView) -> StillEmpty | None:
    return await empty_of_logs(call, view)


def _logger() -> FilteringBoundLogger:
    """Return the API's log in a command: its warnings are the user's, and standard output is the result's."""

    def show(_logger: object, _level: str, event: Mapping[str, Any]) -> NoReturn:
        warn(event.get("reason") or event["event"])
        raise structlog.DropEvent

    kind = structlog.make_filtering_bound_logger(logging.WARNING)
    logger: FilteringBoundLogger = structlog.wrap_logger(None, processors=[show], wrapper_class=kind).bind()
    return logger


type _Context = Call[Any]
"""Evaluated lazily: ``dataclass`` would import ``Call`` for a field that names it."""


@dataclass(eq=False)
class _Local(Session):
    journal: Journal
    target: Target
    on_part: Callable[[Json], None]
    nursery: trio.Nursery
    stack: AsyncExitStack
    _feed: ClusterFeed | None = None
    _excerpt: Excerpt | None = None
    _call: _Context | None = None

    async def feed(self) -> ClusterFeed:
        if self._feed is None:
            self._feed = await self.stack.enter_async_context(open_feed(self.journal, self.target))
        return self._feed

    async def narrow(self, cluster: str, read: Callable[[Excerpt], Awaitable[object]]) -> None:
        if self._feed is not None:
            return
        try:
            if self._excerpt is None:
                self._excerpt = Excerpt(self.journal, cluster)
                await self._excerpt.open()
            with loading():
                await read(self._excerpt)
        except WholeStateNeeded, RevisionCompacted:
            await self.feed()

    async def shown(self) -> ClusterFeed | Excerpt:
        return self._feed or self._excerpt or await self.feed()

    async def context(self) -> Call[Any]:
        if self._call is None:
            settings, live = ApiSettings(local_reads=True), LiveState(self.journal, await self.feed())
            self.nursery.start_soon(live.run)
            rng, log = random.SystemRandom(), _logger()
            api = Api(settings=settings, journal=self.journal, live=live, wall=time.time, rng=rng, log=log)
            api = replace(api, access=self.agent_access(), empty_of_logs=_empty_of_logs)
            arns = EcsArns(settings.region, settings.account)
            self._call = Call(api=api, operation="", params={}, arns=arns, here="")
        return self._call

    async def invoke(self, service: str, operation: str, params: Mapping[str, Any]) -> Mapping[str, Any]:
        app = App((await self.context()).api, [import_module(f"synod.api.{service}").SERVICE])
        return await app.invoke(Request(), ROOT, service, operation, params)

    def agent_access(self) -> Access | None:
        return self.target.access()

    def log_reader(self) -> LogReader:
        return log_reader(self.journal, self.target.access())

    async def send(self, part: Json) -> None:
        self.on_part(part)
        await trio.lowlevel.checkpoint()

    def note(self, line: str) -> None:
        click.echo(line, err=True)
