"""Finds what an ended task has left outside its own directories, however quickly it wrote that."""

from __future__ import annotations

import os
import re
import time
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from agent.decide.disk import BYTES, INODES
from agent.decide.model import LocalTask
from agent.disk import created
from agent.disk.meter import BLOCK_BYTES, Amounts, entries
from agent.host.folder import volume_directory

SEARCH_S = 3.0
NAMED_MAX = 100
_PATH = re.compile(r"""'(/[^']+)'|"(/[^"]+)"|(?<![\w./])(/[^\s'";|&<>()]+)""")


def paths_of(local: LocalTask, agent_folder: Path, engine_path: str) -> set[str]:
    """Return its volumes, and of a process its working directory and the paths that its command names.

    A job's command begins by entering the directory of the job's file.
    """
    mounts = (mount for container in local.containers for mount in container.mount_points)
    written = {mount.source_volume for mount in mounts if not mount.read_only}
    paths = []
    for volume in (volume for volume in local.definition.volumes if volume.name in written):
        if volume.host and volume.host.source_path:
            paths.append(volume.host.source_path)
        else:
            paths.append(str(volume_directory(agent_folder, volume.name)))
            paths += [f"{engine_path}/volumes/{volume.name}"] if engine_path else []
    for container in local.containers if local.is_process else ():
        named = dict.fromkeys(map("".join, _PATH.findall(" ".join(container.argv))))
        paths += container.working_directory, *[*named][:NAMED_MAX]
    return {os.path.normpath(path) for path in paths if path} - {"/", *created.TEMPORARY}


def born_since(moment: float, paths: Iterable[str], tasks_folder: Path, devices: Collection[int]) -> Amounts:
    """Add up the younger files, but not tasks' own, nor those that somebody still writes. Blocks.

    The paths take turns: a directory of millions does not hide the others.
    """
    in_use, young = created.being_written(devices), Amounts()
    tops = {*map(os.path.realpath, paths)}
    walks = deque(_files_at(top, {*tops, os.path.realpath(tasks_folder)}, devices) for top in tops)
    until = time.monotonic() + SEARCH_S
    while walks and time.monotonic() < until:
        if (entry := next(walk := walks.popleft(), None)) is not None:
            walks.append(walk)
            path, facts = entry
            is_young = facts.st_ctime > moment and created.is_born_after(moment, path)
            if is_young and created.file_id(facts) not in in_use:
                in_use.add(created.file_id(facts))
                young[facts.st_dev, BYTES] += facts.st_blocks * BLOCK_BYTES
                young[facts.st_dev, INODES] += 1
    return young


def _files_at(
    top: str, skipped: Collection[str], devices: Collection[int]
) -> Iterator[tuple[str, os.stat_result]]:
    with suppress(OSError):
        if (facts := os.lstat(top)).st_dev in devices:
            yield top, facts
            yield from entries(top, skipped)
