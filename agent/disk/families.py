"""Measures and deletes the files of confined processes in the machine's temporary directories. Blocks.

Nothing else runs as a family's user, so the owner of a file tells whose it is, however it was written: by one
``fallocate``, by short commands in a loop, or by a task that has long ended. It does not tell which of the
family's tasks that was, so their files are measured, and given up, together.
"""

import os
import subprocess
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

from agent.decide.disk import BYTES, INODES, Resource
from agent.disk import created
from agent.disk.meter import BLOCK_BYTES, Amounts, entries
from agent.disk.writers import running_users
from agent.process import accounts

_PATHS_AT_ONCE = 1_000


class FamilyFiles:
    """A measurement in slices, like a ``Meter``'s. Nothing else may be called during ``advance``."""

    def __init__(self, agent_folder: Path) -> None:
        self._agent_folder = agent_folder
        self._walk: Generator[None] | None = None
        self._last: dict[int, Amounts] = {}
        self._next = defaultdict[int, Amounts](Counter)
        self.is_complete = False
        """Whether a measurement has ended since room is scarce."""
        self.names: dict[int, str] = {}
        """Of the families, by user."""
        self.busy: set[int] = set()
        """The users that had a process when the last slice ended."""

    @property
    def is_under_way(self) -> bool:
        return self._walk is not None

    def held(self, device: int, resource: Resource) -> dict[int, int]:
        """Return the amount of each user that has any."""
        key = device, resource
        amounts = {
            user: max(tally.get(user, Counter())[key] for tally in (self._last, self._next))
            for user in {*self._last, *self._next}
        }
        return {user: amount for user, amount in amounts.items() if amount}

    def advance(self, traced: Collection[str], spared: Collection[str], budget_s: float) -> None:
        """Go on with the measurement, or begin one.

        ``traced``: files that count for a single task. ``spared``: volumes, which may be in such a directory.
        """
        until = time.monotonic() + budget_s
        self._walk = self._walk or self._measure(traced, spared)
        if all(time.monotonic() < until for _ in self._walk):
            self._walk, self._last, self._next, self.is_complete = (
                None,
                self._next,
                defaultdict(Counter),
                True,
            )
        self.busy = running_users() if self._last or self._next else set()

    def forget(self) -> None:
        if self._walk is not None:
            self._walk.close()
        self._walk, self._last, self._next, self.is_complete = None, {}, defaultdict(Counter), False

    def _measure(self, traced: Collection[str], spared: Collection[str]) -> Generator[None]:
        self.names = accounts.recorded(self._agent_folder)
        for top, top_facts in _listing(spared) if self.names else ():
            yield
            if (user := top_facts.st_uid) in self.names:
                for path, facts in chain([(top, top_facts)], entries(top)):
                    if facts.st_uid == user and path not in traced:
                        self._next[user][facts.st_dev, BYTES] += facts.st_blocks * BLOCK_BYTES
                        self._next[user][facts.st_dev, INODES] += 1
                    yield


def delete(user: int, device: int, spared: Collection[str]) -> int:
    """Delete a user's temporary files on one device, unless it has a process; count the entries that went."""
    paths = [path for path, facts in _listing(spared) if (facts.st_uid, facts.st_dev) == (user, device)]
    # These directories are sticky: without a process of the owner, nobody can swap an entry for a link.
    if user in running_users():
        return 0
    for start in range(0, len(paths), _PATHS_AT_ONCE):
        # Others may have files in its directories, and change them meanwhile: find follows no link.
        own = "-xdev", "-user", str(user), "-delete"
        subprocess.run(
            ["find", *paths[start : start + _PATHS_AT_ONCE], *own], capture_output=True, check=False
        )
    return sum(not os.path.lexists(path) for path in paths)


def _listing(spared: Collection[str]) -> Iterator[tuple[str, os.stat_result]]:
    """Yield what is directly in the temporary directories, unless it holds something spared."""
    kept = {str(above) for path in created.real_paths(spared) for above in (path, *Path(path).parents)}
    for directory in created.real_paths(created.TEMPORARY):
        with suppress(OSError), os.scandir(directory) as listing:
            for entry in listing:
                with suppress(OSError):
                    if entry.path not in kept:
                        yield entry.path, entry.stat(follow_symlinks=False)
