"""Finds the files that tasks have left outside their own directories, however quickly they were written."""

import errno
import os
import re
import stat
import time
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import field
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from agent.decide.disk import BYTES, INODES, MIB, Resource
from agent.decide.model import LocalTask
from agent.disk import created
from agent.disk.meter import BLOCK_BYTES, Amounts, entries
from agent.host.folder import volume_directory
from journal.util.lazy import dataclass

SEARCH_S = 3.0
LOOK_S = 0.5
"""How often a walk looks whether it has found enough."""
SKIM_S = 2.0
"""The walk waits meanwhile."""
FILES_A_TURN = 64
NAMED_MAX = 100
_PATH = re.compile(r"""'(/[^']+)'|"(/[^"]+)"|(?<![\w./~}])(/[^\s'";|&<>()]+)""")
_ENTERED = re.compile(rf"\bcd (?:{_PATH.pattern})")


class Writer(NamedTuple):
    """A task, and where its files can be."""

    local: LocalTask
    volumes: set[str]
    paths: set[str]
    """With its volumes."""
    user: int | None
    """Of a confined process. None: its files may be anybody's."""
    has_temporary: bool
    """Whether it writes to the machine's temporary directories like any other program."""
    started_at: float
    ended_at: float


class Search(NamedTuple):
    """For one task's files."""

    started_at: float
    """By the machine's wall clock."""
    paths: Collection[str]
    is_shared: Callable[[str], bool] = frozenset[str]().__contains__
    """Whether other work writes to a path: what is there does not count."""
    has_temporary: bool = False
    """Whether the machine's temporary directories count."""
    user: int | None = None
    """Whose files alone count; None: anybody's."""


@dataclass(slots=True)
class Left:
    """Files, added up."""

    amounts: Amounts = field(default_factory=Counter)
    largest: tuple[int, str] = (0, "")
    """Its bytes and its path."""

    def add(self, amounts: Mapping[tuple[int, Resource], int], largest: tuple[int, str]) -> None:
        self.amounts.update(amounts)
        self.largest = max(self.largest, largest)


@dataclass(slots=True)
class Earlier:
    """What a search remembers for the next, so that it counts growth and not merely new files."""

    sizes: dict[created.FileId, int] = field(default_factory=dict)
    """Of the large files that were seen changing."""
    totals: dict[str, Amounts] = field(default_factory=dict)
    """Of the paths that a search has walked to their end."""


def volumes_of(local: LocalTask, agent_folder: Path, engine_path: str) -> set[str]:
    mounts = (mount for container in local.containers for mount in container.mount_points)
    written = {mount.source_volume for mount in mounts if not mount.read_only}
    paths = []
    for volume in (volume for volume in local.definition.volumes if volume.name in written):
        if volume.host and volume.host.source_path:
            paths.append(volume.host.source_path)
        else:
            paths.append(str(volume_directory(agent_folder, volume.name)))
            paths += [f"{engine_path}/volumes/{volume.name}"] if engine_path else []
    return {*paths}


def places_of(local: LocalTask) -> set[str]:
    """Return a process's working directory and the paths that its command names.

    A job's command begins by entering the directory of the job's file.
    """
    paths = list[str]()
    for container in local.containers if local.is_process else ():
        named = dict.fromkeys(map("".join, _PATH.findall(" ".join(container.argv))))
        paths += container.working_directory, *[*named][:NAMED_MAX]
    return {*filter(None, paths)}


def names_temporary(paths: Collection[str], crew: Iterable[Writer]) -> bool:
    """Say whether one is a temporary directory, or a file right in it, such as ``/tmp/part$i``. Blocks.

    A file that is mounted, or a missing directory that a command tries to enter, gives no access to the rest.
    """
    files = {path for path in paths if not os.path.isdir(path)}  # noqa: PTH112
    for writer in crew:
        commands = " ".join(word for container in writer.local.containers for word in container.argv)
        files -= {*writer.volumes, *map("".join, _ENTERED.findall(commands))}
    directories = {*paths, *map(os.path.dirname, files)}
    return bool(created.real_paths(directories) & created.real_paths(created.TEMPORARY))


def by_path(writers: Iterable[Writer]) -> dict[str, list[Writer]]:
    writing = defaultdict[str, list[Writer]](list)
    for writer in writers:
        for path in writer.paths:
            writing[path].append(writer)
    return writing


