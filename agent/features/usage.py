"""Samples what tasks use, serves its history, and reports what the task of a job has used."""

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import field, replace
from functools import partial

import trio

from agent.decide.model import LocalTask
from agent.features import Context, Feature
from agent.host.counters import Counted
from agent.serve.listener import Route
from agent.serve.sampler import Key, Sampler
from cluster.measure import shapes
from cluster.measure.recorder import READERS, Recorder
from cluster.records import TaskStatus
from journal.util.lazy import dataclass

JOBS_S = 1.0


@dataclass(slots=True)
class _Used:
    peak_bytes: int = 0
    cpu_s: dict[tuple[str, float | None], float] = field(default_factory=dict)
    """By container and the time of its start."""


class Usage(Feature):
    def __init__(self, context: Context) -> None:
        super().__init__(context)
        interval_s, wall = context.options.sample_every_s, context.watched.clock.now
        self.sampler = Sampler(context.agent, context.runtimes.cgroups, context.engine, interval_s)
        self._recorder = Recorder(shapes.USE, context.folder.path, wall, context.log, interval_s)
        self._used: dict[str, _Used] = {}

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_jobs)
            await self._recorder.run(partial(self.sampler.sample, 0), self.sampler.sample)

    async def _follow_jobs(self) -> None:
        """Docker deletes a container's counters at its end, and no counter has a peak without the cache."""
        sampler = replace(self.sampler)
        while True:
            with suppress(OSError):  # such as no free descriptor
                self._note(await sampler.count_jobs())
            await trio.sleep(JOBS_S)

    def _note(self, counts: Mapping[Key, Counted]) -> None:
        memory = Counter[str]()
        for (task, container, _, started_at), counted in counts.items():
            if task in self.context.agent.local:
                used = self._used.setdefault(task, _Used())
                memory[task] += counted.memory_bytes
                used.peak_bytes = max(used.peak_bytes, memory[task])
                used.cpu_s[container, started_at] = counted.cpu_s

    def on_stop(self, local: LocalTask, status: TaskStatus) -> TaskStatus:
        if local.task.job is None:
            return status
        used = self._used.get(local.id, _Used())
        for container in local.containers:
            if (
                state := self.context.agent.machine.containers.get((local.id, container.name))
            ) and state.used:
                run = container.name, state.started_at
                used.cpu_s[run] = max(used.cpu_s.get(run, 0), state.used[0])
                used.peak_bytes = max(used.peak_bytes, state.used[1])
        if not used.cpu_s:
            return status
        return replace(status, cpu_s=round(sum(used.cpu_s.values()), 3), peak_memory_bytes=used.peak_bytes)

    async def before_removal(self, local: LocalTask) -> None:
        self._used.pop(local.id, None)

    def routes(self) -> Mapping[str, Route]:
        return {shapes.PATH: Route(self._recorder.respond, READERS)}
