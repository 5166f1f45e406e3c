"""Gives a project's task the files that it mounts from the directory of its Compose file.

On the machine where the file was applied it mounts the real ones, as under Compose. Elsewhere it gets a copy.
Under confinement it always does: whoever applies a project can claim any directory to be the real one.
"""

import os
import socket
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path

import trio

from agent.decide.model import LocalTask
from agent.features import Feature
from agent.features.store import Store
from agent.host.trees import remove
from agent.store.manifest import Manifest, StoreError, Type
from agent.store.request import Name
from agent.store.transfer import Changed
from cluster.codec import RecordInvalid
from cluster.records import HostVolume
from cluster.records.bundles import ProjectFiles
from cluster.storage.bundles import files_key
from journal.util.files import exists

COPY = "mounted"
"""In a task's directory."""
"""Some programs ignore a configuration that anybody may write."""


class MountedFiles(Feature):
    def needs_preparing(self, local: LocalTask) -> bool:
        return local.task.project_files is not None

    async def prepare(self, local: LocalTask) -> str:
        files, copy = local.task.project_files, self._copy_of(local)
        if files is None or exists(copy):
            return ""
        async with AsyncExitStack() as held:
            if (problem := await self.fetch(local, held)) or not await self._needs_copy(files):
                return problem
            try:
                with suppress(Changed):
                    return await self._unpack(local, files)
                return await self._unpack(local, files)  # the damaged blob is missing now, and is fetched
            except (StoreError, RecordInvalid) as error:
                return _not_here(error)

    async def fetch(self, local: LocalTask, held: AsyncExitStack) -> str:
        """Have a task's files in the store while ``held``; return why it cannot start, or ""."""
        if (files := local.task.project_files) is None:
            return ""
        if absent := await trio.to_thread.run_sync(_absent, files, abandon_on_cancel=True):
            return (
                f"CannotCreateContainerError: {absent} is not on this machine, and was not sent: mount it"
                " read-only (:ro) if it is small, or create it here"
            )
        if await self._needs_copy(files):
            held.enter_context(self.context.feature(Store).keeper.bundles.using(self._name(files)))
            try:
                await self._manifest(local, files)
            except (StoreError, RecordInvalid) as error:
                return _not_here(error)
        return ""

    def before_start(self, local: LocalTask) -> LocalTask:
        if (files := local.task.project_files) is None:
            return local
        if not (exists(copy := self._copy_of(local)) or self.context.options.confine):
            return local
        paths = {path: str(copy / os.path.relpath(path, files.directory)) for path in files.sent}
        volumes = tuple(
            replace(volume, host=HostVolume(source_path=paths[volume.host.source_path]))
            if volume.host and volume.host.source_path in paths
            else volume
            for volume in local.definition.volumes
        )
        return replace(local, definition=replace(local.definition, volumes=volumes))

    async def _needs_copy(self, files: ProjectFiles) -> bool:
        if self.context.options.confine or not files.digest:
            return bool(files.digest)
        return not await trio.to_thread.run_sync(_is_real, files, abandon_on_cancel=True)

    def _copy_of(self, local: LocalTask) -> Path:
        return self.context.folder.task_folder(local.id).absolute() / COPY

    def _name(self, files: ProjectFiles) -> Name:
        return Name(files_key(self.context.agent.cluster, "", files.digest), "", files.digest)

    async def _manifest(self, local: LocalTask, files: ProjectFiles) -> Manifest:
        keeper, task = self.context.feature(Store).keeper, "" if local.is_preparation else local.id
        job, wait_s = local.task.job.job if local.task.job else "", self.context.options.job_data_wait_s
        service = local.task.service
        return await keeper.fetch(self._name(files), job=job, service=service, task=task, wait_s=wait_s)

    async def _unpack(self, local: LocalTask, files: ProjectFiles) -> str:
        manifest, bundles = await self._manifest(local, files), self.context.feature(Store).keeper.bundles
        # The digest leaves the files' times out, but a web server's caching needs them to change.
        dated = manifest._replace(entries=[it._replace(modified_at=files.sent_at) for it in manifest.entries])
        copy = self._copy_of(local)

        def unpack() -> None:
            remove(unfinished := copy.with_suffix(".open"))
            bundles.unpack("", dated, unfinished)
            _make_private(unfinished, manifest, files)
            unfinished.rename(copy)

        await trio.to_thread.run_sync(unpack)
        return ""


def _make_private(copy: Path, manifest: Manifest, files: ProjectFiles) -> None:
    """An agent that is not root cannot give a file to another user: it stays readable for that one."""
    for entry in reversed(manifest.entries):
        name = os.fsdecode(entry.path)
        if entry.type is not Type.LINK and (ownership := files.private.get(name)):
            with suppress(PermissionError):
                os.chown(copy / name, ownership.uid, ownership.gid)
                (copy / name).chmod(ownership.mode)


def _is_real(files: ProjectFiles) -> bool:
    with suppress(OSError):
        inode = Path(files.directory).stat().st_ino % (1 << 63)
        return (socket.gethostname(), inode) == (files.host, files.inode)
    return False


def _absent(files: ProjectFiles) -> str:
    """Return a path that the engine would create as an empty directory. It may see more than the agent."""
    for path in files.expected:
        try:
            Path(path).stat()
        except FileNotFoundError, NotADirectoryError:
            return path
        except OSError:
            continue
    return ""


def _not_here(error: Exception) -> str:
    return f"CannotCreateContainerError: the project's files cannot be fetched: {error}; apply it again"
