"""Translates a container definition into a Docker Engine API request."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from agent.decide.memory import container_limit, max_swap, swappiness
from agent.decide.model import LocalTask
from agent.decide.network import has_own_network
from agent.decide.volumes import Unfit, shared_folder, volume_of
from agent.docker.api import SECOND_NS
from agent.docker.log_driver import LogDefaults, log_config
from agent.docker.network import joining, of_pause
from agent.host import temporary
from agent.host.size import CPU_UNITS_A_CORE
from agent.host.task_inputs import own_address, variables_of
from cluster.containers.runtimes import ATTACH_LABEL
from cluster.network.names import named_after_task
from cluster.records import (
    ContainerDefinition,
    HealthCheck,
    LinuxParameters,
    NetworkMode,
    PortMapping,
    Protocol,
    TaskDefinition,
    Volume,
)
from cluster.records.container_options import port_key
from cluster.records.pins import pinned_volumes
from journal.util.lazy import dataclass

LABEL = "io.synod."
INSTANCE, TASK, CONTAINER = LABEL + "instance", LABEL + "task", LABEL + "container"
RANGES = LABEL + "port-ranges"
PAUSE = LABEL + "pause"
"""Of the container that holds what those of a task share."""
DOCKER_HUB = "https://index.docker.io/v1/"
"""The registry of images that name none, as credentials are filed."""
MIB = 1 << 20
MEMORY_MIB_MIN = 6
"""The engine refuses less; the ECS agent rounds up too."""
SHARES_MIN = 2
CPU_PERIOD_US = 100_000
SIGNAL_DEFAULT = "SIGTERM"
_OF_IPC = ("kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue.")
"""Kernel parameters that belong to the namespace of shared memory and messages."""


@dataclass(frozen=True, slots=True)
class Image:
    """A reference taken apart. ``tag`` may be a digest, ``sha256:…``."""

    name: str
    tag: str

    @classmethod
    def parse(cls, text: str) -> Image:
        """Raises ``Unfit``."""
        name, at, digest = text.partition("@")
        if at:
            return cls(name, digest)
        head, colon, tag = text.rpartition(":")
        if not colon or "/" in tag:  # the colon is a registry's port
            head, tag = text, "latest"
        if not head:
            raise Unfit(f"image {text!r} has no name")
        return cls(head, tag)

    @property
    def registry(self) -> str:
        """Return the registry's host, as credentials are filed."""
        host, slash, _ = self.name.partition("/")
        is_host = slash and ("." in host or ":" in host or host == "localhost")
        return host if is_host and host not in ("docker.io", "index.docker.io") else DOCKER_HUB

    def __str__(self) -> str:
        return f"{self.name}{'@' if self.tag.startswith('sha256:') else ':'}{self.tag}"


def container_name(task: str, container: str) -> str:
    """Return the name of a container at the engine: no two of it can be made."""
    return f"synod-{task}-{container}"


def pause_name(task: str) -> str:
    return f"synod-pause-{task}"


def volume_name(task: str, volume: str) -> str:
    return f"synod-{task}-{volume}"


def labels(instance: str, local: LocalTask, container: str) -> dict[str, str]:
    """Return the labels by which an agent finds its containers again."""
    return {
        INSTANCE: instance,
        TASK: local.id,
        CONTAINER: container,
        LABEL + "family": local.definition.family,
        LABEL + "revision": str(local.definition.revision),
    }


