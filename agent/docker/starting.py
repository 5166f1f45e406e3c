"""The start sequence of a container, which a stop can interrupt.

A container is created, then noted, then started: an agent that dies in between finds it by its name, and
goes on.
"""

import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import STOPPED_BEFORE_START, LocalTask
from agent.decide.volumes import Unfit, image_mounts, image_project, with_image_mounts
from agent.docker import options, outsiders, spec
from agent.docker.answers import digest_of, image_volumes
from agent.docker.api import BAD_REQUEST, DockerApi, DockerAway, DockerRefused, DockerTimeout
from agent.docker.attached import until_claimed
from agent.docker.bridges import tenant_of
from agent.docker.creation import Creator
from agent.docker.failures import FROM_DAEMON, Failed, discard, faults_as_oserror
from agent.docker.notes import Notes
from agent.docker.pause import Pauses
from agent.docker.pulls import Pulls
from agent.docker.sandbox import Sandboxes
from agent.docker.spec import Image
from agent.docker.turns import STARTS_A_CORE, Turns
from agent.docker.users import owner_of
from agent.host.folder import container_folder
from agent.host.job_access import hand_over, mark_due
from agent.host.job_directories import home_of
from agent.mesos import fetching
from agent.task_hooks import ProvideVolumes
from cluster.containers.runtimes import ATTACH_LABEL
from cluster.records.pins import RUNS_BEFORE
from cluster.records.tasks import INTERRUPTED
from cluster.syntax.entry_points import entry_point_for
from journal.util.lazy import dataclass

EXIT_NOT_STARTED = 128
REFUSALS_MAX = 5
"""A container fails to start when the engine has refused so often what it needs; a bad request, at once."""
_OF_CONTAINER = ("CannotCreateContainerError", "CannotStartContainerError")


