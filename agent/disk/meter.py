"""Adds up a task's files.

A task with millions of files must not hide one that fills the disk in seconds. So a measurement is a
generator, which gets a slice of time in each round.
"""

import os
import stat
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from typing import NamedTuple

from agent.decide.disk import BYTES, INODES, MIB, Resource, Use
from agent.disk.appended import Appended, Inode
from agent.disk.created import born_at, file_id
from agent.disk.places import Kind
from agent.disk.writers import OpenFile, open_files, written_bytes
from agent.host.counters import Processes
from agent.host.trees import BLOCK_BYTES as BLOCK_BYTES
from agent.host.trees import entries as entries
from journal.util.lazy import dataclass

PAGE_BYTES = 4096
SLICE_S_MIN = 0.002
OPEN_FILES_S = 0.02
"""The slice for open files, beside a walk that is not done."""
FOLLOWED_FILES_MAX = 1_000
"""Of one task's files outside its directories."""

Amounts = Counter[tuple[int, Resource]]
"""By device and resource."""


class Subject(NamedTuple):
    """What to measure of a task."""

    places: Mapping[str, Kind]
    leaders: Sequence[int] = ()
    """The first process of each container that runs."""
    is_process: bool = True
    volumes: tuple[str, ...] = ()
    """Directories in which a process's files do not count against its claim."""
    layer_device: int = 0
    layer_bytes: int = 0
    """Of writable layers that only the engine can measure."""
    started_at: float = float("inf")
    """By the machine's wall clock. Younger files in its volumes are growth even when they are first seen."""
    skips_kept: bool = False
    """Whether its volumes count as they were last measured."""
    now: float = float("inf")
    """By the gauges' clock."""


@dataclass(slots=True)
class _Tally:
    held: Amounts = field(default_factory=Counter)
    scratch_bytes: int = 0
    kept_at: float = float("inf")
    kept: dict[str, Amounts] = field(default_factory=dict)
    young: defaultdict[str, Amounts] = field(default_factory=lambda: defaultdict(Counter))
    """The part of ``kept`` that is younger than the task, in places that are measured for the first time."""
    open_sizes: dict[Inode, int] = field(default_factory=dict)
    """Of the files that ``Appended`` has."""

    def add(self, kind: Kind, place: str, device: int, size: int) -> None:
        amounts = self.kept.setdefault(place, Counter()) if kind is Kind.KEPT else self.held
        amounts[device, BYTES] += size
        amounts[device, INODES] += 1
        if kind is Kind.SCRATCH:
            self.scratch_bytes += size


