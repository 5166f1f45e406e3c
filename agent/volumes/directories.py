"""Pinned volumes of the process runtime: ``volumes/NAME/data`` in the agent's directory, and an ``id``."""

import os
import shutil
import uuid
from collections.abc import Callable, Set
from functools import partial
from pathlib import Path

import trio

from agent.decide.model import LocalTask
from agent.host import trees
from agent.host.folder import VOLUMES, volume_directory
from agent.volumes import archive, tree
from agent.volumes.mounts import ID_CHARACTERS, id_at, mount_points
from agent.volumes.store import Export, Found, Receive, Send, VolumeError, flush
from cluster.records import DockerVolume
from journal.util.files import exists, is_dir


class DirectoryStore:
    """See ``Store``."""

    def __init__(self, folder: Path, instance: str) -> None:
        self._folder = folder
        self._instance = instance

    async def survey(self) -> tuple[str, dict[str, Found]]:
        def run() -> dict[str, Found]:
            there = (each for each in self._folder.glob(f"{VOLUMES}/*/{tree.TOP}") if is_dir(each))
            points = mount_points()
            return {
                data.parent.name: Found(id=id_at(_written_id(data), data, points), directory=str(data))
                for data in there
            }

        return self._instance, await _on_disk(run)

    async def create(self, name: str, configuration: DockerVolume, runtime: str = "") -> None:
        if configuration.driver not in ("", "local") or configuration.driver_opts:
            raise VolumeError("a driver and its options need an agent with --runtime docker")
        data = volume_directory(self._folder, name)

        def run() -> None:
            data.parent.parent.mkdir(mode=0o711, exist_ok=True)
            data.parent.mkdir(mode=0o700, exist_ok=True)  # until a task mounts it: ``agent.process.spec``
            data.with_name("id").write_text(uuid.uuid4().hex, "ascii")
            data.mkdir()

        await _on_disk(run)
        await flush(str(data))

    async def claim(self, names: Set[str]) -> None:
        await trio.lowlevel.checkpoint()  # an agent's directory is one cluster's

    async def ignore(self, name: str, is_ignored: bool) -> None:
        await trio.lowlevel.checkpoint()  # only an agent with both runtimes has another place for the name

    async def refusal(self, name: str, local: LocalTask) -> str:
        await trio.lowlevel.checkpoint()
        return ""

    async def users(self, name: str) -> list[str]:
        await trio.lowlevel.checkpoint()
        return []

    async def holders(self, name: str) -> set[str]:
        await trio.lowlevel.checkpoint()
        return set()

    async def of_task(self, task: str, name: str) -> Export | None:
        if "/" in name or name in (".", ".."):  # the task may have been refused for that very name
            return None
        directory = self._folder / "tasks" / task / ".volumes" / name
        return partial(archive.pack, directory) if await _on_disk(partial(is_dir, directory)) else None

    async def export(self, name: str, send: Send, *, top_only: bool = False) -> None:
        await archive.pack(volume_directory(self._folder, name), send, top_only=top_only)

    async def fill(self, name: str, receive: Receive) -> None:
        data = volume_directory(self._folder, name)
        await archive.unpack(data, receive)
        await flush(str(data))

    async def remove(self, name: str) -> None:
        directory = volume_directory(self._folder, name).parent
        if await _on_disk(partial(exists, directory)):
            await _on_disk(partial(_delete, directory))


def has_directory(folder: Path, name: str) -> bool:
    """Say whether the agent's directory has a volume, or the remains of one."""
    return is_dir(volume_directory(folder, name).parent)


async def rename(folder: Path, name: str, new_name: str) -> None:
    """Rename a volume durably. It keeps its id. Raises ``VolumeError``."""
    source, target = (volume_directory(folder, each).parent for each in (name, new_name))
    await _on_disk(partial(source.rename, target))
    await flush(str(target.parent))


def _written_id(data: Path) -> str:
    file = data.with_name("id")
    return file.read_text("ascii", "replace")[:ID_CHARACTERS] if exists(file) else ""


def _delete(directory: Path) -> None:
    trees.remove(directory)
    if os.path.lexists(directory):
        shutil.rmtree(directory)  # it raises the reason


async def _on_disk[T](run: Callable[[], T]) -> T:
    try:
        return await trio.to_thread.run_sync(run)
    except (OSError, RecursionError) as error:  # ``rmtree`` recurses
        raise VolumeError(str(error)) from None
