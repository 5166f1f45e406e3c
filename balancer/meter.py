"""Counts every request once, across reloads of HAProxy and restarts of the balancer.

A reload starts a new worker, whose counters begin at 0, and the old one exits with its last request. But a
worker does not exit while a command-line session is open. So the meter keeps one to each worker, and closes
it once it has read the final counts. What it last read is also in a file, for the next balancer.
That one spreads what HAProxy counted meanwhile over the gap, unless the gap is over a day. What a worker from
before a reload served in the gap is lost.
"""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field
from pathlib import Path

import trio

from balancer.config import RING
from balancer.counts import Counts, added, counts_in, latencies_in, rows_of, times_between
from balancer.haproxy import Haproxy, HaproxyError, Session
from cluster.measure.history import DAY_S, Sample
from cluster.measure.traffic import balancer_dimension, forwarded, group_dimension
from cluster.network.shifts import TWIN, group_named
from cluster.records import TargetState
from cluster.state import ClusterState
from journal.util.files import replacing
from journal.util.lazy import dataclass

FILE = "counted.json"
LATENCIES_MAX = 10_000
"""Of one group in one interval."""


@dataclass(slots=True)
class Worker:
    session: Session
    counted: dict[str, Counts] = field(default_factory=dict)
    last_line: str = ""


class Meter:
    def __init__(
        self, haproxy: Haproxy, folder: Path, name: str, state: Callable[[], ClusterState], interval_s: int
    ) -> None:
        self.totals: dict[str, Counts] = {}
        """By group, since this process started."""
        self.latencies: dict[str, tuple[float, float]] = {}
        """The same: how many responses were timed, and their seconds."""
        self._haproxy = haproxy
        self._file = folder / FILE
        self._name = name
        self._state = state
        self._interval_s = interval_s
        self._workers: dict[str, Worker] = {}
        self._known, self._sampled_at = self._load()
        """By worker without a session, what was last read of it; the time of the last samples."""
        self._unsampled: dict[str, Counts] = {}
        self._timed: dict[str, list[int]] = defaultdict(list)
        self._is_excerpt = self._has_looked = False
        self._lock = trio.Lock()

    async def aclose(self) -> None:
        for worker in self._workers.values():
            await trio.aclose_forcefully(worker.session)

    async def read(self) -> bool:
        """Take in what the workers have counted; return whether the current one answered.

        Call it before a reload, so that the worker that is replaced has a session.
        """
        async with self._lock:
            answered = [await self._read(name) for name in list(self._workers)]
            if any(answered):
                return True
            if not self._haproxy.runs():
                # The next worker begins under its eyes, and has served nothing in the gap.
                self._has_looked, self._sampled_at = True, 0
                return False
            try:
                session, name = await self._haproxy.open_session()
            except HaproxyError:
                return False
            if name in self._workers:  # it is being replaced this moment
                await trio.aclose_forcefully(session)
                return True
            self._workers[name] = Worker(session, *self._known.get(name, ({}, "")))
            self._known, is_first = {}, not self._sampled_at and not self._has_looked
            self._has_looked = True
            is_current = await self._read(name)
            if is_first:  # nobody knows when it counted what it has
                self._unsampled, self._timed, self.totals = {}, defaultdict(list), {}
            return is_current

    async def sample(self, at: int) -> list[Sample]:
        if not await self.read():
            return []
        counts, timed, self._unsampled, self._timed = self._unsampled, self._timed, {}, defaultdict(list)
        if self._sampled_at and at - self._sampled_at > DAY_S:  # nobody knows how much of it is of this day
            counts, timed = {}, defaultdict(list)
        times, state = times_between(self._sampled_at, at, self._interval_s), self._state()
        seen = Counter(
            (target.group, target.state)
            for hold in state.holds.get(self._name, {}).values()
            for target in hold.record.targets
        )
        samples = []
        for name, (balancer, group) in {pair[1].name: pair for pair in forwarded(state)}.items():
            labels = {"group": group_dimension(group), "balancer": balancer_dimension(balancer)}
            hosts = seen[name, TargetState.HEALTHY], seen[name, TargetState.UNHEALTHY]
            counted = counts.get(name, Counts()).plus(counts.get(name + TWIN, Counts()))
            due = times if any(counted) else {at: 1}  # it may not have existed before
            for row in rows_of(
                due, counted, timed[name] + timed[name + TWIN], *hosts, is_excerpt=self._is_excerpt
            ):
                samples.append(Sample(f"{group.id}/{balancer.id}", labels, row))
                responses, seconds = self.latencies.get(name, (0, 0))
                self.latencies[name] = responses + row.timed, seconds + row.latency
        self.totals = {name: it for name, it in self.totals.items() if group_named(state, name)}
        self.latencies = {name: it for name, it in self.latencies.items() if name in state.target_groups}
        self._sampled_at, self._is_excerpt = at, False
        self._save()
        return samples

    async def _read(self, name: str) -> bool:
        """Read one worker, and let it go if it has finished. Return whether it is the current one."""
        worker, is_stopping, is_over = self._workers[name], True, True
        try:
            info = await worker.session.ask("show info")
            counts = counts_in(await worker.session.ask("show stat"))
            timed = latencies_in(await worker.session.ask(f"show events {RING}"), worker.last_line)
        except HaproxyError, ValueError, IndexError, StopIteration:
            self._known[name] = worker.counted, worker.last_line
        else:
            more = {group: it.since(worker.counted.get(group, Counts())) for group, it in counts.items()}
            worker.counted, self.totals = added(worker.counted, more), added(self.totals, more)
            self._unsampled = added(self._unsampled, more)
            worker.last_line, self._is_excerpt = timed.last_line, self._is_excerpt or timed.is_excerpt
            for group, latencies in timed.by_group_ms.items():
                self._timed[group] = (self._timed[group] + latencies)[-LATENCIES_MAX:]
            is_stopping = re.search(r"(?m)^Stopping: 1$", info) is not None
            is_over = is_stopping and re.search(r"(?m)^CurrConns: 0$", info) is not None
        if is_over:
            await trio.aclose_forcefully(self._workers.pop(name).session)
        return not is_stopping

    def _save(self) -> None:
        workers = {name: (it.counted, it.last_line) for name, it in self._workers.items()}
        try:
            with replacing(self._file) as file:
                file.write(json.dumps([workers, self._sampled_at]).encode())
        except OSError:  # with an old one, the next balancer would count requests again
            with suppress(OSError):
                self._file.unlink()

    def _load(self) -> tuple[dict[str, tuple[dict[str, Counts], str]], int]:
        try:
            workers, sampled_at = json.loads(self._file.read_bytes())
            return {
                name: ({group: Counts(*map(int, it)) for group, it in counted.items()}, str(line))
                for name, (counted, line) in workers.items()
            }, int(sampled_at)
        except OSError, ValueError, TypeError, AttributeError, OverflowError:
            return {}, 0
