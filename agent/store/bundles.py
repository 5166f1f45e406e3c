"""The bundles on this machine: ``store/<team's id>/manifests/<name>``, and the blobs that these list.

A manifest is written before its blobs, so that they are not swept and a transfer can be resumed. Only
coroutines do not block. Methods raise ``StoreError`` and ``OSError``.
"""

import os
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

import msgpack
import trio

from agent.host.trees import remove
from agent.store.blobs import LISTED, MANIFESTS, Blobs, OverQuota, Owner
from agent.store.manifest import Entry, Manifest, StoreError, Type, on_disk
from agent.store.modes import unpack_modes
from agent.store.request import Name
from cluster.kinds import digest
from journal.errors import JournalError
from journal.util.files import sync_path, write_synced

STORE = "store"
"""In the agent's directory."""


class Bundles:
    """``owner``: looks up a team's quota. ``make_room``: deletes what a team can spare; None: all."""

    def __init__(
        self,
        root: Path,
        owner: Callable[[str], Awaitable[Owner]],
        make_room: Callable[[str | None], Awaitable[None]],
    ) -> None:
        self.blobs, self._owner, self._make_room = Blobs(root), owner, make_room
        self.used_at: dict[Name, float] = {}
        """All that are here, whole or not, by the machine's clock."""
        self._users = Counter[Name]()
        self._changing = trio.Lock()
        for path in root.glob(f"*/{MANIFESTS}/*"):
            try:
                with path.open("rb") as file:
                    self.used_at[Name(*msgpack.Unpacker(file).unpack())] = path.stat().st_mtime
            except ValueError, TypeError, msgpack.UnpackException:  # a power loss cut it short
                self.blobs.delete(path)

    def _manifest_path(self, name: Name) -> Path:
        return self.blobs.directory(name.team, MANIFESTS) / digest(repr(tuple(name)))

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
        return None if manifest is None or self.blobs.missing(name.team, manifest.blobs) else manifest

    def size_of(self, names: Sequence[Name]) -> int:
        """Return what some bundles of one team take of its quota."""
        manifests = [*filter(None, map(self._read, names))]
        blobs = {entry.content: entry.size for manifest in manifests for entry in manifest.blobs}
        return sum(map(on_disk, (*blobs.values(), *(len(manifest.packed) for manifest in manifests))))

    def _read(self, name: Name) -> Manifest | None:
        with suppress(FileNotFoundError, StoreError):
            packed = self._manifest_path(name).read_bytes().removeprefix(msgpack.packb(name))
            if (manifest := Manifest.unpack(packed)).digest == name.digest:
                return manifest
        return None

    @asynccontextmanager
    async def arriving(self, name: Name, manifest: Manifest, *, is_kept: bool) -> AsyncIterator[list[Entry]]:
        """Enter with the blobs to add. Only what ``is_kept`` must fit the quota: tasks have to start."""
        if manifest.digest != name.digest:
            raise StoreError("the list of files does not match its digest")
        owner = await self._owner(name.team) if is_kept else None
        with self.using(name), ExitStack() as room:
            try:
                missing = await self._admit(name, manifest, owner, room)
            except StoreError as error:
                with suppress(JournalError):
                    await self._make_room(name.team if isinstance(error, OverQuota) else None)
                missing = await self._admit(name, manifest, owner, room)
            yield missing

    async def _admit(
        self, name: Name, manifest: Manifest, owner: Owner | None, room: ExitStack
    ) -> list[Entry]:
        async with self._changing:
            missing = await trio.to_thread.run_sync(self.blobs.missing, name.team, manifest.blobs)
            size = sum(on_disk(entry.size) for entry in missing)
            total = size + (0 if name in self.used_at else on_disk(len(manifest.packed)))
            if owner is not None:
                self.blobs.check_quota(owner, total)
            if not self.blobs.has_room(total, is_needed=owner is None):
                raise StoreError("the machine's disk is nearly full")
            self.used_at[name] = time.time()
            await trio.to_thread.run_sync(self._write_manifest, name, manifest)
            room.enter_context(self.blobs.awaiting(name.team, missing))
            return missing

    def _write_manifest(self, name: Name, manifest: Manifest) -> None:
        if self._read(name) is not None:
            return
        path = self._manifest_path(name)
        for directory in (path.parent, path.parent.with_name(LISTED)):
            directory.mkdir(parents=True, exist_ok=True)
        self.blobs.delete(path)
        write_synced(path, packed := msgpack.packb(name) + manifest.packed, f"{path.name}.new")
        self.blobs.count(path, len(packed))
        for directory in path.parents[:4]:
            sync_path(directory)

    def unpack(
        self, team: str, manifest: Manifest, target: Path, modes: str = "", top_mode: int = 0o755
    ) -> None:
        """Create a directory, whole or not at all. ``modes``: from ``pack_modes``."""
        staging = target.with_suffix(".partial")
        remove(staging)
        top = os.fsencode(staging)
        entries = zip(manifest.entries, unpack_modes(modes, manifest), strict=True)
        for entry, mode in ((Entry(b"", Type.DIRECTORY), top_mode), *entries):
            trio.from_thread.check_cancelled()
            path = top + b"/" + entry.path
            if entry.type is Type.LINK:
                os.symlink(entry.content, path)  # noqa: PTH211
                continue
            if entry.is_file:
                with open(path, "xb") as file:  # noqa: PTH123
                    self.blobs.copy(team, entry, file)
                os.utime(path, (entry.modified_at, entry.modified_at))
            else:
                os.mkdir(path)  # noqa: PTH102
            os.chmod(path, mode | (0o400 if entry.is_file else 0o700))  # noqa: PTH101
        staging.rename(target)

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
            self.blobs.sweep(team, {entry.content for manifest in manifests for entry in manifest.blobs})
        for name in doomed:  # last: after a kill they are swept again
            self.blobs.delete(self._manifest_path(name))