def is_named_by(local: LocalTask, path: str) -> bool:
    """Say whether a task's command has a file's name as a word."""
    word = re.compile(rf"(?<![\w.-]){re.escape(Path(path).name)}(?![\w.-])")
    return bool(path) and any(word.search(" ".join(container.argv)) for container in local.containers)


def discount_neighbours_file(left: Left, suspect: Writer, others: Iterable[Writer]) -> None:
    """Leave out the largest file if only other work names it, and could have made it. Blocks."""
    size, path = left.largest
    if not path or suspect.user is not None or is_named_by(suspect.local, path):
        return
    with suppress(OSError):
        facts, above = os.lstat(path), _with_parents(path)
        for other in others:
            if other.user in (None, facts.st_uid) and is_named_by(other.local, path):
                temporary = created.TEMPORARY if other.local.is_process else ()
                if above & created.real_paths([*other.paths, *temporary]):
                    left.amounts[facts.st_dev, BYTES] -= size
                    return


def _with_parents(path: str) -> set[str]:
    return {path, *map(str, Path(path).parents)}


def find[K](
    searches: Mapping[K, Search],
    paths: Collection[str],
    left_out: Collection[str],
    devices: Collection[int],
    *,
    seconds: float = SEARCH_S,
    earlier: Earlier | None = None,
    enough: Amounts | None = None,
    is_outdated: Callable[[], bool] = bool,
    changed_after: float = 0.0,
    is_urgent: bool = False,
) -> dict[K, Left]:
    """Add up the files that are younger than each task, but not those that somebody still writes. Blocks.

    A full disk makes many tasks fail together, so one walk serves all. ``paths``: where any work writes.
    Each is walked by itself, as a *top*, and so not as a part of one above it. ``enough``: with so
    much found, the rest is not searched; nor is it once the search ``is_outdated``. Only files that were
    ``changed_after`` count. ``is_urgent``: in a top that takes long, new files will do if they are enough.
    """
    temporary = created.real_paths(created.TEMPORARY)
    real = {path: created.real_paths([path]) - {"/", *temporary} for path in paths}
    spellings = defaultdict[str, list[str]](list)
    for path, resolved in real.items():
        for top in resolved:
            spellings[top].append(path)
    above = {top: _with_parents(top) for top in {*spellings, *temporary}}
    own = {
        key: set[str](temporary if search.has_temporary else ()).union(*map(real.__getitem__, search.paths))
        for key, search in searches.items()
    }
    searched = set[str]().union(*own.values())
    walk = _Walk(sorted({each.started_at for each in searches.values()}), devices, earlier, changed_after)
    walk.run(
        [top for top in above if above[top] & searched],
        {*above, *created.real_paths(left_out)},
        seconds,
        enough or Amounts(),
        is_outdated,
        is_urgent,
    )
    below = defaultdict[str, list[str]](list)
    for top in walk.young:
        for path in above[top]:
            below[path].append(top)
    left = {key: Left() for key in searches}
    for key, search in searches.items():
        for top in {top for path in own[key] for top in below[path]}:
            if not any(search.is_shared(path) for parent in above[top] for path in spellings[parent]):
                there = walk.left_in(top, search)
                left[key].add(there.amounts, there.largest)
    return left


