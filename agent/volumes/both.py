"""Pinned volumes of an agent with both runtimes.

A volume is created by the runtime of the first task that mounts it, and stays there: the other runtime mounts
that directory. If a name is in both places, the agent's own directory counts.

A Docker volume that the cluster has not claimed is neither taken for a process's new one nor deleted. It is
ignored instead, until a container asks for it.
"""

import errno
import os
from collections.abc import Container, Set
from dataclasses import replace
from pathlib import Path

from agent.decide.model import LocalTask
from agent.decide.outsiders import written_by
from agent.docker import outsiders
from agent.docker.api import DockerApi
from agent.host.folder import volume_directory
from agent.volumes.directories import DirectoryStore
from agent.volumes.engine import EngineStore
from agent.volumes.store import Export, Found, Receive, Send, Store, StoreUnavailable, VolumeError, flush
from cluster.containers.runtimes import PROCESS
from cluster.records import DockerVolume, HostVolume, Volume
from cluster.records.definitions import VOLUME_NAME
from cluster.records.pins import pinned_volumes
from journal.util.files import is_dir, is_file

IGNORED = "ignored-volumes"
"""In the agent's directory: a file for each Docker volume that is ignored."""


class BothStores:
    """See ``Store``. ``folder`` is the agent's; ``is_confined``: its processes run as users of their own."""

    def __init__(
        self, api: DockerApi, folder: Path, cluster: str, instance: str, *, is_confined: bool = False
    ) -> None:
        self._directories = DirectoryStore(folder, instance)
        self._engine = EngineStore(api, cluster, instance)
        self._api, self._folder = api, folder
        self._is_confined = is_confined

    async def survey(self) -> tuple[str, dict[str, Found]]:
        own, directories = await self._directories.survey()
        try:
            engine, volumes = await self._engine.survey()
        except StoreUnavailable as error:
            raise StoreUnavailable(str(error), directories) from None
        volumes = {name: each for name, each in volumes.items() if not self._is_ignored(name)}
        return engine, volumes | {name: replace(each, store=own) for name, each in directories.items()}

    async def create(self, name: str, configuration: DockerVolume, runtime: str = "") -> None:
        # One that is moved here stays what it was: only Docker's have labels.
        is_directory = runtime == PROCESS if runtime else not configuration.labels
        is_directory = is_directory or self._is_ignored(name)
        await (self._directories if is_directory else self._engine).create(name, configuration)

    async def claim(self, names: Set[str]) -> None:
        if at_engine := {name for name in names if not self._is_directory(name)}:
            await self._engine.claim(at_engine)

    async def ignore(self, name: str, is_ignored: bool) -> None:
        if not VOLUME_NAME.fullmatch(name) or is_ignored == self._is_ignored(name):
            return
        mark = self._folder / IGNORED / name
        try:
            mark.parent.mkdir(exist_ok=True)
            if is_ignored:
                mark.touch()
            else:
                mark.unlink()
        except OSError as error:
            raise VolumeError(str(error)) from None
        await flush(str(mark.parent))

    async def refusal(self, name: str, local: LocalTask) -> str:
        if not local.is_process or self._is_directory(name):
            return ""
        is_own_user = not (
            self._is_confined or local.task.confined or any(it.user for it in local.containers)
        )
        directory = await self._engine.directory(name)
        if is_own_user and directory and os.access(directory, os.R_OK | os.X_OK):
            return ""
        return (
            "its data is in a Docker volume, which a process reaches only as root on the engine's machine;"
            " run the task as a container"
        )

    async def mounting(self, local: LocalTask) -> LocalTask:
        """Return a task that mounts the other runtime's volumes by their paths. Raises ``OSError``."""
        paths: dict[str, str] = {}
        for name in (each.name for each in pinned_volumes(local.definition)):
            if self._is_directory(name) and not local.is_process:
                paths[name] = str(volume_directory(self._folder, name))
            elif local.is_process and not self._is_directory(name):
                try:
                    paths[name] = await self._engine.directory(name)
                except VolumeError as error:
                    raise OSError(errno.EIO, str(error)) from None
        if not any(paths.values()):
            return local
        volumes = tuple(
            Volume(name=it.name, host=HostVolume(source_path=paths[it.name])) if paths.get(it.name) else it
            for it in local.definition.volumes
        )
        return replace(local, definition=replace(local.definition, volumes=volumes))

    async def outside_writer(self, local: LocalTask, container: str, but: Container[str] = ()) -> str:
        """Return ``outsiders.writer_of`` for a process. Raises ``DockerError`` and ``VolumeError``."""
        written, directories = written_by(local, container), set[str]()
        for name in sorted(filter(VOLUME_NAME.fullmatch, written)):
            if self._of(name) is self._directories:
                written.remove(name)  # a namesake at the engine is other data
                directories |= self._paths(name)
        return await outsiders.writer_of(self._api, written, but, directories)

    def _paths(self, name: str) -> set[str]:
        """A volume's directory may be a link to a disk of its own."""
        directory = volume_directory(self._folder, name)
        return {str(directory), str(directory.resolve())}

    async def users(self, name: str) -> list[str]:
        if self._is_directory(name):
            return await self._engine.writers_into(self._paths(name))
        return await self._of(name).users(name)

    async def holders(self, name: str) -> set[str]:
        return await self._of(name).holders(name)

    async def of_task(self, task: str, name: str) -> Export | None:
        return await self._directories.of_task(task, name) or await self._engine.of_task(task, name)

    async def export(self, name: str, send: Send, *, top_only: bool = False) -> None:
        await self._of(name).export(name, send, top_only=top_only)

    async def fill(self, name: str, receive: Receive) -> None:
        await self._of(name).fill(name, receive)

    async def remove(self, name: str) -> None:
        at_engine = (await self._engine.survey())[1].get(name)
        await self.ignore(name, at_engine is not None and not at_engine.is_claimed)
        await self._of(name).remove(name)

    def _of(self, name: str) -> Store:
        return self._directories if self._is_directory(name) or self._is_ignored(name) else self._engine

    def _is_ignored(self, name: str) -> bool:
        return is_file(self._folder / IGNORED / name)

    def _is_directory(self, name: str) -> bool:
        return is_dir(volume_directory(self._folder, name))