def create_config(
    local: LocalTask,
    container: ContainerDefinition,
    *,
    instance: str,
    cgroup_parent: str = "",
    environment: Mapping[str, str] | None = None,
    file_systems: Mapping[str, str] | None = None,
    host_ranges: Mapping[str, int] | None = None,
    host_ports: Mapping[str, int] | None = None,
    logs: LogDefaults | None = None,
    image_variables: Sequence[str] = (),
) -> dict[str, Any]:
    """Return the body of a create call. Raises ``Unfit``.

    ``file_systems``: their folders, by id. ``host_ranges``: of each ``containerPortRange`` with its protocol
    (``8000-8010/tcp``) the first of the host's ports.
    """
    check_fit(container)
    container = named_after_task(container, local.id, local.task, local.definition)
    own = {**(environment or {}), "SYNOD_TASK": local.id, "SYNOD_CONTAINER": container.name}
    own.update(own_address(own, local.id, container.name))
    if local.task.job and not any(it.startswith("TMPDIR=") for it in image_variables):
        own["TMPDIR"] = temporary.IN_CONTAINER
    variables = {**own, **variables_of(local, container.name, image_variables)}
    config: dict[str, Any] = {
        "Image": str(Image.parse(container.image)),
        "Env": [f"{name}={value}" for name, value in variables.items()],
        "Labels": {
            **container.docker_labels,
            **labels(instance, local, container.name),
            **({RANGES: " ".join(sorted(host_ranges))} if host_ranges else {}),
        },
        "OpenStdin": bool(container.interactive),
        "Tty": bool(container.pseudo_terminal),
        "NetworkDisabled": bool(container.disable_networking),
        "ExposedPorts": {f"{port}/{protocol}": {} for port, protocol in _exposed(container)},
        "HostConfig": {
            **_host_config(local, container, cgroup_parent, {**(host_ranges or {}), **(host_ports or {})}),
            "Mounts": shared_mounts(local, container, file_systems or {}),
            "LogConfig": _logs(local, container, logs),
        },
    }
    given = {
        "Cmd": list(container.command),
        "Entrypoint": list(container.entry_point),
        "WorkingDir": container.working_directory,
        "User": container.user,
        "Hostname": container.hostname,
    }
    if ATTACH_LABEL in container.docker_labels:
        config["StdinOnce"] = True  # the end of its user's input is the end of its own
    config.update({name: value for name, value in given.items() if value})  # else the image's own
    if has_own_network(local.definition) and not container.disable_networking:
        config["HostConfig"] = joining(config["HostConfig"], pause_name(local.id))
        for name in ("ExposedPorts", "Hostname"):  # the engine refuses them of who joins a network
            config.pop(name, None)
    if container.health_check is not None:
        config["Healthcheck"] = health_config(container.health_check)
    return config


def check_fit(container: ContainerDefinition) -> None:
    """Raise ``Unfit`` where a definition asks for what this runtime does not have."""
    if not container.image:
        raise Unfit("the definition has no image")


def health_config(check: HealthCheck) -> dict[str, Any]:
    if check.probe is not None:  # the agent makes it, in place of the image's own
        return {"Test": ["NONE"]}
    return {
        "Test": list(check.command),
        "Interval": check.interval * SECOND_NS,
        "Timeout": check.timeout * SECOND_NS,
        "Retries": check.retries,
        "StartPeriod": (check.start_period or 0) * SECOND_NS,
    }


def _host_config(
    local: LocalTask, container: ContainerDefinition, cgroup_parent: str, host_ranges: Mapping[str, int]
) -> dict[str, Any]:
    mode = local.definition.network_mode or NetworkMode.BRIDGE
    return {
        "NetworkMode": "none" if container.disable_networking else str(mode),
        "PortBindings": _port_bindings(container, host_ranges) if mode is NetworkMode.BRIDGE else {},
        "Binds": binds(local, container),
        "VolumesFrom": [
            container_name(local.id, source.source_container) + (":ro" if source.read_only else "")
            for source in container.volumes_from
        ],
        "Links": [_link(local, link) for link in container.links],
        "Privileged": bool(container.privileged),
        "ReadonlyRootfs": bool(container.readonly_root_filesystem),
        "Ulimits": [
            {"Name": limit.name, "Soft": limit.soft_limit, "Hard": limit.hard_limit}
            for limit in container.ulimits
        ],
        "SecurityOpt": list(container.docker_security_options),
        "Dns": list(container.dns_servers),
        "DnsSearch": list(container.dns_search_domains),
        "ExtraHosts": [f"{entry.hostname}:{entry.ip_address}" for entry in container.extra_hosts],
        "Sysctls": _sysctls(local.definition, container, shared=False),
        "PidMode": _namespace(local, local.definition.pid_mode),
        "IpcMode": _namespace(local, local.definition.ipc_mode),
        "CgroupParent": cgroup_parent,
        "RestartPolicy": {"Name": "no"},
        **resources(local, container, has_parent=bool(cgroup_parent)),
        **_linux(container.linux_parameters, shares_memory=local.definition.ipc_mode == "task"),
    }


def _logs(local: LocalTask, container: ContainerDefinition, defaults: LogDefaults | None) -> dict[str, Any]:
    logs = container.log_configuration
    if logs is not None:
        secret = {option.name: local.given.texts[option.value_from] for option in logs.secret_options}
        logs = replace(logs, options={**logs.options, **secret})
    return log_config(logs, defaults, has_terminal=bool(container.pseudo_terminal))


def shares(definition: TaskDefinition) -> bool:
    """Say whether the containers of a task share namespaces that are theirs alone."""
    return "task" in (definition.pid_mode, definition.ipc_mode) or has_own_network(definition)