class _Walk:
    def __init__(
        self, starts: list[float], devices: Collection[int], earlier: Earlier | None, changed_after: float
    ) -> None:
        self._starts, self._devices, self._earlier = starts, devices, earlier
        self._changed_after = max([changed_after, *starts[:1]])
        self._passed: set[created.FileId] = set()
        self._grown: dict[str, Amounts] = {}
        self.young = defaultdict[str, dict[tuple[float, int], Left]](lambda: defaultdict(Left))
        """The files of each top by the last of ``starts`` before their birth, and by user."""

    def run(
        self,
        tops: Collection[str],
        skipped: Collection[str],
        seconds: float,
        enough: Amounts,
        is_outdated: Callable[[], bool],
        is_urgent: bool,
    ) -> None:
        """The tops take turns: a directory of millions does not hide the others."""
        self._passed = created.being_written(self._devices) if tops else set()
        walks = deque((top, _files_at(top, skipped, self._devices), Amounts()) for top in tops)
        before = self._earlier.totals if self._earlier else {}
        began, looks, totals = time.monotonic(), 1, dict[str, Amounts]()
        while walks and (passed_s := time.monotonic() - began) < seconds:
            if enough and passed_s >= looks * LOOK_S:
                looks += 1
                # Only a whole walk tells growth from files that have replaced others.
                grown = sum((self.left_in(top, Search(0, ())).amounts for top in totals), Amounts())
                if grown >= enough or is_outdated():
                    for top, *_ in walks:
                        self.young.pop(top, None)
                    break
                until = min(began + seconds, time.monotonic() + SKIM_S)
                if is_urgent and self._skim([top for top, *_ in walks], skipped, enough - grown, until):
                    break
                is_urgent = False
            top, files, total = walks.popleft()
            batch = [*islice(files, FILES_A_TURN)]
            for path, facts in batch:
                total[facts.st_dev, BYTES] += facts.st_blocks * BLOCK_BYTES
                total[facts.st_dev, INODES] += 1
                if facts.st_ctime > self._changed_after:
                    self._add(top, path, facts)
            if len(batch) == FILES_A_TURN:
                walks.append((top, files, total))
                continue
            totals[top] = total
            if top in before:
                self._grown[top] = total - before[top]
        if self._earlier is not None:
            self._earlier.totals = totals | {top: before[top] for top, *_ in walks if top in before}

    def _skim(self, tops: Collection[str], skipped: Collection[str], lacking: Amounts, until: float) -> bool:
        """Look only at directories that have changed. If that finds what is lacking, it stands for a walk.

        Where a whole walk could tell growth from turnover, it counts only files that are merely allocated:
        a database's have data, and nothing else fills a disk faster than it is walked.
        """
        known = self._earlier.totals if self._earlier else {}
        skim = _Walk(self._starts, self._devices, None, self._changed_after)
        skim._passed.update(self._passed)
        for top in tops:
            for path, facts in _in_changed_directories(top, skipped, self._starts[0], until):
                if facts.st_ctime > self._changed_after and (top not in known or _has_no_data(path, facts)):
                    skim._add(top, path, facts)
        if is_enough := sum((skim.left_in(top, Search(0, ())).amounts for top in tops), Amounts()) >= lacking:
            self.young.update(skim.young)
        return is_enough

    def _add(self, top: str, path: str, facts: os.stat_result) -> None:
        file, size, gained = created.file_id(facts), facts.st_blocks * BLOCK_BYTES, 0
        if self._earlier is not None and size >= MIB:
            gained, self._earlier.sizes[file] = size - self._earlier.sizes.get(file, size), size
        if file in self._passed:
            return
        if count := bisect_left(self._starts, created.born_at(path)):
            amounts = {(facts.st_dev, BYTES): size, (facts.st_dev, INODES): 1}
        elif gained > 0:
            count, amounts = bisect_left(self._starts, facts.st_ctime), {(facts.st_dev, BYTES): gained}
        else:
            return
        if facts.st_nlink > 1:
            self._passed.add(file)
        self.young[top][self._starts[count - 1], facts.st_uid].add(amounts, (size, path))

    def left_in(self, top: str, search: Search) -> Left:
        left = Left()
        for (started_at, user), born in self.young[top].items():
            if started_at >= search.started_at and search.user in (None, user):
                left.add(born.amounts, born.largest)
        if top in self._grown:  # files that have replaced others take no room
            left.amounts &= self._grown[top]
        return left


def _in_changed_directories(
    top: str, skipped: Collection[str], since: float, until: float
) -> Iterator[tuple[str, os.stat_result]]:
    """A new file changes its directory. One with two links has no subdirectory, and need not be listed."""
    directories, device = [top], 0
    while directories and time.monotonic() < until:
        with suppress(OSError):
            facts = os.lstat(directory := directories.pop())
            device, has_changed = device or facts.st_dev, facts.st_ctime > since
            if facts.st_dev != device or not (has_changed or facts.st_nlink != 2):
                continue
            with os.scandir(directory) as listing:
                for entry in (entry for entry in listing if entry.path not in skipped):
                    if entry.is_dir(follow_symlinks=False):
                        directories.append(entry.path)
                    if has_changed:
                        with suppress(OSError):
                            yield entry.path, entry.stat(follow_symlinks=False)


def _has_no_data(path: str, facts: os.stat_result) -> bool:
    if not stat.S_ISREG(facts.st_mode):
        return False
    try:
        handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            os.lseek(handle, 0, os.SEEK_DATA)
        finally:
            os.close(handle)
    except OSError as error:
        return error.errno == errno.ENXIO
    return False


def _files_at(
    top: str, skipped: Collection[str], devices: Collection[int]
) -> Iterator[tuple[str, os.stat_result]]:
    with suppress(OSError):
        if (facts := os.lstat(top)).st_dev in devices:
            yield top, facts
            yield from (entry for entry in entries(top, skipped) if entry[0] not in skipped)
