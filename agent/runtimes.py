"""Sets up the runtimes that an agent's options name, and finds out what its machine can do."""

import time
from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import field, replace
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.presence import AgentError
from agent.decide.blocks import has_room
from agent.decide.ignored_images import KEPT
from agent.decide.model import LocalTask
from agent.decide.reserve import UNBOUNDED, Bounds, offered
from agent.docker import DockerRuntime
from agent.docker.api import DockerApi, DockerError
from agent.docker.bridges import Bridges, engine_id
from agent.docker.credentials import Credentials
from agent.docker.gpus import GPU
from agent.docker.log_driver import LOCAL, LogDefaults
from agent.docker.routed import RoutedBridges
from agent.host.attributes import docker_capabilities, machine_attributes, process_capabilities
from agent.host.cgroups import Cgroups
from agent.host.folder import AgentFolder
from agent.host.scope import SLICE
from agent.host.size import CPU_UNITS_A_CORE, Size, measure, processes_max, read_or_empty
from agent.logs.retention import Limits
from agent.net.network import TaskNetwork
from agent.options import AgentOptions
from agent.process import ProcessRuntime
from agent.process.spec import LogLimits
from agent.sandbox.process import probe
from agent.serve.introspection import OFF
from agent.task_hooks import STANDALONE, Link
from cluster.containers.runtimes import DOCKER, PROCESS
from cluster.containers.sandbox import ATTRIBUTE, UNAVAILABLE
from cluster.fit.demands import LINUX, SECURITY_GROUPS, escape_by_engine
from cluster.peers import address_if_known
from cluster.syntax.networks import REACH
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Opened:
    """What runs an agent's tasks, how much room it has, and the attributes of its machine."""

    size: Size
    attributes: dict[str, str] = field(default_factory=dict)
    processes: ProcessRuntime | None = None
    docker: DockerRuntime | None = None
    cgroups: Cgroups | None = None

    @property
    def each(self) -> list[ProcessRuntime | DockerRuntime]:
        return [runtime for runtime in (self.processes, self.docker) if runtime is not None]

    @property
    def routed_bridges(self) -> RoutedBridges | None:
        return self.docker.bridges if self.docker and isinstance(self.docker.bridges, RoutedBridges) else None

    async def network_of(self, local: LocalTask) -> int | None:
        """Return a task's network namespace, an open file; None if it has none now."""
        if self.processes is not None and (local.is_process or self.docker is None):
            return await self.processes.network_of(local)
        return await self.docker.network_of(local.id) if self.docker else None


async def open_runtimes(
    options: AgentOptions,
    folder: AgentFolder,
    stack: AsyncExitStack,
    log: FilteringBoundLogger,
    told: Mapping[str, Mapping[str, str]],
    network: TaskNetwork | None,
    link: Link = STANDALONE,
) -> Opened:
    """``told``: by runtime, what the environment of each container has besides.

    Raises ``AgentError`` where there is no Docker to ask.
    """
    instance, runtimes = folder.identity.instance, options.runtime.each
    groups: Cgroups | str = "they are turned off"
    bounds = _bounds(options)
    if options.cgroup_parent:
        groups = await trio.to_thread.run_sync(
            Cgroups.open,
            instance,
            options.cgroup_parent,
            bounds,
            lambda why: log.warning("cgroups.no_scope", reason=why),
        )
    if isinstance(groups, str) and options.reserve_for:
        log.warning("reserve.unenforced", reason=f"no control groups: {groups}")
    if isinstance(groups, str) and PROCESS in runtimes:
        log.warning("cgroups.unavailable", reason=groups, why="the cpu of processes is not limited")
    cgroups = groups if isinstance(groups, Cgroups) else None
    if cgroups is not None:
        stack.callback(cgroups.close)
    opened: dict[str, Opened] = {}
    for name in runtimes:
        environment = {"SYNOD_CLUSTER": options.cluster, "SYNOD_INSTANCE": instance, **told.get(name, {})}
        opener = _Opener(options, folder, environment, cgroups, bounds, network, link)
        if name == PROCESS:
            opened[name] = await opener.processes()
        else:
            api = await stack.enter_async_context(DockerApi(options.docker_socket))
            opened[name] = await opener.docker(api, log)
    first = opened[runtimes[0]]
    if len(opened) == 1:
        return replace(first, cgroups=cgroups)
    attributes = joined({name: each.attributes for name, each in opened.items()})
    return Opened(first.size, attributes, opened[PROCESS].processes, opened[DOCKER].docker, cgroups)


