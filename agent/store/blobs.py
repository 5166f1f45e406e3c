"""The content on this machine, by team and SHA-256. Methods block, and raise ``StoreError`` and ``OSError``.

* ``store/<team's id>/blobs/<SHA-256>`` stays while a bundle's manifest lists it.
* ``store/<team's id>/linked/<SHA-256>`` stays while it has another hard link, such as a task's output in
  ``jobs/``. So the file system counts the references, and deleting one needs no free byte.

A blob gets its name once it is checked and synced.
"""

import hashlib
import os
import shutil
import tempfile
import threading
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, NamedTuple

from agent.decide.disk import BYTES, MIB, lines_of
from agent.host.trees import remove
from agent.store.manifest import Entry, StoreError, Type, on_disk, shown
from agent.store.transfer import Changed, copy_checked
from cluster.records.bundles import BYTES_MAX_DEFAULT
from cluster.storage.bundles import team_id
from journal.util.files import exists, sync_path

LISTED, LINKED, MANIFESTS = "blobs", "linked", "manifests"
SYNCS_AT_ONCE = 16
SYNCED_TOGETHER = 256
"""Blobs. A sync after each small one would take most of the time."""


class Owner(NamedTuple):
    team: str = ""
    quota: int | None = None
    """None: only its bundles are limited, by the default."""


class OverQuota(StoreError):
    """A team may not have ``size`` more bytes on this machine."""

    def __init__(self, owner: Owner, size: int, held: int, quota: int) -> None:
        whose = f"team {owner.team}" if owner.team else "the operator"
        super().__init__(
            f"{BYTES.shown(size)} more do not fit: {whose} has {BYTES.shown(held)} of files here, and may"
            f" have {BYTES.shown(quota)} (synod quota set --files)"
        )
        self.size = size