class Meter:
    """Of one task. ``advance`` blocks; nothing else may be called meanwhile."""

    def __init__(self) -> None:
        self.is_complete = False
        """Whether all but its volumes were ever measured."""
        self._walk: Generator[None] | None = None
        self._look: Generator[None] | None = None
        self._appended = Appended()
        self._volumes: list[str] = []
        self._last, self._next = _Tally(), _Tally()
        self._first: dict[str, Amounts] = {}
        """What outlives the task, as it was when it was first seen."""
        self._followed: dict[str, OpenFile] = {}
        """A process's files outside its directories and volumes, by path."""
        self._written = 0

    @property
    def is_under_way(self) -> bool:
        return self._walk is not None

    @property
    def claimed_bytes(self) -> int:
        """Return what counts against the task's claim."""
        elsewhere = (self._growth(path) for path in self._followed)
        grown = sum(size for each in elsewhere for (_, resource), size in each.items() if resource is BYTES)
        return max(self._last.scratch_bytes, self._next.scratch_bytes) + grown

    @property
    def followed(self) -> Collection[str]:
        return self._followed.keys()

    def filled(self) -> dict[str, OpenFile]:
        """Return its user's files that it was seen to fill, outside its directories and volumes."""
        return {
            path: file
            for path, file in self._followed.items()
            if file.is_owned and self._growth(path)[file.facts.st_dev, BYTES] >= MIB
        }

    def use(self, device: int, resource: Resource) -> Use:
        key = device, resource
        return Use(
            held=max(self._last.held[key], self._next.held[key]),
            kept=sum(self._kept(device, resource).values()),
            appended=self._appended.in_all(device) if resource is BYTES else 0,
            written=self._written if resource is BYTES else self._written // PAGE_BYTES,
            is_complete=self.is_complete,
            measured_at=self._last.kept_at,
        )

    def grown_most(self, device: int, resource: Resource) -> str:
        kept = self._kept(device, resource)
        return max(kept, key=kept.__getitem__, default="")

    def _kept(self, device: int, resource: Resource) -> dict[str, int]:
        """Return the growth of each place that outlives the task."""
        kept = {place: self._growth(place)[device, resource] for place in self._last.kept}
        for volume in self._volumes if resource is BYTES else ():
            kept[volume] = kept.get(volume, 0) + self._appended.uncounted(device, volume)
        return kept

    def _growth(self, place: str) -> Amounts:
        return self._last.kept[place] - self._first[place] if place in self._last.kept else Counter()

    def close(self) -> None:
        for steps in (self._walk, self._look):
            if steps is not None:
                steps.close()

    def advance(
        self, subject: Subject, pids: Collection[int], watched: Collection[int], until: float
    ) -> None:
        """Go on with the measurement, or begin one."""
        self._written = written_bytes(pids)
        self._walk = self._walk or self._measure(subject, pids, watched)
        is_done = _is_done(self._walk, until)
        self._volumes = [place for place, kind in subject.places.items() if kind is Kind.KEPT]
        if self._volumes and (self._appended.files or not is_done):
            self._look = self._look or self._appended.look(self._volumes, pids, watched)
            if _is_done(self._look, time.monotonic() + OPEN_FILES_S):
                self._look = None
        if not is_done:
            return
        self._appended.walked(self._next.open_sizes)
        self._walk, self._last, self._next, self.is_complete = None, self._next, _Tally(), True
        self._first = {
            place: self._first.get(place, amounts - self._last.young[place])
            for place, amounts in self._last.kept.items()
        }

    def _measure(self, subject: Subject, pids: Collection[int], watched: Collection[int]) -> Generator[None]:
        tally, opened = self._next, dict[tuple[int, int], OpenFile]()
        tally.kept_at = min(self._last.kept_at, subject.now) if subject.skips_kept else subject.now
        self._last.kept_at = min(self._last.kept_at, subject.now)  # before the first has ended
        if subject.layer_bytes:
            tally.add(Kind.SCRATCH, "", subject.layer_device, subject.layer_bytes)
        for file in open_files(pids, watched):
            if file is not None:
                opened[file.facts.st_dev, file.facts.st_ino] = file
            yield
        linked = set[tuple[int, int]]()
        for place, kind in sorted(subject.places.items(), key=lambda item: item[1] is Kind.KEPT):
            self.is_complete |= kind is Kind.KEPT
            if kind is Kind.KEPT and subject.skips_kept and place in self._last.kept:
                tally.kept[place] = self._last.kept[place]
                continue
            is_new = kind is Kind.KEPT and place not in self._first
            since = subject.started_at if is_new else float("inf")
            for path, facts in entries(place, subject.places):
                opened.pop(key := (facts.st_dev, facts.st_ino), None)
                if key in self._appended.files:
                    tally.open_sizes[key] = facts.st_blocks * BLOCK_BYTES
                if key not in linked:
                    tally.add(kind, place, facts.st_dev, facts.st_blocks * BLOCK_BYTES)
                    if facts.st_ctime > since and born_at(path) > since:
                        tally.young[place][facts.st_dev, BYTES] += facts.st_blocks * BLOCK_BYTES
                    if facts.st_nlink > 1 and not stat.S_ISDIR(facts.st_mode):
                        linked.add(key)
                yield
        self._add_others(subject, opened.values())

    def _add_others(self, subject: Subject, opened: Collection[OpenFile]) -> None:
        """Add the open files that no directory of the task has, and those that were open earlier."""
        elsewhere = {}
        for path, file in list(self._followed.items()):
            del self._followed[path]
            with suppress(OSError):
                if file_id(facts := os.lstat(path)) == file_id(file.facts):
                    elsewhere[path], self._followed[path] = facts, file
        own = tuple(f"{place}/" for place in subject.places)
        for file in opened:
            path, facts, is_in_layer = file.path, file.facts, file.is_in_layer and not subject.is_process
            is_in_volume = path.startswith(subject.volumes) if subject.is_process else not is_in_layer
            if not facts.st_nlink:
                device = subject.layer_device if is_in_layer else facts.st_dev
                kind = Kind.OVERHEAD if is_in_volume else Kind.SCRATCH
                self._next.add(kind, "", device, facts.st_blocks * BLOCK_BYTES)
            elif not is_in_layer and not path.startswith(own):
                elsewhere[path] = facts
                if not is_in_volume and len(self._followed) < FOLLOWED_FILES_MAX:
                    self._followed[path] = file
        for path, facts in elsewhere.items():
            self._next.add(Kind.KEPT, path, facts.st_dev, facts.st_blocks * BLOCK_BYTES)


def _is_done(steps: Generator[None], until: float) -> bool:
    return all(time.monotonic() < until for _ in steps)


def advance_all(subjects: Mapping[Meter, Subject], watched: Collection[int], budget_s: float) -> None:
    """Give each meter a slice. Those that did not finish last time come last, and share what is left."""
    processes, end = Processes(), time.monotonic() + budget_s
    for done, meter in enumerate(sorted(subjects, key=lambda meter: meter.is_under_way)):
        pids = {pid for leader in subjects[meter].leaders for pid in processes.members(leader)}
        now = time.monotonic()
        meter.advance(
            subjects[meter], pids, watched, now + max((end - now) / (len(subjects) - done), SLICE_S_MIN)
        )
