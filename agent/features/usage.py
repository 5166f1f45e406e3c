"""Samples what tasks use, and serves its history."""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus

from agent.features import Context, Feature
from agent.serve.listener import Route
from agent.serve.sampler import Sampler
from cluster.measure import shapes
from cluster.measure.recorder import READERS, Recorder
from journal.http import Reply, Request, json_reply, text

PATH = "/usage"
"""Only the console of release 0.2.0 asks for it, during an upgrade."""


class Usage(Feature):
    def __init__(self, context: Context) -> None:
        super().__init__(context)
        interval_s, wall = context.options.sample_every_s, context.watched.clock.now
        self.sampler = Sampler(context.agent, context.runtimes.cgroups, context.engine, interval_s)
        self._recorder = Recorder(shapes.USE, context.folder.path, wall, context.log, interval_s)

    async def run(self) -> None:
        await self._recorder.run(partial(self.sampler.sample, 0), self.sampler.sample)

    def routes(self) -> Mapping[str, Route]:
        return {shapes.PATH: Route(self._recorder.respond, READERS), PATH: Route(self._of_task)}

    async def _of_task(self, request: Request) -> Reply:
        """Answer ``?task=ID`` with sums over its containers."""
        task, containers = request.query.get("task", ""), self.context.agent.machine.containers
        states = [state for (owner, _), state in containers.items() if owner == task]
        uses = [use for state in states if (use := await self.context.stats(state))]
        if not uses:
            return text("not found: no such task runs here", HTTPStatus.NOT_FOUND)
        used_ns = sum(use.get("cpu_stats", {}).get("cpu_usage", {}).get("total_usage", 0) for use in uses)
        memory = sum(use.get("memory_stats", {}).get("usage", 0) for use in uses)
        return json_reply({"time": time.time(), "cpuSeconds": used_ns / 1e9, "memoryBytes": memory})
