"""Keeps a history for an agent or a balancer: takes the samples, saves them, and answers queries.

Queries are answered from memory. The file is written beside the sampling and never synced, so a disk that is
full, hung or damaged costs only what a restart would have found there.
"""

import json
import math
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from cluster.measure import frames
from cluster.measure.history import INTERVAL_S, History, Query, Row, Sample, Shape
from journal.http import Reply, Request, text
from journal.security.identity import Role
from journal.util.files import replacing

FILE = "usage.history"
READERS = (Role.OPERATOR, Role.API, Role.SCHEDULER)
APPENDED_BYTES_MIN = 1 << 20
"""The file is rewritten when this much was appended, and more than it began with."""
UNSAVED_MAX = 100
"""Rounds that wait for the disk; with more, the file is rewritten instead."""
RETRY_S = 60.0
TURN_S = 0.005
"""A long query lets other work run this often."""

Sampling = Callable[[int], Awaitable[Sequence[Sample]]]
"""Returns the samples of the interval that ends at that time."""


class Recorder:
    def __init__(
        self,
        shape: Shape,
        folder: Path,
        wall: Callable[[], float],
        log: FilteringBoundLogger,
        interval_s: int = INTERVAL_S,
    ) -> None:
        self.history = History(shape)
        self.interval_s = interval_s
        self._file = folder / FILE
        self._wall = wall
        self._log = log
        self._loaded = trio.Event()
        self._unsaved: list[bytes] | None = None
        """The frames to append. None: the file has to be rewritten."""
        self._sampled = trio.Event()

    async def run(self, begin: Callable[[], Awaitable[object]], sample: Sampling) -> None:
        """Sample until cancelled, at multiples of the interval: so all machines sample at the same times.

        ``begin`` takes the first reading, which rates start from.
        """
        await trio.to_thread.run_sync(self._load, abandon_on_cancel=True)
        self._loaded.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._save)
            with suppress(OSError):
                await begin()
            taken = -1
            while True:
                await trio.sleep(self.interval_s - self._wall() % self.interval_s)
                time = int(self._wall() // self.interval_s) * self.interval_s
                if time != taken and 0 < time < 1 << 32:
                    taken = time
                    with suppress(OSError):  # such as no free descriptor: readers notice the gap
                        self._add(time, await sample(time))

    async def respond(self, request: Request) -> Reply:
        """Answer ``?start=&end=&period=&by=LABEL,…&LABEL=VALUE``. The port checks who asks."""
        try:
            query = _query_of(request.query)
        except ValueError as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        await self._loaded.wait()
        shape, until = self.history.shape, self.history.until
        groups: dict[tuple[str, ...], dict[float, Row]] = {}
        turn = trio.current_time()

        async def give_way() -> None:
            nonlocal turn
            if trio.current_time() - turn > TURN_S:
                await trio.lowlevel.checkpoint()
                turn = trio.current_time()

        for labels, rows in self.history.select(query):
            group = groups.setdefault(labels, {})
            for row in rows:
                group[row[0]] = shape.merged(row[0], (group[row[0]], row)) if row[0] in group else row
            await give_way()
        tracks = []
        for labels, group in groups.items():
            tracks.append(json.dumps([labels, sorted(group.values())], separators=(",", ":")))
            await give_way()
        body = f'{{"until":{until},"columns":{json.dumps(shape.fields)},"tracks":[{",".join(tracks)}]}}'
        return Reply(body.encode(), HTTPStatus.OK, "application/json")

    def _add(self, time: int, samples: Sequence[Sample]) -> None:
        if self._unsaved is not None and len(self._unsaved) < UNSAVED_MAX:
            self._unsaved.append(frames.of_round(self.history.shape, time, samples, self.history.tracks))
        else:
            self._unsaved = None
        self.history.add(time, samples)
        self._sampled.set()

    def _load(self) -> None:
        try:
            if lost := frames.restore(self.history, self._file.read_bytes()):
                self._log.warning("usage.damaged", file=str(self._file), bytes_lost=lost)
        except FileNotFoundError:
            pass
        except OSError as error:
            self._log.warning("usage.unreadable", file=str(self._file), reason=error.strerror)

    async def _save(self) -> None:
        room, has_failed = 0, False
        while True:
            await self._sampled.wait()
            self._sampled = trio.Event()
            parts, self._unsaved, write = self._unsaved, [], self._append
            if parts is None or room < 0:
                parts, write = frames.of_history(self.history), self._rewrite
                room = max(APPENDED_BYTES_MIN, sum(map(len, parts)))
            else:
                room -= sum(map(len, parts))
            try:
                await trio.to_thread.run_sync(write, parts, abandon_on_cancel=True)
                has_failed = False
            except OSError as error:
                if not has_failed:
                    self._log.warning("usage.unsaved", file=str(self._file), reason=error.strerror)
                self._unsaved, has_failed = None, True
                await trio.sleep(RETRY_S)
            del parts

    def _append(self, parts: list[bytes]) -> None:
        with open(self._file, "ab", opener=_open_privately) as file:
            file.writelines(parts)

    def _rewrite(self, parts: list[bytes]) -> None:
        with replacing(self._file, 0o600, self._file.with_suffix(".new")) as file:
            file.writelines(parts)


def _open_privately(path: str, flags: int) -> int:
    """A history names every team's tasks, and tenants' processes can reach its directory."""
    return os.open(path, flags, 0o600)


def _query_of(given: dict[str, str]) -> Query:
    start, end, period_s = _numbers(given, "start", "end", "period")
    if period_s < 1:
        raise ValueError("period must be at least 1")
    by = tuple(filter(None, given.pop("by", "").split(",")))
    return Query(start, end, period_s, given, by)


def _numbers(given: dict[str, str], *names: str) -> Iterator[float]:
    for name in names:
        try:
            number = float(given.pop(name))
        except KeyError, ValueError:
            number = math.nan
        if not abs(number) < 1 << 40:
            raise ValueError(f"{name} must be a number of seconds")
        yield number
