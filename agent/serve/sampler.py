"""Samples what an agent's tasks use, for its history (``cluster.measure.recorder``)."""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import trio

from agent.control.loop import Agent
from agent.decide.model import ContainerState, LocalTask, Phase
from agent.docker.api import DockerApi, DockerError
from agent.host.cgroups import Cgroups
from agent.host.counters import Counted, Counters, Processes, counters_of_process
from agent.host.size import CPU_UNITS_A_CORE
from cluster.measure.history import Labels, Sample
from cluster.measure.shapes import MACHINE, OFFERED, RESERVED, TASK, USED, Use
from journal.util.lazy import dataclass

ENGINE_S = 1.0
"""How long a round waits for Docker, each of the two times that it may ask."""
ENGINE_CALLS_MAX = 8
MIB = 1 << 20

Key = tuple[str, str, str, float | None]
"""Task, container, the runtime's id and the time of its start: a restart begins a new count."""


@dataclass(slots=True)
class Watched:
    """One run of a container."""

    state: ContainerState
    counters: Counters | None
    """None: Docker has not yet said where."""
    cpu_s: float | None = None
    at: float = 0.0
    """When ``cpu_s`` was read, by the monotonic clock."""

    def advance(self, cpu_s: float, now: float) -> float | None:
        """Return the CPU units used since the reading before, if there was one."""
        before, since = self.cpu_s, self.at
        self.cpu_s, self.at = cpu_s, now
        if before is None or now <= since:
            return None
        return max(cpu_s - before, 0) / (now - since) * CPU_UNITS_A_CORE


