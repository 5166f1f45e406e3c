"""The schedulers as a program: ``run(options)``. Expected faults are one log line and an exit code.

It keeps nothing: whatever it knows is in the journal, so it may be killed and started at any time,
and any number of copies may run at once.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from cluster.feed import ClusterFeed, follow
from journal.client import Journal
from journal.collector import calm_the_collector
from journal.program.logs import get_logger
from journal.program.skeleton import ProgramOptions, open_program, run_with
from journal.program.watched import Watched
from schedulers.queue.loop import QueueScheduler
from schedulers.schedule.loop import ScheduleScheduler
from schedulers.service.bounds import HEALTHY_AFTER_S_DEFAULT
from schedulers.service.loop import ServiceScheduler
from schedulers.service.losses import GRACE_S_DEFAULT

if TYPE_CHECKING:
    from prometheus_client import Metric

SERVICE = "service"
QUEUE = "queue"
SCHEDULE = "schedule"
KINDS = (SERVICE, QUEUE, SCHEDULE)


@dataclass(frozen=True, slots=True, kw_only=True)
class SchedulerOptions(ProgramOptions):
    """What a scheduler process is started with. ``validate`` checks it."""

    kinds: tuple[str, ...] = KINDS
    grace_s: float = GRACE_S_DEFAULT
    """How long an agent may be away before its services' tasks are replaced elsewhere."""
    healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT
    """After how long a task without a health check that is RUNNING counts as healthy."""

    def validate(self) -> None:
        """Raise ``ValueError`` that names the option that is wrong."""
        ProgramOptions.validate(self)
        if self.grace_s < 0:
            raise ValueError(f"grace_s must not be negative, but is {self.grace_s}")
        if self.healthy_after_s < 0:
            raise ValueError(f"healthy_after_s must not be negative, but is {self.healthy_after_s}")
        unknown = set(self.kinds) - set(KINDS)
        if unknown or not self.kinds:
            raise ValueError(f"kinds must be some of {', '.join(KINDS)}, not {', '.join(sorted(unknown))!r}")


def run(options: SchedulerOptions) -> int:
    """Run the schedulers until SIGTERM or SIGINT; return the exit code."""
    return run_with("scheduler", options, _run)


async def _run(options: SchedulerOptions) -> None:
    async with open_program("scheduler", options) as program, program.connect() as journal:
        program.log.info("scheduler.started", pid=os.getpid(), kinds=",".join(options.kinds))
        await _Schedulers(options, journal, program.watched).run()


class _Schedulers:
    """The schedulers of this process, each with a state of its own."""

    def __init__(self, options: SchedulerOptions, journal: Journal, watched: Watched) -> None:
        self._options = options
        self._journal = journal
        self._watched = watched
        self._log = get_logger()
        self._feeds: dict[str, ClusterFeed] = {}
        self._service: ServiceScheduler | None = None
        self._queue: QueueScheduler | None = None
        self._schedule: ScheduleScheduler | None = None
        watched.replica = lambda: min((feed.state.revision for feed in self._feeds.values()), default=0)
        watched.reasons.append(self._not_ready)
        if options.http_listen:
            watched.metrics.append(self._metrics)

    async def run(self) -> None:
        """Run those that are wanted until cancelled."""
        async with trio.open_nursery() as nursery:
            for kind in self._options.kinds:
                nursery.start_soon(self._watched.clock.when_certain, self._serve, kind)

    async def _serve(self, kind: str) -> None:
        rng, wall = random.SystemRandom(), self._watched.clock.now
        async with follow(self._journal) as feed:
            calm_the_collector()
            self._feeds[kind] = feed
            self._log.info("scheduler.ready", kind=kind, revision=feed.state.revision)
            came_round = self._watched.rounds_of(kind)
            if kind == QUEUE:
                self._queue = QueueScheduler(
                    self._journal, feed, rng=rng, wall=wall, log=self._log, came_round=came_round
                )
                await self._queue.run()
            elif kind == SCHEDULE:
                self._schedule = ScheduleScheduler(
                    self._journal, feed, rng=rng, wall=wall, log=self._log, came_round=came_round
                )
                await self._schedule.run()
            else:
                self._service = ServiceScheduler(
                    self._journal,
                    feed,
                    rng=rng,
                    wall=wall,
                    log=self._log,
                    grace_s=self._options.grace_s,
                    healthy_after_s=self._options.healthy_after_s,
                    came_round=came_round,
                )
                await self._service.run()

    def _not_ready(self) -> str:
        missing = [kind for kind in self._options.kinds if kind not in self._feeds]
        return f"the cluster's state is being read, for: {', '.join(missing)}" if missing else ""

    def _metrics(self) -> Iterator[Metric]:
        from cluster.metrics import metrics_of as metrics_of_state
        from schedulers.metrics import metrics_of

        yield from metrics_of(self._service, self._queue, self._schedule)
        for feed in list(self._feeds.values())[:1]:
            yield from metrics_of_state(feed.state)
