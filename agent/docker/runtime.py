"""Containers at a Docker engine, through its API.

What is known of a container is what the engine says of it, found by a name that only one container can
have, and its ``notes``. ``starting``, ``pulls`` and ``creation`` bring it to life, and ``events`` says when
to look at it again.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.network import has_own_network
from agent.decide.reserve import UNBOUNDED, Bounds
from agent.decide.volumes import Unfit
from agent.docker import firelens, spec
from agent.docker.answers import network_interfaces, state_of
from agent.docker.api import DockerApi, DockerRefused
from agent.docker.bridges import Bridges
from agent.docker.creation import Creator
from agent.docker.credentials import Credentials
from agent.docker.events import RETRY_S, Events
from agent.docker.failures import faults_as_oserror
from agent.docker.fetch import fetcher_name
from agent.docker.images import Images
from agent.docker.log_driver import LogDefaults
from agent.docker.network import JOINED
from agent.docker.notes import Notes, pull_times
from agent.docker.pause import Pauses, open_network
from agent.docker.pulls import Pull, Pulls
from agent.docker.restarts import Restarts
from agent.docker.sandbox import Sandboxes
from agent.docker.starting import Starter
from agent.host.cgroups import Cgroups
from agent.host.checks import Checks
from agent.host.folder import container_folder
from agent.host.oom_log import OomLog
from agent.mesos import fetching
from agent.net import probes
from agent.net.namespaces import check_enforceable
from agent.net.network import TaskNetwork, address_of
from agent.task_hooks import STANDALONE, Link
from cluster.records import HealthCheck, NetworkBinding

LOOK_AGAIN_S = 60.0
"""A running container is looked at so often even if no event tells of it."""


class DockerRuntime:
    """Runs containers at the engine behind ``api``. ``folder`` is the agent's."""

    def __init__(
        self,
        api: DockerApi,
        folder: Path,
        instance: str,
        *,
        wall: Callable[[], float],
        log: FilteringBoundLogger,
        pull: Pull = Pull.DEFAULT,
        environment: Mapping[str, str] | None = None,
        cgroups: Cgroups | None = None,
        credentials: Credentials | None = None,
        file_systems: Mapping[str, str] | None = None,
        network: TaskNetwork | None = None,
        gpus_total: int = 0,
        is_confined: bool = False,
        logs: LogDefaults | None = None,
        bridges: Bridges | None = None,
        link: Link = STANDALONE,
        bounds: Bounds = UNBOUNDED,
        in_slice: str = "",
    ) -> None:
        """``network``: gives tasks with a network of their own their addresses; None: the engine does.
        ``gpus_total``: how many the machine has for tasks."""
        self._api = api
        self._folder = folder.resolve()
        self._cgroups = cgroups
        self._network = network
        self._link = link
        self.is_over, self.on_trouble = link.is_over, link.on_trouble
        self._on_failed_inspection = link.on_failed_inspection
        self.images = Images(api, self._folder, wall=wall, log=log)
        self.bridges = bridges or Bridges(api, "", instance)
        self.sandboxes = Sandboxes(api, cgroups)
        self._checks = Checks(wall)
        self._oom_log = OomLog()
        self.pauses = Pauses(api, instance, None if network is None else self._connect, link.is_reserved)
        self._notes = Notes(self._folder, wall)
        self._restarts = Restarts(api, instance, self._notes, wall, log)
        self._events = Events(
            api, instance, self.pauses, self._restarts, on_trouble=lambda why: self.on_trouble(why), log=log
        )
        self.pulls = Pulls(
            api,
            self._folder,
            self._notes,
            self.images,
            behaviour=pull,
            credentials=credentials,
            link=link,
            wall=wall,
            log=log,
        )
        creator = Creator(
            api=api,
            folder=self._folder,
            instance=instance,
            notes=self._notes,
            sandboxes=self.sandboxes,
            environment=dict(environment or {}),
            file_systems=dict(file_systems or {}),
            cgroups=cgroups,
            bounds=bounds,
            in_slice=in_slice,
            network=network,
            bridges=self.bridges,
            logs=logs,
            is_confined=is_confined,
            gpus_total=gpus_total,
            link=replace(link, is_over=lambda task: self.is_over(task)),
        )
        self.starter = Starter(
            api=api,
            folder=self._folder,
            notes=self._notes,
            pulls=self.pulls,
            creator=creator,
            pauses=self.pauses,
            sandboxes=self.sandboxes,
            announce=self._announce,
            provide_volumes=link.provide_volumes,
            wall=wall,
            log=log,
        )

    async def run(self) -> None:
        """Listen to the engine's events, and do what follows from them, for as long as the agent lives."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.pauses.run)
            nursery.start_soon(self._restarts.run)
            nursery.start_soon(self._events.ping)
            await self._events.listen()

    async def inspect(self, task: str, container: str) -> ContainerState:
        try:
            if self._events.is_hung:
                raise OSError("Docker does not answer")
            return await self._inspect(task, container)
        except OSError:
            if self._on_failed_inspection:
                self._on_failed_inspection(task)
            raise

    async def _inspect(self, task: str, container: str) -> ContainerState:
        note = self._notes.read(task, container)
        if "refused" in note:
            return ContainerState(
                phase=Phase.STOPPED,
                failed_to_start=True,
                exit_code=note["refused"].get("exitCode"),
                reason=note["refused"]["reason"],
                stopped_at=note["refused"]["at"],
                runtime_id=note.get("id"),
                image_digest=note.get("imageDigest", ""),
                **pull_times(note),
            )
        with faults_as_oserror():
            found = await self._api.inspect(note.get("id") or spec.container_name(task, container))
        attempt = int(note.get("attempt", 0))
        if found is None:
            if "id" not in note:
                return ContainerState(**pull_times(note))
            why = "ContainerVanishedError: the Docker engine does not have it any more"
            return ContainerState(
                phase=Phase.STOPPED,
                attempt=attempt,
                runtime_id=note["id"],
                reason=why,
                stopped_at=self._notes.vanished_at(task, container, note),
                **pull_times(note),
            )
        had_oom_kill = await self._had_oom_kill(task, container, found["Id"], found["State"], note)
        state = replace(state_of(found, had_oom_kill=had_oom_kill), attempt=attempt, **pull_times(note))
        state = replace(state, image_digest=note.get("imageDigest", state.image_digest))
        with faults_as_oserror():
            state = await self._restarts.judged(task, container, state)
            folder = container_folder(self._folder, task, container)
            state = await self.sandboxes.judged(state, folder, had_oom_kill=had_oom_kill)
        if state.phase is Phase.STOPPED and note.get("after") == found["State"]["FinishedAt"]:
            return ContainerState(attempt=attempt, runtime_id=state.runtime_id)  # prepared, not started yet
        if state.phase is Phase.RUNNING and "probe" in note:
            state = replace(state, health=self._checks.status((task, container), state.started_at))
        if state.phase is Phase.RUNNING and "bindings" in note:
            state = replace(state, network_bindings=tuple(map(NetworkBinding.from_map, note["bindings"])))
        _, joined, other = found["HostConfig"]["NetworkMode"].partition(JOINED)
        if joined and state.phase is Phase.RUNNING:
            with faults_as_oserror():
                interfaces = network_interfaces(await self._api.inspect(other) or {})
            own = address_of(self._task_folder(task))
            return replace(state, network_interfaces=interfaces or ((own,) if own else ()))
        return replace(state, addresses=tuple(it.private_ipv4_address for it in network_interfaces(found)))

    async def _had_oom_kill(
        self, task: str, container: str, container_id: str, state: Mapping[str, Any], note: Mapping[str, Any]
    ) -> bool:
        """Say whether the kernel killed a process for memory in the run of a container that has ended."""
        if state.get("Running") or state["Status"] == "created":
            return False
        # A container keeps its id when it is restarted, so a record is noted with the end that it explains.
        noted = note.get("oomKill", {})
        if noted.get("endedAt") == state["FinishedAt"]:
            return True
        record = await self._oom_log.last_kill(container_id)
        if record is None or record == noted.get("record"):
            return bool(state.get("OOMKilled"))
        self._notes.write_of_end(task, container, oomKill={"record": record, "endedAt": state["FinishedAt"]})
        return True

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        known = await self.inspect(local.id, container)
        if known.attempt > attempt or (known.attempt == attempt and known.phase is not Phase.CREATED):
            return
        await self.starter.start(local, container, attempt)

    async def started(self) -> tuple[str, str]:
        return await self._events.started()

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        if self.starter.prevent(task, container):
            return True
        state = await self.inspect(task, container)
        if state.phase is not Phase.RUNNING:
            return state.phase is Phase.STOPPED
        assert state.runtime_id is not None
        with faults_as_oserror():
            found = await self._api.inspect(state.runtime_id)
            if found is None:
                return True
            signal = "SIGKILL" if kill else found["Config"].get("StopSignal") or spec.SIGNAL_DEFAULT
            try:
                await self._api.kill(state.runtime_id, signal)
            except DockerRefused as refused:
                if refused.status not in (404, 409):  # it ended meanwhile
                    raise
        return True

    async def changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        async with trio.open_nursery() as nursery:
            if known.health is not None:
                nursery.start_soon(self._probe, (task, container), known)
            state = await self._changed(task, container, known)
            nursery.cancel_scope.cancel()
        if state.phase is not Phase.RUNNING:
            self._checks.forget((task, container))
        return state

    async def _probe(self, where: tuple[str, str], known: ContainerState) -> None:
        """Make a container's health checks, if they are the agent's to make."""
        while True:
            try:
                note = self._notes.read(*where)
                if (told := note.get("probe")) is None or known.started_at is None:
                    return
                # Opened once: no check may fail because the engine is away.
                namespace = await self.network_of(where[0]) if note.get("hasGroups") else None
                break
            except OSError:
                await trio.sleep(RETRY_S)

        async def inside() -> int | None:
            return None if namespace is None else os.dup(namespace)

        check = HealthCheck.from_map(told["check"])
        assert check.probe is not None
        own = (*(each.private_ipv4_address for each in known.network_interfaces), *known.addresses)
        addresses = probes.of_machine(self._link.address()) if told["isOnHost"] else own[:1]
        passes = partial(probes.passes, check.probe, addresses, told["port"], check.timeout, inside)
        try:
            while True:
                await self._checks.until_changed(where, known.started_at, check, known.started_at, passes)
                self._events.wake(where)
        finally:
            if namespace is not None:
                os.close(namespace)

    async def _changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        while True:
            event = self._events.next_of((task, container))
            try:
                state = await self.inspect(task, container)
            except OSError:
                await trio.sleep(RETRY_S)
                continue
            if state != known or state.phase is not Phase.RUNNING:
                return state
            with trio.move_on_after(LOOK_AGAIN_S):
                await event.wait()

    async def resize(self, local: LocalTask) -> None:
        """Give a running task the limits of ``local``."""
        if self._cgroups is not None:
            await trio.to_thread.run_sync(self._cgroups.make_task, local)
        for container in local.containers:
            limits = spec.resources(local, container, has_parent=self._cgroups is not None)
            with faults_as_oserror():
                await self._api.update(spec.container_name(local.id, container.name), limits)

    async def remove(self, local: LocalTask) -> None:
        with faults_as_oserror():
            for container in local.containers:
                await self._api.remove(spec.container_name(local.id, container.name))
            if fetching.has_downloads(local):
                await self._api.remove(fetcher_name(local.id), force=True)
            await self.pauses.remove(local)
            for volume in spec.own_volumes(local):
                await self._api.remove_volume(volume)
        firelens.remove_link(self._task_folder(local.id) / firelens.FOLDER)
        if self._cgroups is not None:
            await trio.to_thread.run_sync(self._cgroups.remove, local.id)

    async def network_of(self, task: str) -> int | None:
        """Return a task's network namespace, an open file; None if its pause container does not run."""
        with faults_as_oserror():
            pause = await self._api.inspect(spec.pause_name(task))
        return open_network(pause) if pause else None

    async def _restrict(self, local: LocalTask, name: str) -> None:
        restrict = self._link.restriction()
        check_enforceable(local, is_able=restrict is not None)
        assert restrict is not None
        if (namespace := await self.network_of(local.id)) is None:
            raise Unfit("security groups need the task's pause container, whose process the agent cannot see")
        try:
            await restrict(local, namespace)
        finally:
            os.close(namespace)
        self._notes.write(local.id, name, hasGroups=True)

    async def _announce(self, local: LocalTask, name: str) -> None:
        if local.task.security_groups:
            await self._restrict(local, name)
        joins = has_own_network(local.definition) and not local.container(name).disable_networking
        if joins and (pause := await self._api.inspect(spec.pause_name(local.id))):
            await self._link.hooks.on_network(local, name, Path(f"/proc/{pause['State']['Pid']}/ns/net"))

    def _task_folder(self, task: str) -> Path:
        return self._folder / "tasks" / task

    async def _connect(self, task: str, pid: int) -> None:
        assert self._network is not None
        await self._network.connect(task, self._task_folder(task), pid)
