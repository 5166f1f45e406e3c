"""The bundles on this machine: ``store/<team's id>/blobs/<SHA-256>`` and ``…/manifests/<name>``.

A manifest is written before its blobs, so that they are not swept and a transfer can be resumed. A blob gets
its name once it is checked and synced. Only coroutines do not block. Methods raise ``StoreError`` and
``OSError``.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import IO

import msgpack
import trio

from agent.decide.disk import BYTES, MIB, lines_of
from agent.host.trees import remove
from agent.store.manifest import Entry, Manifest, StoreError, Type, on_disk, shown
from agent.store.request import Name
from agent.store.transfer import Changed, copy_checked
from cluster.kinds import digest
from cluster.storage.bundles import team_id
from journal.files import sync_path, write_synced

STORE = "store"
"""In the agent's directory."""
SYNCS_AT_ONCE = 16
SYNCED_TOGETHER = 256
"""Blobs. A sync after each small one would take most of the time."""


class Bundles:
    """``quota``: returns a team's limit. ``make_room``: deletes what can be spared."""

    def __init__(
        self, root: Path, quota: Callable[[str], Awaitable[int]], make_room: Callable[[], Awaitable[None]]
    ) -> None:
        self._root, self._quota, self._make_room = root, quota, make_room
        self.used_at: dict[Name, float] = {}
        """All that are here, whole or not, by the machine's clock."""
        self.damaged: set[str] = set()
        """Teams that have lost a blob."""
        self._users = Counter[Name]()
        self._held, self._arriving = Counter[str](), Counter[str]()
        """Bytes by team's id."""
        self._counting, self._changing = threading.Lock(), trio.Lock()
        root.mkdir(0o700, exist_ok=True)
        remove(self.scratch)
        self.scratch.mkdir(exist_ok=True)
        for path in root.glob("*/manifests/*"):
            try:
                with path.open("rb") as file:
                    self.used_at[Name(*msgpack.Unpacker(file).unpack())] = path.stat().st_mtime
            except (ValueError, TypeError, msgpack.UnpackException):  # a power loss cut it short
                path.unlink()
        for path in (*root.glob("*/blobs/*"), *root.glob("*/manifests/*")):
            self._held[path.parts[-3]] += on_disk(path.stat().st_size)

    @property
    def scratch(self) -> Path:
        return self._root / "scratch"

    def blob(self, team: str, entry: Entry) -> Path:
        return self._root / f"{team_id(team)}/blobs/{entry.content.hex()}"

    def _manifest_path(self, name: Name) -> Path:
        return self._root / team_id(name.team) / "manifests" / digest(repr(tuple(name)))

    @contextmanager
    def using(self, name: Name) -> Iterator[None]:
        """Keep a bundle meanwhile."""
        self._users[name] += 1
        try:
            yield
        finally:
            self._users -= Counter([name])
            if name in self.used_at:
                self.used_at[name] = time.time()

    def whole(self, name: Name) -> Manifest | None:
        """Return a bundle's manifest, if all its blobs are here."""
        manifest = self._read(name)
        return None if manifest is None or self._missing(name.team, manifest) else manifest

    def _read(self, name: Name) -> Manifest | None:
        with suppress(FileNotFoundError, StoreError):
            packed = self._manifest_path(name).read_bytes().removeprefix(msgpack.packb(name))
            if (manifest := Manifest.unpack(packed)).digest == name.digest:
                return manifest
        return None

    def _missing(self, team: str, manifest: Manifest) -> list[Entry]:
        blobs = self._root / team_id(team) / "blobs"

        def is_here(entry: Entry) -> bool:
            try:
                return os.stat(f"{blobs}/{entry.content.hex()}").st_size == entry.size  # noqa: PTH116
            except FileNotFoundError:
                return False

        return [entry for entry in manifest.blobs if not is_here(entry)]

    # -- adding ---------------------------------------------------------------------------

    @asynccontextmanager
    async def arriving(self, name: Name, manifest: Manifest, *, is_kept: bool) -> AsyncIterator[list[Entry]]:
        """Enter with the blobs to ``add``. Only what ``is_kept`` must fit the quota: tasks have to start."""
        if manifest.digest != name.digest:
            raise StoreError("the list of files does not match its digest")
        team, quota = team_id(name.team), await self._quota(name.team) if is_kept else None
        with self.using(name):
            for is_last in (False, True):
                async with self._changing:
                    missing = await trio.to_thread.run_sync(self._missing, name.team, manifest)
                    size = sum(on_disk(entry.size) for entry in missing)
                    listed = 0 if name in self.used_at else on_disk(len(manifest.packed))
                    if not (why := self._refusal(name.team, size + listed, quota)):
                        self.used_at[name] = time.time()
                        await trio.to_thread.run_sync(self._write_manifest, name, manifest)
                        self._arriving[team] += size
                        break
                if is_last:
                    raise StoreError(why)
                await self._make_room()
            try:
                yield missing
            finally:
                self._arriving[team] -= size

    def _refusal(self, team: str, size: int, quota: int | None) -> str:
        held = self._held[team_id(team)] + self._arriving[team_id(team)]
        if size and quota is not None and held + size > quota:
            whose = f"team {team}" if team else "the operator"
            return (
                f"{BYTES.shown(size)} more do not fit: {whose} has {BYTES.shown(held)} of files here, and may"
                f" have {BYTES.shown(quota)} (synod quota set --files)"
            )
        has_room = self.has_room(size + self._arriving.total(), is_needed=quota is None)
        return "" if has_room else "the machine's disk is nearly full"

    def has_room(self, size: int, *, is_needed: bool = False) -> bool:
        """A little, and what a task needs, is allowed on a low disk, for as long as its agent takes tasks."""
        usage = shutil.disk_usage(self._root)
        lines = lines_of(BYTES, usage.total)
        return usage.free - size >= (lines.low if size > MIB and not is_needed else lines.short)

    def _delete(self, team: str, path: Path) -> None:
        with self._counting, suppress(FileNotFoundError):
            size = on_disk(path.stat().st_size)
            path.unlink()
            self._held[team_id(team)] -= size

    def _write_manifest(self, name: Name, manifest: Manifest) -> None:
        if self._read(name) is not None:
            return
        path = self._manifest_path(name)
        for directory in (path.parent, path.parent.with_name("blobs")):
            directory.mkdir(parents=True, exist_ok=True)
        self._delete(name.team, path)
        write_synced(path, packed := msgpack.packb(name) + manifest.packed, f"{path.name}.new")
        with self._counting:
            self._held[team_id(name.team)] += on_disk(len(packed))
        for directory in path.parents[:4]:
            sync_path(directory)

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
        blob = None
        with ThreadPoolExecutor(SYNCS_AT_ONCE) as threads:  # so the disk flushes once for many
            list(threads.map(sync_path, (path for _, path in files)))
        for entry, path in files:
            with self._counting:
                self._held[team_id(team)] += (
                    0 if (blob := self.blob(team, entry)).exists() else on_disk(entry.size)
                )
                path.replace(blob)
        if blob is not None:
            sync_path(blob.parent)

    # -- reading --------------------------------------------------------------------------

    def copy(self, team: str, entry: Entry, target: IO[bytes]) -> None:
        """Write a blob. A damaged one is deleted, so that it is fetched again. Raises ``Changed`` then."""
        path = self.blob(team, entry)
        with path.open("rb") as file:
            try:
                copy_checked(file, target, entry)
            except Changed:
                self._delete(team, path)
                self.damaged.add(team)
                raise Changed(f"its copy of {shown(entry.path)} is damaged") from None

    def unpack(self, team: str, manifest: Manifest, target: Path, owner: tuple[int, int] | None) -> None:
        """Create a directory, whole or not at all. Any user may write to it; its parent keeps others out."""
        staging = target.with_suffix(".partial")
        remove(staging)
        top = os.fsencode(staging)
        for entry in (Entry(b"", Type.DIRECTORY), *manifest.entries):
            trio.from_thread.check_cancelled()
            path = top + b"/" + entry.path
            if entry.type is Type.LINK:
                os.symlink(entry.content, path)  # noqa: PTH211
                continue
            if entry.is_file:
                with open(path, "xb") as file:  # noqa: PTH123
                    self.copy(team, entry, file)
                os.utime(path, (entry.modified_at, entry.modified_at))
            else:
                os.mkdir(path)  # noqa: PTH102
            os.chmod(path, 0o666 if entry.type is Type.FILE else 0o777)  # noqa: PTH101
            if owner is not None:
                os.chown(path, *owner)
        staging.rename(target)

    # -- deleting -------------------------------------------------------------------------

    async def drop(self, names: dict[Name, float]) -> None:
        """Delete these, unless they were used after the given times, and the blobs that only they have."""
        async with self._changing:
            doomed = [
                name for name, at in names.items() if self.used_at.get(name) == at and not self._users[name]
            ]
            for name in doomed:
                del self.used_at[name]
            if doomed:
                await trio.to_thread.run_sync(self._sweep, doomed, [*self.used_at])

    def _sweep(self, doomed: Sequence[Name], kept: Sequence[Name]) -> None:
        for team in {name.team for name in doomed}:
            manifests = filter(None, (self._read(name) for name in kept if name.team == team))
            needed = {entry.content.hex() for manifest in manifests for entry in manifest.blobs}
            for path in self._root.glob(f"{team_id(team)}/blobs/*"):
                if path.name not in needed:
                    self._delete(team, path)
        for name in doomed:  # last: after a kill they are swept again
            self._delete(name.team, self._manifest_path(name))


def hashed(file: IO[bytes], path: bytes) -> Entry:
    """Return the entry of a file that was just written."""
    size = file.seek(0, os.SEEK_END)
    file.seek(0)
    return Entry(path, Type.FILE, hashlib.file_digest(file, "sha256").digest(), size)  # type: ignore[arg-type]