def pause_config(local: LocalTask, instance: str, image: str, network_mode: str = "bridge") -> dict[str, Any]:
    """Return the body of the create call of the container that holds what those of a task share.

    ``network_mode``: where the engine gives it an address, if the task is to have one; "none": we do.
    """
    definition = local.definition
    linux = [container.linux_parameters for container in definition.container_definitions]
    memory = max((each.shared_memory_size or 0 for each in linux if each is not None), default=0)
    sysctls: dict[str, str] = {}
    for container in definition.container_definitions:
        sysctls.update(_sysctls(definition, container, shared=True))
    return {
        "Image": image,
        "Entrypoint": ["/pause"],
        "Labels": {INSTANCE: instance, TASK: local.id, PAUSE: ""},
        "StopSignal": "SIGKILL",  # the first process of a namespace is deaf to all others
        "HostConfig": {
            **of_pause(definition, network_mode),
            "IpcMode": "shareable",
            "ReadonlyRootfs": True,
            "Sysctls": sysctls,
            **({"ShmSize": memory * MIB} if memory else {}),
        },
    }


def _namespace(local: LocalTask, mode: str) -> str:
    """Return a namespace in the engine's words; "": one of the container's own."""
    return f"container:{pause_name(local.id)}" if mode == "task" else mode


def _sysctls(definition: TaskDefinition, container: ContainerDefinition, *, shared: bool) -> dict[str, str]:
    """Return the kernel parameters that are a container's own, or those that all of a task share."""
    common: tuple[str, ...] = (*_OF_IPC,) if definition.ipc_mode == "task" else ()
    if has_own_network(definition):
        common = (*common, "net.")
    return {
        each.namespace: each.value
        for each in container.system_controls
        if each.namespace.startswith(common) is shared
    }