@dataclass(eq=False)
class Sampler:
    agent: Agent
    cgroups: Cgroups | None
    engine: DockerApi | None
    interval_s: int

    def __post_init__(self) -> None:
        self.latest: Mapping[str, tuple[Labels, float, float]] = {}
        """By running task: its labels, its CPU seconds since its containers started, and its bytes."""
        self._watched: dict[Key, Watched] = {}
        self._before: tuple[float, float] | None = None
        """The previous round by the monotonic clock, and by the machine's, which dates containers."""

    async def sample(self, at: int) -> list[Sample]:
        self._watch()
        counted = await self._count()
        now, seconds = trio.current_time(), self.interval_s
        self._before = now, time.time()
        by_task: dict[str, list[tuple[Counted, float | None]]] = {}
        for key, found in counted.items():
            by_task.setdefault(key[0], []).append((found, self._watched[key].advance(found.cpu_s, now)))
        unread = {key[0] for key in self._watched.keys() - counted.keys()}
        samples, uses, latest = [], [], {}
        for task, parts in by_task.items():
            if (local := self.agent.local.get(task)) is None or task in unread:
                continue
            labels, memory = labels_of(local), sum(found.memory_bytes for found, _ in parts)
            latest[task] = labels, sum(found.cpu_s for found, _ in parts), memory
            if len(rates := [rate for _, rate in parts if rate is not None]) == len(parts):
                uses.append(use := Use.of(at, seconds, sum(rates), memory / MIB))
                samples.append(Sample(f"{task}/{labels['cpu']}/{labels['memory']}", labels, use))
        self.latest = latest
        if (latest and not uses) or not all(self.agent.presence.room):  # it has only just started
            return samples
        live = {task: it.task for task, it in self.agent.local.items() if not self.agent.has_stopped(task)}
        claims = [task for task in live.values() if not (task.job and task.job.claim_of in live)]
        totals = {
            USED: (sum(use.cpu for use in uses), sum(use.memory for use in uses)),
            RESERVED: (sum(claim.cpu for claim in claims), sum(claim.memory for claim in claims)),
            OFFERED: self.agent.presence.room,
        }
        return samples + [
            Sample(kind, {"kind": kind, **MACHINE}, Use.of(at, seconds, *total))
            for kind, total in totals.items()
        ]

    async def count_jobs(self) -> dict[Key, Counted]:
        """Read the containers of jobs' tasks. Not beside ``sample``: use a sampler of its own."""
        self._watch(lambda task: task in self.agent.local and self.agent.local[task].task.job is not None)
        return await self._count()

    def _watch(self, is_wanted: Callable[[str], bool] = bool) -> None:
        watched = {}
        for (task, container), state in self.agent.machine.containers.items():
            if state.phase is Phase.RUNNING and state.runtime_id and is_wanted(task):
                key = task, container, state.runtime_id, state.started_at
                watched[key] = self._watched.get(key) or self._new(task, container, state)
        self._watched = watched

    def _new(self, task: str, container: str, state: ContainerState) -> Watched:
        counters = self.cgroups.counters(task, container) if self.cgroups else Counters()
        watched = Watched(state, counters if state.pid else None)
        # It may have started shortly before the previous round, and been seen running only after it.
        if self._before and (early_s := self._before[1] - (state.started_at or 0)) <= self.interval_s:
            watched.cpu_s, watched.at = 0.0, self._before[0] - max(early_s, 0)
        return watched

    async def _count(self) -> dict[Key, Counted]:
        counted: dict[Key, Counted] = {}
        await self._ask_engine({key: it for key, it in self._watched.items() if it.counters is None}, counted)
        if self._watched:
            counted = await trio.to_thread.run_sync(_from_kernel, self._watched, abandon_on_cancel=True)
        lacking = {key: it for key, it in self._watched.items() if key not in counted and not it.state.pid}
        await self._ask_engine({key: it for key, it in lacking.items() if it.counters is not None}, counted)
        return counted

    async def _ask_engine(self, containers: Mapping[Key, Watched], counted: dict[Key, Counted]) -> None:
        """Ask where containers are counted; or, where that is known and cannot be read, for the counts."""
        waiting = iter(containers.items())

        async def ask(engine: DockerApi) -> None:
            for key, watched in waiting:
                with suppress(DockerError, OSError, KeyError, TypeError):
                    if watched.counters is not None:
                        counted[key] = _of_stats(await engine.stats(key[2]))
                    elif found := await engine.inspect(key[2]):
                        watched.counters = counters_of_process(found["State"]["Pid"], key[2])

        if self.engine is not None and containers:
            with trio.move_on_after(ENGINE_S):
                async with trio.open_nursery() as nursery:
                    for _ in range(ENGINE_CALLS_MAX):
                        nursery.start_soon(ask, self.engine)


def labels_of(local: LocalTask) -> dict[str, str]:
    """Return what must still be known of a task when its record is gone."""
    task = local.task
    return {
        "kind": TASK,
        "task": local.id,
        "family": task.family,
        "service": task.service,
        "deployment": task.started_by if task.service else "",
        "team": task.team,
        "cpu": str(task.cpu),
        "memory": str(task.memory),
    }


def _from_kernel(watched: Mapping[Key, Watched]) -> dict[Key, Counted]:
    processes, counted = Processes(), {}
    for key, each in watched.items():
        counters = each.counters or Counters()
        cpu_s, memory = counters.cpu_s(), counters.memory_bytes()
        if None in (cpu_s, memory) and each.state.pid and (summed := processes.count(each.state.pid)):
            cpu_s = summed.cpu_s if cpu_s is None else cpu_s
            memory = summed.memory_bytes if memory is None else memory
        if cpu_s is not None and memory is not None:
            counted[key] = Counted(cpu_s, memory)
    return counted


def _of_stats(stats: Mapping[str, Any]) -> Counted:
    memory = stats["memory_stats"]
    parts = memory.get("stats") or {}
    cache = parts.get("total_inactive_file", parts.get("inactive_file", 0))
    return Counted(stats["cpu_stats"]["cpu_usage"]["total_usage"] / 1e9, max(memory["usage"] - cache, 0))
