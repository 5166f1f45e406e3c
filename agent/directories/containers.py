"""Copies what a stopped container wrote in its working directory into its task's home, for ``written``."""

from __future__ import annotations

import os
import posixpath
import shutil
import stat
import tarfile
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import trio

from agent.decide.container_files import Choice, choose, is_below, requests
from agent.decide.model import LocalTask
from agent.directories.archives import MIB, TooLarge, over
from agent.directories.written import OF_CONTAINER
from agent.docker.api import DockerApi, DockerAway, DockerError
from agent.docker.spec import container_name
from agent.host.job_directories import FILES, IN_CONTAINER
from agent.host.room import NoRoom, check_room
from agent.host.tars import TarReader
from agent.host.trees import entries, remove
from agent.store.manifest import ENTRIES_MAX

_Members = Iterator[tuple[str, tarfile.TarInfo]]
"""With their paths in the container."""


def writes_to_container(local: LocalTask) -> bool:
    """Say whether a task's working directory may go with its container."""
    if local.is_process or local.definition.sandbox is not None:
        return False
    return not is_below(local.containers[0].working_directory or "/", f"{IN_CONTAINER}/{FILES}")


async def copy_out(engine: DockerApi, local: LocalTask, home: Path, bytes_max: int) -> list[str]:
    """Return what is left out. Raises ``DockerError``, ``TooLarge``, ``NoRoom``, and as ``TarReader``."""
    assert local.task.job is not None
    facts = await engine.inspect(container_name(local.id, local.containers[0].name))
    if facts is None:
        raise DockerAway("the Docker engine does not have it any more")
    top = posixpath.normpath(facts["Config"].get("WorkingDir") or "/")
    mounts = {it["Destination"] for it in facts.get("Mounts") or ()} | {
        *(facts["HostConfig"].get("Tmpfs") or ())
    }
    paths = await _in_layer(engine, facts)
    for volume in _anonymous_volumes(facts):
        if is_below(top, volume) or choose([f"{volume}/_"], top, ()).files:
            since = int(datetime.fromisoformat(facts["Created"]).timestamp())
            await _read(engine, facts["Id"], volume, partial(_add_newer, paths, since))
            mounts.discard(volume)
    choice = await trio.to_thread.run_sync(choose, paths, top, mounts, local.task.job.script or "")
    if not (choice.files or choice.cached):
        return choice.left_out
    await trio.to_thread.run_sync(remove, home / OF_CONTAINER)
    copy = _Copy(home / OF_CONTAINER, top, choice, bytes_max)
    await copy.fetch(engine, facts["Id"], choice.files, mounts)
    copy.allow_only(bytes_max // 2)
    try:
        for level in choice.cached:
            await copy.fetch(engine, facts["Id"], level, mounts)
    except TooLarge, NoRoom:
        return [*(f"a part of {it}" for it in choice.caches), *choice.left_out, *copy.special]
    return [*choice.left_out, *copy.special]


async def _in_layer(engine: DockerApi, facts: Mapping[str, Any]) -> list[str]:
    """Return the paths that a container created or changed. The engine walks the whole image to tell."""
    upper = ((facts.get("GraphDriver") or {}).get("Data") or {}).get("UpperDir")
    if not (upper and os.geteuid() == 0 and os.access(upper, os.R_OK | os.X_OK)):
        return await engine.changes(facts["Id"])

    def listing() -> list[str]:
        present = (path for path, it in entries(upper) if not stat.S_ISCHR(it.st_mode))  # or it was deleted
        return [path.removeprefix(upper) for path in present]

    return await trio.to_thread.run_sync(listing)


def _anonymous_volumes(facts: Mapping[str, Any]) -> list[str]:
    """Return where a container has the volumes that its image asks for, which are removed with it."""
    host = facts["HostConfig"]
    named = {bind.partition(":")[0] for bind in host.get("Binds") or ()}
    named |= {mount.get("Source") for mount in host.get("Mounts") or ()}
    volumes = (
        it for it in facts.get("Mounts") or () if it.get("Type") == "volume" and it["Name"] not in named
    )
    return [
        it["Destination"] for it in volumes if it["Destination"] in (facts["Config"].get("Volumes") or ())
    ]


def _add_newer(paths: list[str], since: int, _tar: TarReader, members: _Members) -> None:
    paths += (path for path, member in members if member.mtime >= since)


class _Copy:
    """Of files and links. A directory is there if it has one of them."""

    def __init__(self, directory: Path, top: str, choice: Choice, bytes_max: int) -> None:
        self._directory, self._top, self._choice = directory.resolve(), top, choice
        self._bytes_max, self._size, self._count = bytes_max, 0, 0
        self.special: list[str] = []

    def allow_only(self, more_bytes: int) -> None:
        self._bytes_max = min(self._bytes_max, self._size + more_bytes)

    async def fetch(
        self, engine: DockerApi, container: str, paths: Collection[str], mounts: set[str]
    ) -> None:
        for root, below in requests(sorted(paths), mounts):
            await _read(engine, container, root, partial(self._take, due := set(below)))
            for path in sorted(due - {root}):  # its content came under a name that was not wanted
                await _read(engine, container, path, partial(self._take, {path}))

    def _take(self, due: set[str], tar: TarReader, members: _Members) -> None:
        for path, member in members:
            if path in due and not member.islnk():
                due.remove(path)
                self._create(path, member, tar)
            if not due:
                return

    def _create(self, path: str, member: tarfile.TarInfo, tar: TarReader) -> None:
        name = posixpath.relpath(path, self._top)
        if not (member.isreg() or member.issym()):
            self.special += [] if member.isdir() else [name]
            return
        self._size, self._count = self._size + member.size, self._count + 1
        if self._size > self._bytes_max:
            raise TooLarge(f"{over(self._bytes_max)}, with {name[-60:]!r}")
        if self._count > ENTRIES_MAX:
            raise TooLarge(f"has more than {ENTRIES_MAX} files")
        if (target := self._directory / name).parent.resolve() != target.parent:
            raise ValueError(f"{name[-60:]!r} is below a link")
        target.parent.mkdir(parents=True, exist_ok=True)
        if member.issym():
            is_inside = self._choice.has(member.linkname)
            inside = posixpath.relpath(member.linkname, posixpath.dirname(path)) if is_inside else ""
            target.symlink_to(inside or member.linkname)
            return
        check_room(self._directory, max(member.size, min(self._size, 2 * MIB)))  # small files add up
        with target.open("xb") as file:
            shutil.copyfileobj(tar.content(member), file)
        target.chmod(member.mode & 0o777 | 0o400)
        os.utime(target, (member.mtime, member.mtime))


async def _read(
    engine: DockerApi, container: str, root: str, take: Callable[[TarReader, _Members], None]
) -> None:
    """Pass the archive of a path to ``take``, in a thread. It need not read all of it."""
    send, receive = trio.open_memory_channel[bytes](4)
    errors: list[Exception] = []

    async def pass_on(piece: bytes) -> None:
        with trio.CancelScope(shield=True), suppress(trio.BrokenResourceError):  # it must not raise
            await send.send(piece)

    async def download() -> None:
        with send:
            try:
                await engine.read_archive(container, root, pass_on)
            except (DockerError, ValueError) as error:
                errors.append(error)

    def read() -> None:
        tar, parent = TarReader(_Pieces(receive)), posixpath.dirname(root)
        take(tar, ((posixpath.normpath(posixpath.join(parent, it.name)), it) for it in tar))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(download)
        try:
            with receive:
                await trio.to_thread.run_sync(read)
        except (TooLarge, NoRoom, OSError, ValueError, OverflowError, tarfile.TarError) as error:
            errors.append(error)
        nursery.cancel_scope.cancel()
    if errors:
        raise errors[0]


class _Pieces:
    """A file for a thread."""

    def __init__(self, receive: trio.MemoryReceiveChannel[bytes]) -> None:
        self._receive, self._buffer = receive, bytearray()

    def read(self, size: int, /) -> bytes:
        with suppress(trio.EndOfChannel):
            while len(self._buffer) < size:
                self._buffer += trio.from_thread.run(self._receive.receive)
        piece = bytes(self._buffer[:size])
        del self._buffer[:size]
        return piece