def resources(local: LocalTask, container: ContainerDefinition, *, has_parent: bool) -> dict[str, Any]:
    """Return limits. A task's own are its group's; where it has none, each container's."""
    overrides = local.task.overrides
    task_cpu = overrides.cpu if overrides and overrides.cpu is not None else local.definition.cpu
    cpu = _part_of(task_cpu, local, container) if task_cpu and not has_parent else container.cpu
    found: dict[str, Any] = {"CpuShares": max(cpu, SHARES_MIN)}
    if limit := container_limit(local, container, has_parent=has_parent):
        found["Memory"] = max(limit.mib, MEMORY_MIB_MIN) * MIB
        found["MemorySwap"] = found["Memory"] + limit.swap_mib * MIB
    elif max_swap(container) is not None:
        raise Unfit("maxSwap needs memory, the container's or the task's")
    if (own_swappiness := swappiness(container)) is not None:
        found["MemorySwappiness"] = own_swappiness
    if container.memory_reservation:
        found["MemoryReservation"] = max(container.memory_reservation, MEMORY_MIB_MIN) * MIB
    own_us = round(container.options.cpu_limit * CPU_PERIOD_US)
    task_us = max(task_cpu * CPU_PERIOD_US // CPU_UNITS_A_CORE, 1000) if task_cpu else 0
    if own_us or (task_us and not has_parent):
        found["CpuPeriod"] = CPU_PERIOD_US
        found["CpuQuota"] = min(filter(None, (own_us, task_us)))
    return found


def _part_of(task_cpu: int, local: LocalTask, container: ContainerDefinition) -> int:
    """Return a container's part of its task's cpu, so that together they weigh what the task has claimed.

    What the containers leave of it goes to those without a ``cpu``, or else to all in proportion.
    """
    each_cpu = [each.cpu for each in local.containers]
    if all(each_cpu):
        return max(container.cpu, container.cpu * task_cpu // sum(each_cpu))
    return container.cpu or (task_cpu - sum(each_cpu)) // each_cpu.count(0)


def _linux(linux: LinuxParameters | None, *, shares_memory: bool) -> dict[str, Any]:
    if linux is None:
        return {}
    found: dict[str, Any] = {
        "Devices": [
            {
                "PathOnHost": device.host_path,
                "PathInContainer": device.container_path or device.host_path,
                "CgroupPermissions": "".join(name[0] for name in device.permissions) or "rwm",
            }
            for device in linux.devices
        ],
        "Tmpfs": {
            each.container_path: ",".join((f"size={each.size}m", *each.mount_options)) for each in linux.tmpfs
        },
    }
    if linux.capabilities is not None:
        found["CapAdd"], found["CapDrop"] = list(linux.capabilities.add), list(linux.capabilities.drop)
    if linux.init_process_enabled is not None:
        found["Init"] = linux.init_process_enabled
    if linux.shared_memory_size and not shares_memory:
        found["ShmSize"] = linux.shared_memory_size * MIB
    return found


def binds(local: LocalTask, container: ContainerDefinition) -> list[str]:
    """Return the mounts of a container, ``source:path[:ro]``, but for those of shared file systems."""
    found: list[str] = []
    for mount in container.mount_points:
        volume = volume_of(local, mount)
        if volume.file_system is not None:
            continue
        source = _source(local, volume)
        how = ["ro"] * mount.read_only + [*container.options.mount_options.get(mount.container_path, ())]
        if source.startswith("/"):  # nothing is copied into a directory, and the engine refuses the option
            how = [each for each in how if each != "nocopy"]
        found.append(f"{source}:{mount.container_path}{':' if how else ''}{','.join(how)}")
    return found


def shared_mounts(
    local: LocalTask, container: ContainerDefinition, file_systems: Mapping[str, str]
) -> list[dict[str, Any]]:
    """Return the mounts of shared file systems. In this form the engine refuses a folder that is not there,
    where it would make an empty one for a bind. Raises ``Unfit``."""
    found: list[dict[str, Any]] = []
    for mount in container.mount_points:
        folder = shared_folder(volume_of(local, mount), file_systems)
        if folder is not None:
            target = {"Target": mount.container_path, "ReadOnly": mount.read_only}
            found.append({"Type": "bind", "Source": folder, **target})
    return found


def expected_volumes(local: LocalTask) -> list[str]:
    """Return the shared volumes that must be there: they are not the task's to make. Pinned ones are
    provided before (``agent.volumes.keeper``)."""
    pinned = {volume.name for volume in pinned_volumes(local.definition)}
    return [
        volume.name
        for volume in local.definition.volumes
        if (docker := volume.docker_volume_configuration) is not None
        and docker.scope == "shared"
        and (not docker.autoprovision or volume.name in pinned)
    ]


def volumes(local: LocalTask) -> list[dict[str, Any]]:
    """Return the bodies of the create calls of the volumes that are the task's own, or are to be provided."""
    found: list[dict[str, Any]] = []
    expected = expected_volumes(local)
    for volume in local.definition.volumes:
        docker = volume.docker_volume_configuration
        if (volume.host is not None and volume.host.source_path) or volume.file_system is not None:
            continue
        if docker is None:
            found.append({"Name": volume_name(local.id, volume.name), "Labels": {TASK: local.id}})
        elif docker.scope == "task" or (docker.autoprovision and volume.name not in expected):
            own = {TASK: local.id} if docker.scope == "task" else {}
            found.append(
                {
                    "Name": _source(local, volume),
                    "Driver": docker.driver or "local",
                    "DriverOpts": dict(docker.driver_opts),
                    "Labels": {**docker.labels, **own},
                }
            )
    return found


def own_volumes(local: LocalTask) -> list[str]:
    """Return the names of the volumes that go with the task."""
    return [body["Name"] for body in volumes(local) if TASK in body["Labels"]]


def _source(local: LocalTask, volume: Volume) -> str:
    if volume.host is not None and volume.host.source_path:
        return volume.host.source_path
    docker = volume.docker_volume_configuration
    is_shared = docker is not None and docker.scope == "shared"
    return volume.name if is_shared else volume_name(local.id, volume.name)


def _link(local: LocalTask, link: str) -> str:
    name, _, alias = link.partition(":")
    return f"{container_name(local.id, name)}:{alias or name}"


def _ports(mapping: PortMapping) -> Sequence[int]:
    if mapping.container_port_range:
        first, last = mapping.container_ports()
        return range(first, last + 1)
    return [mapping.container_port or mapping.host_port]


def _exposed(container: ContainerDefinition) -> list[tuple[int, Protocol]]:
    return [(port, mapping.protocol) for mapping in container.port_mappings for port in _ports(mapping)]


def port_ranges(local: LocalTask, container: ContainerDefinition) -> dict[str, tuple[Protocol, int]]:
    """Return the ranges for which host ports in a row are to be found: their protocols and lengths."""
    if (local.definition.network_mode or NetworkMode.BRIDGE) is not NetworkMode.BRIDGE:
        return {}
    return {
        f"{mapping.container_port_range}/{mapping.protocol}": (mapping.protocol, len(_ports(mapping)))
        for mapping in container.port_mappings
        if mapping.container_port_range
    }


def _port_bindings(
    container: ContainerDefinition, host_ranges: Mapping[str, int]
) -> dict[str, list[dict[str, str]]]:
    found: dict[str, list[dict[str, str]]] = {}
    for mapping in container.port_mappings:
        first = host_ranges.get(
            f"{mapping.container_port_range or mapping.container_port}/{mapping.protocol}"
        )
        for number, port in enumerate(_ports(mapping)):
            host = str(mapping.host_port) if mapping.host_port else ""
            if first is not None and not host:
                host = str(first + number)
            only = container.options.host_addresses.get(port_key(mapping.host_port, port, mapping.protocol))
            bindings = [{"HostIp": address, "HostPort": host} for address in only or ()]
            found.setdefault(f"{port}/{mapping.protocol}", []).extend(bindings or [{"HostPort": host}])
    return found