@dataclass(kw_only=True)
class Starter:
    """``folder`` is the agent's. ``announce`` is awaited just before a container of a task starts."""

    api: DockerApi
    folder: Path
    notes: Notes
    pulls: Pulls
    creator: Creator
    pauses: Pauses
    sandboxes: Sandboxes
    announce: Callable[[LocalTask, str], Awaitable[None]]
    provide_volumes: ProvideVolumes | None
    wall: Callable[[], float]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self._turns = Turns(STARTS_A_CORE * (os.cpu_count() or 1))
        self._preparing: dict[tuple[str, str], trio.CancelScope] = {}
        """Containers on their way to a start that was not asked for yet: a stop still prevents it."""

    def prevent(self, task: str, container: str) -> bool:
        """Cancel a start, if one is being prepared."""
        preparing = self._preparing.get((task, container))
        if preparing is not None:
            preparing.cancel()
        return preparing is not None

    async def start(self, local: LocalTask, container: str, attempt: int) -> None:
        """Start a container that has not had this attempt, or note why it never will."""
        try:
            with faults_as_oserror():
                async with AsyncExitStack() as held:
                    container_id = await self._prepare(local, container, attempt, held)
                    if container_id is not None:
                        await self._start_by_id(container_id)
        except DockerAway:
            self.notes.write(local.id, container, interrupted=attempt)
            raise
        except Failed as failed:
            name, colon, why = str(failed).partition(": ")
            was_interrupted = self.notes.read(local.id, container).get("interrupted") == attempt
            if was_interrupted and name in _OF_CONTAINER and why.startswith(FROM_DAEMON):
                # The engine trips over what it had begun, and some of that may run.
                name = INTERRUPTED
                with faults_as_oserror(), suppress(DockerRefused):
                    await self.api.remove(spec.container_name(local.id, container), force=True)
            refused = {
                "reason": name + colon + local.given.hidden_in(why),
                "exitCode": failed.exit_code,
                "at": self.wall(),
            }
            self.notes.write(local.id, container, refused=refused)

    async def _prepare(self, local: LocalTask, name: str, attempt: int, held: AsyncExitStack) -> str | None:
        """Do all that a start needs, unless it is stopped meanwhile; return what is to be started, by its id.

        ``held`` gets what is to stay as it is until the container was started. Between the last look at
        whether it was stopped and the call that starts it nothing else happens.
        """
        where = (local.id, name)
        made: str | None = None
        with trio.CancelScope() as scope:
            self._preparing[where] = scope
            try:
                if attempt:
                    await held.enter_async_context(self.pauses.hold(local))
                    made = await self._make_again(local, name, attempt)
                else:
                    made = await self._make(local, name, held)
                if ATTACH_LABEL in local.container(name).docker_labels:
                    await until_claimed(container_folder(self.folder, local.id, name))
                await outsiders.wait_for_writers(
                    self.api, local, name, partial(self.pulls.link.show_wait, local.id)
                )
                await held.enter_async_context(self._turns.turn())
                await self.announce(local, name)
                if made is not None:
                    labels = local.container(name).docker_labels
                    await self.creator.bridges.join(made, labels, tenant_of(local))
                if made is not None and local.definition.sandbox is not None:
                    await self.sandboxes.guard(local, container_folder(self.folder, local.id, name), made)
                if not attempt and local.is_withdrawn and await local.is_withdrawn():
                    scope.cancel()
            except Unfit as unfit:
                raise Failed(f"CannotCreateContainerError: {unfit}") from None
            except fetching.NotFetched as failure:
                raise Failed(str(failure)) from None
            except DockerRefused as refused:
                refusals = self.notes.read(*where).get("refusals", 0) + 1
                if refused.status == BAD_REQUEST or refusals >= REFUSALS_MAX:
                    raise Failed(f"CannotCreateContainerError: {FROM_DAEMON}{refused}") from None
                self.notes.write(*where, refusals=refusals)
                raise
            finally:
                del self._preparing[where]
        if not scope.cancel_called:
            return made
        note = self.notes.read(*where)
        if "pullStartedAt" in note and "pullStoppedAt" not in note:
            self.notes.write(*where, pullStoppedAt=self.wall())
            raise Failed("CannotPullContainerError: the task was stopped while its image was pulled")
        raise Failed(STOPPED_BEFORE_START)

    async def _make(self, local: LocalTask, name: str, held: AsyncExitStack) -> str:
        """Return the container of a first start."""
        container = local.container(name)
        found = await self.api.inspect(spec.container_name(local.id, name))
        image = await self.pulls.provide(local, container, held) if found is None else ""
        if found is None and image_project(local, container):
            local = await self._with_image_volumes(local, name, image)
        if found is None and RUNS_BEFORE in container.docker_labels:
            local = await self._with_whole_command(local, name, image)
        await held.enter_async_context(self.pauses.hold(local))
        if local.task.security_groups and fetching.has_downloads(local):
            await self.announce(local, name)  # its fetcher is the first to run in that network
        container_id = (
            found["Id"]
            if found is not None
            else await self.creator.create(local, local.container(name), image)
        )
        found = found or await self.api.inspect(container_id) or {}
        if found and found["State"]["Status"] == "created":
            await options.complete(self.api, container, found, local.given.texts)
        find_owner = partial(
            owner_of, self.api, container_id, has_own_entry_point=bool(container.entry_point)
        )
        task_folder = self.folder / "tasks" / local.id
        if local.has_directories and len(local.containers) == 1 and (found.get("Config") or {}).get("User"):
            mark_due(home_of(task_folder))  # also if empty: `cp -a` and `tar` set a directory's times
        await hand_over(local, task_folder, find_owner)
        if local.task.service and (paths := image_volumes(found)):
            why = (
                "the image declares a VOLUME, whose data goes with the task unless a volume is mounted there"
            )
            self.log.warning("volume.not_kept", task=local.id, paths=" ".join(paths), why=why)
        # From here on it may run: if it is gone it has vanished, and is not made again.
        self.notes.write(local.id, name, id=container_id, imageDigest=await self._digest(local, name, found))
        return container_id

    async def _with_image_volumes(self, local: LocalTask, name: str, image: str) -> LocalTask:
        """Return a task whose container mounts a pinned volume at each ``VOLUME`` of its image."""
        config = (await self.api.image(image) or {}).get("Config") or {}
        mounts = image_mounts(local, local.container(name), config.get("Volumes") or ())
        if not mounts or self.provide_volumes is None:
            return local
        provided = await self.provide_volumes(with_image_mounts(local, name, mounts), mounts.keys())
        if isinstance(provided, str):
            raise Failed(provided)
        return provided

    async def _with_whole_command(self, local: LocalTask, name: str, image: str) -> LocalTask:
        """Return the task of a command before a release, so that its image's entry point drops none of it."""
        container = local.container(name)
        if container.entry_point or container.options.no_entrypoint:
            return local
        of_image = tuple(((await self.api.image(image) or {}).get("Config") or {}).get("Entrypoint") or ())
        try:
            entry_point = entry_point_for(of_image, container.command)
        except ValueError as error:
            raise Unfit(str(error)) from None
        if entry_point == of_image:
            return local
        containers = (replace(container, entry_point=entry_point),)
        return replace(local, definition=replace(local.definition, container_definitions=containers))

    async def _digest(self, local: LocalTask, name: str, found: Mapping[str, Any]) -> str:
        """Return the digest of a container's image. Its tag may have moved since it was created."""
        if digest := local.task.image_digests.get(name):
            return digest
        if not found or self.notes.read(local.id, name).get("isLocalImage"):
            return ""
        return digest_of(Image.parse(local.container(name).image), await self.api.image(found["Image"]) or {})

    async def _make_again(self, local: LocalTask, name: str, attempt: int) -> str | None:
        """Return the container for a later attempt; None where it has vanished, as ``inspect`` says then."""
        note = self.notes.read(local.id, name)
        found = await self.api.inspect(note["id"])
        if found is None:
            return None
        if note.get("attempt", 0) != attempt:
            self.notes.write(local.id, name, attempt=attempt, after=found["State"]["FinishedAt"])
        return str(note["id"])

    async def _start_by_id(self, container_id: str) -> None:
        try:
            await self.api.start(container_id)
        except DockerRefused as refused:
            found = await self.api.inspect(container_id)
            code = found["State"]["ExitCode"] if found else None
            reason = f"CannotStartContainerError: {FROM_DAEMON}{refused}"
            raise Failed(reason, code or EXIT_NOT_STARTED) from None
        except DockerTimeout as timeout:
            await discard(self.api, container_id, timeout, "running")
