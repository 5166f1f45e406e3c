"""Copies what a stopped container wrote in its working directory into its task's home, for ``written``."""

import os
import posixpath
import shutil
import stat
import tarfile
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import IO, Any

import trio

from agent.decide.container_files import (
    GARBLED,
    Choice,
    choose,
    directories_in,
    garbled,
    given_files,
    is_below,
    requests,
)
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

COPY_S_MAX = 600
_METACOPY = "trusted.overlay.metacopy"
"""Marks a file of a layer whose content is still the image's."""
_Members = Iterator[tuple[str, tarfile.TarInfo]]
"""With their paths in the container."""


def writes_to_container(local: LocalTask) -> bool:
    """Say whether a task's working directory may go with its container."""
    if local.is_process or local.definition.sandbox is not None:
        return False
    return not is_below(local.main.working_directory or "/", f"{IN_CONTAINER}/{FILES}")


async def copy_out(engine: DockerApi, local: LocalTask, home: Path, bytes_max: int) -> list[str]:
    """Return what is left out.

    Raises ``DockerError``, ``TooLarge``, ``NoRoom``, ``OSError``, and as ``TarReader``.
    """
    with trio.move_on_after(COPY_S_MAX):
        return await _copy_out(engine, local, home, bytes_max)
    raise TimeoutError(
        f"that took over {COPY_S_MAX} s; give the job `files: true`, or write to $SYNOD_OUTPUT"
    )


