"""Creating a container at the engine, with its volumes, downloads, ports and GPUs."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio

from agent.decide.groups import loses_net_raw
from agent.decide.model import LocalTask
from agent.decide.network import has_own_network
from agent.decide.private_ports import dynamic_bindings
from agent.decide.reserve import UNBOUNDED, Bounds
from agent.decide.volumes import Unfit
from agent.docker import firelens, gpus, mesos, spec
from agent.docker.api import DockerApi, DockerRefused, DockerTimeout
from agent.docker.bounds import bounded
from agent.docker.bridges import Bridges, tenant_of
from agent.docker.confined import confined
from agent.docker.directories import with_directories, with_own_temporary
from agent.docker.engines import Engine
from agent.docker.failures import FROM_DAEMON, Failed, discard
from agent.docker.fetch import Fetchers
from agent.docker.log_driver import LogDefaults
from agent.docker.notes import Notes
from agent.docker.options import with_options
from agent.docker.ports import pick_bindings, pick_ports, pick_ranges, ports_note
from agent.docker.resolver import with_resolver
from agent.docker.sandbox import Sandboxes
from agent.docker.secret_mounts import with_secret_mounts
from agent.host.cgroups import Cgroups
from agent.host.folder import container_folder
from agent.mesos import fetching
from agent.net.network import TaskNetwork
from agent.net.port_guard import LOOPBACK
from agent.task_hooks import ClosesPorts, Link
from cluster.records import ContainerDefinition, NetworkBinding
from cluster.syntax.networks import ROUTED, names_in
from journal.util.lazy import dataclass


@dataclass(kw_only=True)
class Creator:
    """``folder`` is the agent's."""

    api: DockerApi
    folder: Path
    instance: str
    notes: Notes
    sandboxes: Sandboxes
    environment: Mapping[str, str]
    file_systems: Mapping[str, str]
    cgroups: Cgroups | None
    bounds: Bounds = UNBOUNDED
    in_slice: str = ""
    """The systemd slice for containers, if the engine wants one."""
    network: TaskNetwork | None
    bridges: Bridges
    logs: LogDefaults | None
    is_confined: bool
    gpus_total: int
    link: Link

    def __post_init__(self) -> None:
        self._engine = Engine(self.api, self.folder)
        self._fetchers = Fetchers(self.api, self._engine, self.folder)
        self._giving_gpus = trio.Lock()

    async def create(self, local: LocalTask, container: ContainerDefinition, image: str) -> str:
        """Return the id of a new container. Raises ``Failed``."""
        name = spec.container_name(local.id, container.name)
        if has_downloads := fetching.has_downloads(local):
            await fetching.discard_earlier(self._task_folder(local.id))
        config = await self._config(local, container, image)
        for volume_name in spec.expected_volumes(local):
            if await self.api.volume(volume_name) is None:
                raise Unfit(f"volume {volume_name} does not exist, and autoprovision is not set")
        try:
            for volume in spec.volumes(local):
                await self.api.create_volume(volume)
            if has_downloads:
                await self._fetchers.fetch(local, self._task_folder(local.id), config)
                config = await self._config(local, container, image)  # its ports may be taken by now
            if gpus.asked(container) == 0:
                return await self._engine.create(name, config)
            async with self._giving_gpus:  # what is picked is held once the container is there
                picked = gpus.pick(gpus.asked(container), self.gpus_total, await self._held_gpus())
                return await self._engine.create(name, gpus.giving(config, picked))
        except DockerRefused as refused:
            raise Failed(f"CannotCreateContainerError: {FROM_DAEMON}{refused}") from None
        except DockerTimeout as timeout:
            await discard(self.api, name, timeout, "created")
            raise

    async def _config(self, local: LocalTask, container: ContainerDefinition, image: str) -> dict[str, Any]:
        """Return the body of a container's create call, and note its ports."""
        parent = ""
        if self.cgroups is not None:
            self.cgroups.make_task(local)
            parent = self.cgroups.path(local.id)
        told: Mapping[str, str] = {}
        if self.network is not None and has_own_network(local.definition):
            told = self.link.awsvpc_environment
        bindings: tuple[NetworkBinding, ...] = ()
        if local.definition.mesos_sandbox is None:
            ranges = await trio.to_thread.run_sync(pick_ranges, local, container)
        else:
            bindings = await trio.to_thread.run_sync(pick_bindings, local, container)
            ranges = mesos.range_starts(bindings)
        if note := ports_note(local, container, bindings):
            self.notes.write(local.id, container.name, **note)
        guard, as_defined = self.link.port_guard(), container
        if bindings:
            container = mesos.with_ports(container, bindings)
        gets_defaults = local.given.sdk_settings or local.task.job
        of_image = (await self.api.image(image) or {}).get("Config") if gets_defaults else None
        config = spec.create_config(
            local,
            container,
            instance=self.instance,
            cgroup_parent=parent,
            environment={**self.environment, **told},
            file_systems=self.file_systems,
            host_ranges=ranges,
            host_ports=pick_ports(
                local, container, is_guarded=guard is not None and not guard.needs_loopback
            ),
            logs=self.logs,
            image_variables=(of_image or {}).get("Env") or (),
        )
        if guard is not None:
            await _close_dynamic_ports(config, local.id, as_defined, guard)
        config = with_options(config, local, container)
        own_folder = container_folder(self.folder, local.id, container.name)
        config = with_secret_mounts(config, container, local.given.texts, own_folder)
        is_confined = self.is_confined or local.task.confined
        config = bounded(config, local, container, self.bounds, self.in_slice, is_confined=is_confined)
        config = with_directories(config, local, self._task_folder(local.id))
        start_of_image = (of_image or {}).get("WorkingDir") or "/"
        config = with_own_temporary(config, local, self._task_folder(local.id), start_of_image)
        config = mesos.with_sandbox(config, local, self._task_folder(local.id), bindings, self.link.address())
        config = firelens.routed(config, local, container, self._task_folder(local.id) / firelens.FOLDER)
        if is_confined:
            config = await confined(config, self.api)
        if loses_net_raw(local, is_beside_balancer=self.network is not None and self.network.guards_balancer):
            config["HostConfig"]["CapDrop"] = [*config["HostConfig"].get("CapDrop", ()), "NET_RAW"]
        config["Image"] = image
        if local.definition.sandbox is not None:
            config = await self.sandboxes.configured(config, local)
        config = await self.bridges.configured(config, tenant_of(local))
        if self.bridges.reach == ROUTED and names_in(config["Labels"]):
            return with_resolver(config, own_folder)
        return config

    async def _held_gpus(self) -> set[str]:
        """Return the GPUs that are of tasks: also while one of their containers is to start again."""
        found = await self.api.containers([f"{spec.INSTANCE}={self.instance}", gpus.LABEL])
        return gpus.of_labels(
            each["Labels"]
            for each in found
            if each["State"] == "running" or not self.link.is_over(each["Labels"][spec.TASK])
        )

    def _task_folder(self, task: str) -> Path:
        return self.folder / "tasks" / task


async def _close_dynamic_ports(
    config: dict[str, Any], task: str, container: ContainerDefinition, guard: ClosesPorts
) -> None:
    """Have the firewall close the dynamic ports of a create call, or bind them to loopback in it."""
    dynamic = list(dynamic_bindings(config, container))
    if guard.needs_loopback:
        for _, binding in dynamic:
            binding["HostIp"] = LOOPBACK
    else:
        await guard.close(task, {(protocol, int(binding["HostPort"])) for protocol, binding in dynamic})