def joined(by_runtime: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Return the attributes of an agent with these runtimes; where they differ, those of the first."""
    found: dict[str, str] = {}
    for runtime, attributes in by_runtime.items():
        found = {**attributes, **found}
        if UNAVAILABLE in attributes:
            found[f"{UNAVAILABLE}.{runtime}"] = attributes[UNAVAILABLE]
    if ATTRIBUTE in found:
        found.pop(UNAVAILABLE, None)
    return found


def store_limits(options: AgentOptions) -> Limits:
    """Return the limits of the agent's store of logs."""
    return Limits(
        days=options.keep_logs_days,
        bytes_max=options.kept_logs_bytes_max,
        plain_bytes_max=options.log_bytes_max * options.log_files_max,
    )


def _bounds(options: AgentOptions) -> Bounds:
    if options.reserve_for is None:
        return UNBOUNDED
    size = measure()
    _, memory_mib = offered(size.cpu, size.memory, options.reserve_for)
    return Bounds(options.memory or memory_mib, processes_max(read_or_empty))


def _log_limits(options: AgentOptions) -> LogLimits:
    return LogLimits(options.log_bytes_max, options.log_files_max, options.log_buffer_bytes_max)


@dataclass(frozen=True, slots=True)
class _Opener:
    options: AgentOptions
    folder: AgentFolder
    environment: Mapping[str, str]
    cgroups: Cgroups | None
    bounds: Bounds
    network: TaskNetwork | None
    link: Link

    async def processes(self) -> Opened:
        options, cgroups, network = self.options, self.cgroups, self.network
        logs = _log_limits(options)
        runtime = ProcessRuntime(
            self.folder.path,
            environment=self.environment,
            # What is collected is deleted from a spool, so it can be as large as the store at no cost.
            logs=replace(
                logs, buffer_bytes_max=max(logs.buffer_bytes_max, store_limits(options).nominal_bytes)
            ),
            cgroups=cgroups,
            bounds=self.bounds,
            file_systems=options.task_file_systems,
            network=network,
            link=self.link,
            is_confined=options.confine,
            ignores_fields=self.folder.identity.ignores_images == KEPT,
        )
        able = process_capabilities(has_limits=cgroups is not None, has_network=network is not None)
        known = {
            **machine_attributes(),
            **dict.fromkeys(able, ""),
            **await trio.to_thread.run_sync(probe, cgroups),
        }
        return Opened(measure(own_group=cgroups is None or cgroups.is_delegated), known, processes=runtime)

    async def _bridges(self, api: DockerApi, info: Mapping[str, Any], network: TaskNetwork | None) -> Bridges:
        """Return what provides containers' networks: across machines, if this one has all that it takes."""
        options, instance = self.options, self.folder.identity.instance
        # An address that is only late counts: a project's containers must all get the same kind of network.
        address = await trio.to_thread.run_sync(address_if_known, options.endpoints) if network else ""
        if network is None or not (has_room(network.subnet) and options.dns != OFF and address != ""):
            return Bridges(
                api,
                options.cluster,
                instance,
                engine_id(info),
                lambda: self.folder.identity.history or self.folder.identity.journal,
            )
        try:
            await network.open_blocks()
        except OSError as error:
            raise AgentError(f"task subnet {network.subnet} is unavailable: {error.strerror}") from None
        return RoutedBridges(
            api, options.cluster, instance, network, info.get("ServerVersion", ""), self.link
        )

    async def docker(self, api: DockerApi, log: FilteringBoundLogger) -> Opened:
        options, instance, logs = self.options, self.folder.identity.instance, _log_limits(self.options)
        network = self.network if options.task_subnet else None  # else the engine gives addresses
        try:
            engine, info = await api.version(), await api.info()
        except DockerError as error:
            raise AgentError(f"--runtime {options.runtime} needs a Docker engine: {error}") from error
        driver = info["CgroupDriver"]
        log.info("docker.found", version=engine["Version"], cgroup_driver=driver)
        if not info.get("LiveRestoreEnabled"):
            log.warning(
                "docker.no_live_restore",
                why="restarting or upgrading the engine stops every task on this machine",
                action='set "live-restore": true in /etc/docker/daemon.json, then systemctl reload docker',
            )
        has_slice = driver == "systemd" and self.cgroups is not None and self.cgroups.scope is not None
        if options.reserve_for and self.cgroups and driver != "cgroupfs" and not has_slice:
            log.warning(
                "reserve.unenforced", reason=f"Docker's cgroup driver {driver} puts containers outside it"
            )
        at_docker = DockerRuntime(
            api,
            self.folder.path,
            instance,
            wall=time.time,
            log=log,
            pull=options.pull,
            environment=self.environment,
            # systemd's driver wants slices, which are systemd's to make: then limits are each container's.
            cgroups=self.cgroups if driver == "cgroupfs" else None,
            bounds=self.bounds,
            in_slice=SLICE if has_slice else "",
            credentials=Credentials(log),
            file_systems=options.task_file_systems,
            network=network,
            link=self.link,
            bridges=await self._bridges(api, info, network),
            gpus_total=options.resources.get(GPU, 0),
            is_confined=options.confine,
            logs=LogDefaults(
                logs, info.get("LoggingDriver", ""), LOCAL in ((info.get("Plugins") or {}).get("Log") or ())
            ),
        )
        # The engine's machine, which need not be where the agent runs.
        size = Size(info["NCPU"] * CPU_UNITS_A_CORE, info["MemTotal"] >> 20)
        known = machine_attributes(info.get("Architecture", ""), info.get("OSType", LINUX))
        able = docker_capabilities(
            engine, info, has_file_systems=bool(options.task_file_systems), is_confined=options.confine
        )
        known[SECURITY_GROUPS.attribute] = escape_by_engine(info.get("DefaultRuntime", ""))
        known[REACH] = at_docker.bridges.reach
        known |= await at_docker.sandboxes.probe(info, instance)
        if reason := at_docker.sandboxes.gvisor_error:
            log.warning("sandbox.no_gvisor", reason=reason, why="sandboxes use the engine's default runtime")
        return Opened(size, {**known, **dict.fromkeys(able, "")}, docker=at_docker)
