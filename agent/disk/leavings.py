"""Finds what tasks have left outside their own directories, however quickly they wrote that."""

from __future__ import annotations

import os
import re
import time
from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, TypeVar

from agent.decide.disk import BYTES, INODES, MIB, Resource
from agent.decide.model import LocalTask
from agent.disk import created
from agent.disk.meter import BLOCK_BYTES, Amounts, entries
from agent.host.folder import volume_directory

K = TypeVar("K")
SEARCH_S = 3.0
NAMED_MAX = 100
_PATH = re.compile(r"""'(/[^']+)'|"(/[^"]+)"|(?<![\w./])(/[^\s'";|&<>()]+)""")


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
    of_others: Collection[str] = ()
    """Where other work writes: what is there does not count."""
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


def names(local: LocalTask, path: str) -> bool:
    """Say whether a task's command has a file's name as a word."""
    word = re.compile(rf"(?<![\w.-]){re.escape(Path(path).name)}(?![\w.-])")
    return bool(path) and any(word.search(" ".join(container.argv)) for container in local.containers)


def is_anothers(path: str, suspect: LocalTask, others: Iterable[Writer]) -> bool:
    """Say whether other work that could have made a file names it, and the suspect does not. Blocks."""
    if names(suspect, path):
        return False
    above = {path, *map(str, Path(path).parents)}
    try:
        owner = os.lstat(path).st_uid
    except OSError:
        return False
    return any(
        names(other.local, path)
        and other.user in (None, owner)
        and above & created.real_paths([*other.paths, *(created.TEMPORARY if other.local.is_process else ())])
        for other in others
    )


def find(
    searches: Mapping[K, Search],
    left_out: Path,
    devices: Collection[int],
    *,
    seconds: float = SEARCH_S,
    sizes: dict[created.FileId, int] | None = None,
) -> dict[K, Left]:
    """Add up the files that are younger than each task, but not those that somebody still writes. Blocks.

    A full disk makes many tasks fail together, so one walk serves all. ``sizes``: of the large files that
    earlier walks saw changing. With them, what an older file has gained since then counts too.
    """
    temporary = created.real_paths(created.TEMPORARY)
    named = {path for each in searches.values() for path in (*each.paths, *each.of_others)}
    real = {path: created.real_paths([path]) - {"/", *temporary} for path in named}
    tops = temporary.union(*real.values())
    lineage = {top: {top, *map(str, Path(top).parents)} for top in tops}
    counted = {}
    for task, search in searches.items():
        own = set[str](temporary if search.has_temporary else ()).union(*map(real.__getitem__, search.paths))
        others = set[str]().union(*map(real.__getitem__, search.of_others))
        counted[task] = [top for top in tops if lineage[top] & own and not lineage[top] & others]
    starts = sorted(search.started_at for search in searches.values())
    skipped = tops | created.real_paths([str(left_out)])
    young = _young(set[str]().union(*counted.values()), skipped, starts, devices, seconds, sizes)
    left = {task: Left() for task in searches}
    for task, search in searches.items():
        for top in counted[task]:
            for (started_at, user), born in young[top].items():
                if started_at >= search.started_at and search.user in (None, user):
                    left[task].add(born.amounts, born.largest)
    return left


def _young(
    tops: Collection[str],
    skipped: Collection[str],
    starts: list[float],
    devices: Collection[int],
    seconds: float,
    sizes: dict[created.FileId, int] | None,
) -> dict[str, dict[tuple[float, int], Left]]:
    """Return the files of each top by the last of ``starts`` before their birth, and by user.

    The tops take turns: a directory of millions does not hide the others.
    """
    young: dict[str, dict[tuple[float, int], Left]] = {top: defaultdict(Left) for top in tops}
    passed = created.being_written(devices) if tops else set()
    walks = deque((top, _files_at(top, skipped, devices)) for top in tops)
    until = time.monotonic() + seconds
    while walks and time.monotonic() < until:
        top, walk = walks.popleft()
        if (entry := next(walk, None)) is None:
            continue
        walks.append((top, walk))
        path, facts = entry
        if facts.st_ctime <= starts[0]:
            continue
        file, size = created.file_id(facts), facts.st_blocks * BLOCK_BYTES
        gained = 0
        if sizes is not None and size >= MIB:
            gained, sizes[file] = size - sizes.get(file, size), size
        if file in passed:
            continue
        if earlier := bisect_left(starts, created.born_at(path)):
            amounts = {(facts.st_dev, BYTES): size, (facts.st_dev, INODES): 1}
        elif gained > 0:
            earlier, amounts = bisect_left(starts, facts.st_ctime), {(facts.st_dev, BYTES): gained}
        else:
            continue
        if facts.st_nlink > 1:
            passed.add(file)
        young[top][starts[earlier - 1], facts.st_uid].add(amounts, (size, path))
    return young


def _files_at(
    top: str, skipped: Collection[str], devices: Collection[int]
) -> Iterator[tuple[str, os.stat_result]]:
    with suppress(OSError):
        if (facts := os.lstat(top)).st_dev in devices:
            yield top, facts
            yield from (entry for entry in entries(top, skipped) if entry[0] not in skipped)