async def _copy_out(engine: DockerApi, local: LocalTask, home: Path, bytes_max: int) -> list[str]:
    assert local.task.job is not None
    facts = await engine.inspect(container_name(local.id, local.main.name))
    if facts is None:
        raise DockerAway("the Docker engine does not have it any more")
    layer = _layer_of(facts)
    paths = await (trio.to_thread.run_sync(_in_layer, layer) if layer else _changes(engine, facts["Id"]))
    links = await trio.to_thread.run_sync(_Links, engine, facts["Id"], paths)
    top = await links.resolve(facts["Config"].get("WorkingDir") or "/")
    targets = [
        *(it["Destination"] for it in facts.get("Mounts") or ()),
        *(facts["HostConfig"].get("Tmpfs") or ()),
    ]
    mounts = {await links.resolve(it) for it in targets}
    in_layer = {*paths} if layer else set()
    for volume in [await links.resolve(it) for it in _anonymous_volumes(facts)]:
        if is_below(top, volume) or choose([f"{volume}/_"], top, ()).files:
            paths += await _in_volume(engine, facts, volume)
            in_layer = {path for path in in_layer if not is_below(path, volume)}
            mounts.discard(volume)
    variables = {
        name: value for name, _, value in (it.partition("=") for it in facts["Config"].get("Env") or ())
    }
    homes = (variables.get("HOME") or "/", "/root") if any("/." in path for path in paths) else ()
    choice = await trio.to_thread.run_sync(
        partial(
            choose,
            paths,
            top,
            mounts,
            local.task.job.script or "",
            given={await links.resolve(it) for it in given_files(local.containers, local.main)},
            homes={await links.resolve(posixpath.join(top, it)) for it in homes},
            temporary=posixpath.normpath(variables.get("TMPDIR", "")),
        )
    )
    if not (choice.files or choice.cached):
        return choice.left_out
    await trio.to_thread.run_sync(remove, home / OF_CONTAINER)
    copy = _Copy(home / OF_CONTAINER, top, choice, bytes_max)

    async def fetch(wanted: set[str]) -> None:
        taken = await trio.to_thread.run_sync(copy.take_from_layer, layer, wanted & in_layer)
        await copy.fetch(engine, facts["Id"], wanted - taken, mounts)

    await fetch(choice.files)
    copy.allow_only(bytes_max // 2)
    try:
        for level in choice.cached:
            await fetch(level)
    except TooLarge, NoRoom:
        return [*(f"a part of {it}" for it in choice.caches), *choice.left_out, *copy.special]
    return [*choice.left_out, *copy.special]


class _Links:
    """Of a container. The engine is not asked about what its changed paths show to be real."""

    def __init__(self, engine: DockerApi, container: str, changed: Collection[str]) -> None:
        self._engine, self._container, self._changed = engine, container, {*changed}
        self._real = {path: path for path in directories_in(changed)}

    async def resolve(self, path: str) -> str:
        """Return a path without links. A last part that the container has changed is not followed."""
        real, names = "/", [name for name in posixpath.normpath(path).split("/") if name]
        for count, name in enumerate(names, 1):
            step = posixpath.join(real, name)
            if count == len(names) and step in self._changed:
                return step
            if step not in self._real:
                self._real[step] = await self._engine.link_target(self._container, step) or step
            real = self._real[step]
        return real


def _layer_of(facts: Mapping[str, Any]) -> str:
    """Return the directory with what a container created or changed; "" if this agent cannot read it."""
    upper = ((facts.get("GraphDriver") or {}).get("Data") or {}).get("UpperDir")
    return upper if upper and os.geteuid() == 0 and os.access(upper, os.R_OK | os.X_OK) else ""


def _in_layer(layer: str) -> list[str]:
    paths = []
    for path, facts in entries(layer):
        trio.from_thread.check_cancelled()
        if not stat.S_ISCHR(facts.st_mode):  # or it was deleted
            paths.append(path.removeprefix(layer))
    return paths


async def _changes(engine: DockerApi, container: str) -> list[str]:
    """Return the paths that a container created or changed. The engine walks the whole image to tell."""
    paths = await engine.changes(container)
    if unclear := {path for path in paths if GARBLED in path}:
        top = posixpath.commonpath([posixpath.dirname(path.partition(GARBLED)[0]) for path in unclear])
        named = (path for path in await _listing(engine, container, top) if garbled(path) in unclear)
        return [*({*paths} - unclear), *named]
    return paths


async def _in_volume(engine: DockerApi, facts: Mapping[str, Any], volume: str) -> list[str]:
    """Return the paths in an image's volume that a container created or changed.

    An old file is the image's, or came with ``cp -p`` or ``tar``. A container that never starts tells which.
    """
    since = int(datetime.fromisoformat(facts["Created"]).timestamp())
    found = await _listing(engine, facts["Id"], volume)
    if all(modified_at >= since for modified_at, _ in found.values()):
        return [*found]
    name = f"synod-unchanged-{facts['Id']}"  # so the next agent removes one that was left
    await engine.remove(name, force=True)
    try:
        config = {"Image": facts["Image"], "Cmd": ["none"], "HostConfig": {"NetworkMode": "none"}}
        await engine.create(name, {**config, "Volumes": facts["Config"]["Volumes"]})
        of_image = await _listing(engine, name, volume)
    finally:
        with trio.CancelScope(shield=True), suppress(DockerError):
            await engine.remove(name, force=True)
    return [path for path, state in found.items() if state != of_image.get(path)]


async def _listing(engine: DockerApi, container: str, root: str) -> dict[str, tuple[float, int]]:
    """Return the time and size of all but the directories below a path."""
    found: dict[str, tuple[float, int]] = {}

    def take(_tar: TarReader, members: _Members) -> None:
        found.update((path, (it.mtime, it.size)) for path, it in members if not it.isdir())

    await _read(engine, container, root, take)
    return found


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


class _Copy:
    """Of files and links. A directory is there if it has one of them."""

    def __init__(self, directory: Path, top: str, choice: Choice, bytes_max: int) -> None:
        self._directory, self._top, self._choice = directory.resolve(), top, choice
        self._bytes_max, self._size, self._count = bytes_max, 0, 0
        self.special: list[str] = []

    def allow_only(self, more_bytes: int) -> None:
        self._bytes_max = min(self._bytes_max, self._size + more_bytes)

    def take_from_layer(self, layer: str, paths: Collection[str]) -> set[str]:
        """Copy what the engine is not needed for, and return that. It follows no link. Blocks."""
        taken = set()
        for path in sorted(paths):
            trio.from_thread.check_cancelled()
            with ExitStack() as stack:
                *parents, name = layer, *path[1:].split("/")
                directory = None
                for parent in parents:
                    directory = os.open(parent, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
                    stack.callback(os.close, directory)
                facts, member, content = os.lstat(name, dir_fd=directory), tarfile.TarInfo(), None
                if stat.S_ISREG(facts.st_mode):
                    handle = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
                    content = stack.enter_context(os.fdopen(handle, "rb"))
                    if _METACOPY in os.listxattr(handle) or not os.path.samestat(facts, os.fstat(handle)):
                        continue
                    member.size, member.mode, member.mtime = facts.st_size, facts.st_mode, facts.st_mtime
                elif stat.S_ISLNK(facts.st_mode):
                    member.type, member.linkname = tarfile.SYMTYPE, os.readlink(name, dir_fd=directory)
                else:
                    member.type = tarfile.DIRTYPE if stat.S_ISDIR(facts.st_mode) else tarfile.FIFOTYPE
                self._create(path, member, content)
            taken.add(path)
        return taken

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
                self._create(path, member, tar.content(member) if member.isreg() else None)
            if not due:
                return

    def _create(self, path: str, member: tarfile.TarInfo, content: IO[bytes] | None) -> None:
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
        if content is None:
            is_inside = self._choice.has(member.linkname)
            inside = posixpath.relpath(member.linkname, posixpath.dirname(path)) if is_inside else ""
            target.symlink_to(inside or member.linkname)
            return
        check_room(self._directory, max(member.size, min(self._size, 2 * MIB)))  # small files add up
        with target.open("xb") as file:
            shutil.copyfileobj(content, file)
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
