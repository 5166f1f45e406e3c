"""Ballast files, which occupy the space that ``agent.decide.ballast`` reserves. No content. Blocks."""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from agent.decide import ballast
from agent.decide.disk import Gauge
from agent.host.folder import BALLAST
from journal.storage.ballast import Ballast


class EmptyFiles:
    """What a ``Ballast`` is for bytes, for inodes."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def _names(self) -> set[str]:
        return {name for name in os.listdir(self._folder) if name.isdecimal()}  # noqa: PTH208

    @property
    def size(self) -> int:
        return len(self._names())

    def resize(self, size: int) -> None:
        present, wanted = self._names(), {*map(str, range(size))}
        for name in sorted(present - wanted, key=int, reverse=True):
            (self._folder / name).unlink()
        for name in sorted(wanted - present, key=int):
            (self._folder / name).touch()


def room(path: str | Path, gauge: Gauge) -> tuple[int, int]:
    """Return how much is free, and of how much."""
    facts = os.statvfs(path)
    if gauge.resource.is_bytes:
        return facts.f_bavail * facts.f_frsize, facts.f_blocks * facts.f_frsize
    return facts.f_favail, facts.f_files


def _holder(agent_folder: Path, gauge: Gauge) -> Ballast | EmptyFiles:
    (folder := agent_folder / BALLAST).mkdir(0o700, exist_ok=True)
    return Ballast(folder) if gauge.resource.is_bytes else EmptyFiles(folder)


def _debt(agent_folder: Path, gauge: Gauge) -> Path:
    """A sparse file whose length is ``Gauge.owed``: changing that takes no room."""
    return agent_folder / BALLAST / ("owed-bytes" if gauge.resource.is_bytes else "owed-inodes")


def recall_owed(agent_folder: Path, gauge: Gauge) -> int:
    with suppress(OSError):
        return _debt(agent_folder, gauge).stat().st_size
    return 0


def record_owed(agent_folder: Path, gauge: Gauge, amount: int) -> None:
    with suppress(OSError), _debt(agent_folder, gauge).open("ab") as file:
        file.truncate(amount)


def held(agent_folder: Path, gauge: Gauge) -> int:
    with suppress(OSError):
        return _holder(agent_folder, gauge).size
    return 0


def drop(agent_folder: Path) -> None:
    shutil.rmtree(agent_folder / BALLAST, ignore_errors=True)


def take(agent_folder: Path, gauge: Gauge) -> None:
    with suppress(OSError):
        holder, facts = _holder(agent_folder, gauge), os.statvfs(agent_folder)
        for_root = (facts.f_bfree - facts.f_bavail) * facts.f_frsize if gauge.resource.is_bytes else 0
        capacity = room(agent_folder, gauge)[1]
        _debt(agent_folder, gauge).touch()
        holder.resize(ballast.while_calm(gauge, holder.size, capacity=capacity, for_root=for_root))


def take_back(agent_folder: Path, gauge: Gauge, amount: int) -> int:
    """Return how much it has got."""
    record_owed(agent_folder, gauge, max(gauge.owed - amount, 0))  # first, or a restart may take it twice
    with suppress(OSError):
        holder = _holder(agent_folder, gauge)
        had = holder.size
        holder.resize(had + amount)
        return holder.size - had
    return 0


def give(agent_folder: Path, gauge: Gauge) -> int:
    """Give a ration; return what that took. No count shows how much of root's room has to be made up for."""
    given = 0
    with suppress(OSError):
        holder = _holder(agent_folder, gauge)
        had = holder.size
        while True:
            holder.resize(
                ballast.after_giving(gauge, had - given, had=had, free=room(agent_folder, gauge)[0])
            )
            if had - holder.size <= given:
                break
            given = had - holder.size
    return given