class Blobs:
    """Any thread may call it."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._damaged: set[str] = set()
        self._held = Counter[tuple[str, str]]()
        """Bytes by team's id and directory."""
        self._arriving: dict[object, tuple[str, dict[bytes, int]]] = {}
        """By transfer: its team, and the sizes of the blobs that are still to come."""
        self._linked: dict[int, Path] = {}
        """By inode."""
        self._counting = threading.RLock()
        root.mkdir(0o700, exist_ok=True)
        remove(self.scratch)
        self.scratch.mkdir(exist_ok=True)
        for directory in (LISTED, LINKED, MANIFESTS):
            for path in root.glob(f"*/{directory}/*"):
                self.count(path, (facts := path.stat()).st_size)
                if directory == LINKED:
                    self._linked[facts.st_ino] = path
                    self._release(facts.st_ino)

    @property
    def scratch(self) -> Path:
        return self._root / "scratch"

    def directory(self, team: str, name: str) -> Path:
        return self._root / team_id(team) / name

    def path(self, team: str, entry: Entry) -> Path:
        return self.directory(team, LISTED) / entry.content.hex()

    # -- room -----------------------------------------------------------------------------

    def count(self, path: Path, size: int) -> None:
        """Charge a new file in one of a team's directories to it."""
        with self._counting:
            self._held[path.parts[-3], path.parts[-2]] += on_disk(size)

    def delete(self, path: Path) -> None:
        with self._counting, suppress(FileNotFoundError):
            size = on_disk(path.stat().st_size)
            path.unlink()
            self._held[path.parts[-3], path.parts[-2]] -= size

    def check_quota(self, owner: Owner, size: int) -> None:
        """For a bundle. What is linked does not keep it out: that makes room when the team saves more."""
        held = self._held_by(owner.team, LISTED, MANIFESTS)
        if size and held + size > (quota := BYTES_MAX_DEFAULT if owner.quota is None else owner.quota):
            raise OverQuota(owner, size, held, quota)

    def excess(self, owner: Owner, size: int) -> int:
        """Return by how much a team would be over its quota with a linked blob of this size."""
        held = self._held_by(owner.team, LISTED, MANIFESTS, LINKED)
        return 0 if owner.quota is None else held + size - owner.quota

    def _held_by(self, team: str, *directories: str) -> int:
        return sum(self._held[team_id(team), it] for it in directories) + self._awaited(team)

    def _awaited(self, team: str | None = None) -> int:
        with self._counting:
            return sum(
                sum(sizes.values()) for whose, sizes in self._arriving.values() if team in (None, whose)
            )

    def has_room(self, size: int, *, is_needed: bool = False) -> bool:
        """A little, and what a task needs, is allowed on a low disk, for as long as its agent takes tasks."""
        usage = shutil.disk_usage(self._root)
        lines, size = lines_of(BYTES, usage.total), size + self._awaited()
        return usage.free - size >= (lines.low if size > MIB and not is_needed else lines.short)

    @contextmanager
    def awaiting(self, team: str, entries: Sequence[Entry]) -> Iterator[None]:
        """Keep room for blobs, until each has arrived."""
        with self._counting:
            self._arriving[transfer := object()] = team, {it.content: on_disk(it.size) for it in entries}
        try:
            yield
        finally:
            with self._counting:
                del self._arriving[transfer]

    # -- those that manifests list --------------------------------------------------------

    def missing(self, team: str, entries: Sequence[Entry]) -> list[Entry]:
        directory = self.directory(team, LISTED)

        def is_here(entry: Entry) -> bool:
            try:
                return os.stat(f"{directory}/{entry.content.hex()}").st_size == entry.size  # noqa: PTH116
            except FileNotFoundError:
                return False

        return [entry for entry in entries if not is_here(entry)]

    def add(self, team: str, entries: Sequence[Entry], source: IO[bytes]) -> None:
        """Store the blobs that follow one another in ``source``."""
        for start in range(0, len(entries), SYNCED_TOGETHER):
            with tempfile.TemporaryDirectory(dir=self.scratch) as staging:
                written = []
                try:
                    for entry in entries[start : start + SYNCED_TOGETHER]:
                        with (path := Path(staging, entry.content.hex())).open("wb") as file:
                            copy_checked(source, file, entry)
                        written.append((entry, path))
                finally:  # what has arrived need not be sent again
                    self.install(team, written)

    def install(self, team: str, files: Sequence[tuple[Entry, Path]]) -> None:
        """Make blobs of checked files in ``scratch``."""
        with ThreadPoolExecutor(SYNCS_AT_ONCE) as threads:  # so the disk flushes once for many
            list(threads.map(sync_path, (path for _, path in files)))
        for entry, path in files:
            with self._counting:
                is_new = not exists(blob := self.path(team, entry))
                path.replace(blob)
                if is_new:
                    self.count(blob, entry.size)
                for whose, sizes in self._arriving.values():
                    if whose == team:
                        sizes.pop(entry.content, None)
        if files:
            sync_path(self.directory(team, LISTED))

    def copy(self, team: str, entry: Entry, target: IO[bytes]) -> None:
        """Write a blob. A damaged one is deleted, so that it is fetched again. Raises ``Changed`` then."""
        with self.path(team, entry).open("rb") as file:
            try:
                copy_checked(file, target, entry)
            except Changed:
                self.delete(self.path(team, entry))
                self.note_damage({team})
                raise Changed(f"its copy of {shown(entry.path)} is damaged") from None

    def note_damage(self, teams: Collection[str]) -> None:
        with self._counting:
            self._damaged.update(teams)

    def take_damaged(self) -> set[str]:
        """Return the teams that have lost a blob since the last call."""
        with self._counting:
            teams, self._damaged = self._damaged, set()
        return teams

    def sweep(self, team: str, listed: Collection[bytes]) -> None:
        """Delete all but those with these SHA-256s."""
        names = {content.hex() for content in listed}
        for path in self.directory(team, LISTED).glob("*"):
            if path.name not in names:
                self.delete(path)

    # -- those that are linked ------------------------------------------------------------

    def link(self, owner: Owner, file: Path) -> None:
        """Make a synced file a link to its team's blob with that content. Raises ``OverQuota``.

        Where no link can be made, as across file systems, it stays a file of its own.
        """
        entry = _entry_of(file)
        blob, twin = self.directory(owner.team, LINKED) / entry.content.hex(), Path(f"{file}-link")
        with suppress(OSError):
            if _entry_of(blob) == entry:  # it may be damaged, or have as many links as it can
                twin.hardlink_to(blob)
                twin.replace(file)
                return
        with self._counting:
            if owner.quota is not None and (excess := self.excess(owner, size := on_disk(entry.size))) > 0:
                raise OverQuota(owner, size, owner.quota + excess - size, owner.quota)
            with suppress(OSError):
                blob.parent.mkdir(parents=True, exist_ok=True)
                self.delete(blob)
                blob.hardlink_to(file)
                self.count(blob, entry.size)
                self._linked[file.stat().st_ino] = blob

    def share_of(self, link: Path) -> float:
        """Return what a link's team is charged for it: its blob, divided among all links."""
        with suppress(FileNotFoundError):
            if (facts := link.stat()).st_ino in self._linked:
                return on_disk(facts.st_size) / max(1, facts.st_nlink - 1)
        return 0.0

    @contextmanager
    def releasing(self, link: Path) -> Iterator[None]:
        """Enter to delete or replace a link. Its blob goes with the last one."""
        inode = None
        with suppress(FileNotFoundError, NotADirectoryError):
            inode = link.stat().st_ino
        yield
        if inode is not None:
            self._release(inode)

    def _release(self, inode: int) -> None:
        with self._counting, suppress(FileNotFoundError):
            if (blob := self._linked.get(inode)) and blob.stat().st_nlink == 1:
                del self._linked[inode]
                self.delete(blob)


def hashed(file: IO[bytes], path: bytes) -> Entry:
    """Return the entry of a file that was just written."""
    size = file.seek(0, os.SEEK_END)
    file.seek(0)
    return Entry(path, Type.FILE, hashlib.file_digest(file, "sha256").digest(), size)  # type: ignore[call-overload]


def _entry_of(path: Path) -> Entry:
    with path.open("rb") as file:
        return hashed(file, b"")
