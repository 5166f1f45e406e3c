"""Builds ``spec.json``, the supervisor's description of a container, from the container's definition.

A process lives on the machine itself, so of a definition it takes what a process can have, and what
would be a broken promise is refused: no read-only root, no other user without being root.
"""

import grp
import os
import pwd
import re
import resource
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from agent.decide.model import LocalTask
from agent.decide.process_fields import forbids_new_privileges, unmet_fields
from agent.decide.volumes import Unfit, mounts_of, shared_folder, volume_of
from agent.host import job_directories, temporary
from agent.host.acls import close_except_to, has_users
from agent.host.cgroups import Group
from agent.host.confine import unconfined_specs
from agent.host.folder import VOLUMES, volume_directory
from agent.host.task_inputs import own_address, variables_of
from agent.mesos import sandbox
from agent.net.ports import is_free, pick_port, pick_range
from agent.process import checkpoints
from agent.process.accounts import volume_group
from agent.process.names import resolver_files
from agent.process.passwd import account_files, name_of, needs_name
from agent.sandbox.process import for_guard, guarded
from agent.supervision.output import SPOOL
from cluster.containers.runtimes import CONTAINER, RUNTIME_LABEL
from cluster.records import ContainerDefinition, NetworkBinding, NetworkMode, Protocol, Volume
from cluster.records.logs import group_of
from cluster.records.pins import pinned_volumes
from cluster.syntax.docker_units import parse_bytes
from journal.util.files import exists, is_dir
from journal.util.lazy import dataclass

LOG_BYTES_MAX_DEFAULT = 10 * 1024 * 1024
LOG_FILES_MAX_DEFAULT = 2
LOG_FILES_MAX = 100
LOG_BUFFER_BYTES_DEFAULT = 256 * 1024 * 1024
BUFFER_FILES = 64
INHERITED = ("PATH", "HOME", "USER", "LANG", "LC_ALL", "TZ", "TMPDIR")
"""What a container gets of the agent's own environment; the definition's comes over it."""

_LIMITS = {
    name.removeprefix("RLIMIT_").lower(): getattr(resource, name)
    for name in dir(resource)
    if name.startswith("RLIMIT_")
}


@dataclass(frozen=True, slots=True)
class LogLimits:
    """How much of a container's output is kept: so many files of so many bytes."""

    bytes_max: int = LOG_BYTES_MAX_DEFAULT
    files_max: int = LOG_FILES_MAX_DEFAULT
    buffer_bytes_max: int = LOG_BUFFER_BYTES_DEFAULT
    """How much output of a container with ``awslogs`` may wait for the agent to collect it."""

    def of_buffer(self) -> LogLimits:
        """Return the files of that buffer: one more than it needs, because the newest may be empty."""
        return LogLimits(-(-self.buffer_bytes_max // BUFFER_FILES), BUFFER_FILES + 1)


def make_spec(
    local: LocalTask,
    container: ContainerDefinition,
    *,
    base: Path,
    environment: Mapping[str, str],
    logs: LogLimits,
    bindings: tuple[NetworkBinding, ...],
    group: Group | None,
    file_systems: Mapping[str, str] | None = None,
    has_network: bool = False,
    has_resolver: bool = False,
    account: int | None = None,
    is_confined: bool = True,
    address: str = "",
    ignores_fields: bool = False,
) -> dict[str, Any]:
    """Return what a supervisor needs to know. ``base``: the container's folder. ``has_network``: its task has
    one of its own. ``account``: if the agent's directory is closed, its family's group; and if the task
    ``is_confined``, its user too. ``ignores_fields``: it starts even with ``unmet_fields``.
    Raises ``Unfit``."""
    is_sandbox = local.definition.sandbox is not None
    check_fit(container, is_sandbox=is_sandbox)
    account = None if is_sandbox else account  # it has a user of its own
    is_confined &= account is not None
    user = resolve_user(container.user) if account is None else _user_in(container.user, account, is_confined)
    if not ignores_fields:
        is_root = (user[0] if user else os.geteuid()) == 0
        facts = {"is_root": is_root, "is_confined": is_confined, "has_resolver": has_network or has_resolver}
        _refuse_fields(unmet_fields(local.definition, container, **facts))
    unnamed = user if is_confined and user and needs_name(user[0]) else None
    if is_confined:
        name = name_of(unnamed[0]) if unnamed else container.user.partition(":")[0] or str(account)
        environment = {
            "HOME": str(_own_folder(base / "work", user)),
            "TMPDIR": os.environ.get("TMPDIR") or _own_temporary(base, user),
            "USER": name,
            **environment,
        }
    if local.task.job:  # never the agent's, which a job that cleans up would empty
        own = temporary.IN_CONTAINER if is_sandbox else _own_temporary(base, user)
        environment = {**environment, "TMPDIR": own}
    environment = {**environment, **job_directories.for_process(local, base.parent, user)}
    if local.task.job and local.has_directories and not is_sandbox:
        checkpoint = checkpoints.link(local.task.job, job_directories.home_of(base.parent))
        environment[job_directories.VARIABLES[job_directories.CHECKPOINT]] = str(checkpoint)
    work = base / "work"
    if is_of_mesos := local.definition.mesos_sandbox is not None:
        work = sandbox.create(base.parent, user and user[:2])
        environment = {
            **sandbox.variables(local, str(work), bindings, address),
            **environment,
        }
    limits = logs.of_buffer() if group_of(container) else log_limits(container, logs)
    # A restart goes on in the files of its first start, which an earlier agent may have begun.
    log = SPOOL if group_of(container) and not exists(base / "log") else "log"
    health = container.health_check
    volumes = volume_paths(local, container, base.parent, user, file_systems or {})
    groups = _open_pinned(local, container, base.parent.parent.parent, user, is_confined=account is not None)
    if user is not None:
        user = (user[0], user[1], [*user[2], *groups])
    env = _environment(local, container, environment, bindings, volumes)
    files = resolver_files(container, base) if has_network or has_resolver else {}
    if unnamed and user:
        files |= account_files(base, user, env["HOME"])
    spec = {
        "argv": list(container.argv),
        "cwd": container.working_directory or str(_own_folder(work, user)),
        "isOwnCwd": not container.working_directory,
        "env": env,
        "readOnly": read_only_paths(local, container, volumes),
        "log": str(base / log),
        "logBytesMax": limits.bytes_max,
        "logFilesMax": limits.files_max,
        "user": user,
        "isConfined": is_confined,
        "noNewPrivileges": is_confined or forbids_new_privileges(container),
        "limits": rlimits(container),
        "cgroups": list(group.procs) if group else [],
        "memoryEvents": group.events if group else None,
        "networkBindings": [] if has_network else [binding.to_map() for binding in bindings],
        "hasNetwork": has_network,
        "hasGroups": bool(local.task.security_groups),
        "files": files,
        "healthCheck": health.to_map() if health else None,
    }
    if probed := container.probed():
        binding = bindings[probed[0]]
        spec["probedPort"] = binding.host_port or binding.host_port_of(probed[1])
    if is_of_mesos:
        spec["copies"] = [str(sandbox.home_of(base.parent) / name) for name in sandbox.STREAMS]
    if not is_sandbox:
        return spec
    inside = {mount.source_volume: Path(mount.container_path) for mount in container.mount_points}
    mounts = [(str(volumes[name]), str(target), False) for name, target in inside.items()]
    for name, path in job_directories.create(local, base.parent).items():
        target = environment[job_directories.VARIABLES[name]] = f"{job_directories.IN_CONTAINER}/{name}"
        mounts.append((path, target, name != job_directories.INPUTS))
    spec["env"] = _environment(local, container, environment, (), inside, inherited=())
    return guarded(spec, local, container, base, group, mounts)


def given_to(local: LocalTask, name: str, spec: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables of a container that are not in its ``spec.json``, or not with that value: secrets,
    and those of environment files. They are never written down."""
    known, variables = spec["env"], variables_of(local, name)
    if spec.get("isSandbox"):
        variables = for_guard(variables)
    return {name: value for name, value in variables.items() if known.get(name) != value}


def check_fit(container: ContainerDefinition, *, is_sandbox: bool = False) -> None:
    """Raise ``Unfit`` where a definition asks for what a plain process cannot keep."""
    if not container.argv:
        why = ", and this agent has no Docker to run its image" if container.image else ""
        raise Unfit(f"the definition has no command{why}")
    if container.readonly_root_filesystem and not is_sandbox:
        raise Unfit("a process has no read-only root; run it on an agent with --runtime docker")


def _refuse_fields(unmet: Iterable[str]) -> None:
    if fields := ", ".join(unmet):
        raise Unfit(
            f"a process cannot obey {fields}; remove that, or run it in Docker: give it an image and the"
            f" docker label {RUNTIME_LABEL}={CONTAINER}"
        )


def check_probed_port(local: LocalTask, container: ContainerDefinition) -> None:
    """Raise ``Unfit`` where a process in the machine's network would have another program's port probed.

    A task waits for the ports that it claims. It claims none in the modes that promise a network of its own.
    """
    probed = container.probed()
    port = container.port_mappings[probed[0]].host_port if probed else 0
    if port and port not in local.task.ports and not is_free((Protocol.TCP, port)):
        raise Unfit(f"healthCheck: another program holds port {port}")


def bind_ports(
    local: LocalTask, container: ContainerDefinition, *, has_network: bool = False
) -> tuple[NetworkBinding, ...]:
    """Return where each port of a container is; a dynamic one of this machine is picked here.

    Nothing translates ports for a process: it is told of its own by ``SYNOD_PORT_<containerPort>``.
    Raises ``OSError`` where no port is free.
    """
    is_same = has_network or local.definition.network_mode is NetworkMode.HOST
    bindings: list[NetworkBinding] = []
    taken = set(local.reserved())
    for mapping in container.port_mappings:
        if mapping.container_port_range:
            first, last = mapping.container_ports()
            if not is_same:
                first, last = pick_range(mapping.protocol, last - first + 1, taken)
                taken.update(range(first, last + 1))
            bindings.append(
                NetworkBinding(
                    bind_ip="0.0.0.0",
                    protocol=mapping.protocol,
                    container_port_range=mapping.container_port_range,
                    host_port_range=f"{first}-{last}",
                )
            )
            continue
        host = mapping.host_port or (mapping.container_port if is_same else 0)
        if not host:
            host = pick_port(mapping.protocol, taken)
        taken.add(host)
        bindings.append(
            NetworkBinding(
                bind_ip="0.0.0.0",
                container_port=mapping.container_port or host,
                host_port=host,
                protocol=mapping.protocol,
            )
        )
    return tuple(bindings)


def log_limits(container: ContainerDefinition, default: LogLimits) -> LogLimits:
    """Return the limits of a log: of its options ``max-size`` and ``max-file``, else the agent's."""
    options = container.log_configuration.options if container.log_configuration else {}
    size, count = options.get("max-size"), options.get("max-file")
    bytes_max, files_max = default.bytes_max, default.files_max
    if size is not None:
        bytes_max = parse_bytes(size) or 0
        if not bytes_max:
            raise Unfit(f"log option max-size {size!r} is invalid; example: 10m")
    if count is not None:
        if not (count.isascii() and count.isdigit() and 1 <= int(count) <= LOG_FILES_MAX):
            raise Unfit(f"log option max-file {count!r} is not a number from 1 to {LOG_FILES_MAX}")
        files_max = int(count)
    return LogLimits(bytes_max, files_max)


def rlimits(container: ContainerDefinition) -> list[tuple[int, int, int]]:
    """Return (resource, soft, hard) for each ulimit."""
    found: list[tuple[int, int, int]] = []
    for limit in container.ulimits:
        if limit.name not in _LIMITS:
            raise Unfit(f"ulimit {limit.name!r} is unknown")
        found.append((_LIMITS[limit.name], limit.soft_limit, limit.hard_limit))
    return found


def resolve_user(text: str) -> tuple[int, int, list[int]] | None:
    """Return (uid, gid, further groups) of ``user[:group]``, by names or numbers; None: as the agent."""
    if not text:
        return None
    name, _, group = text.partition(":")
    try:
        entry = pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name)
        uid, gid = entry.pw_uid, entry.pw_gid
        groups = os.getgrouplist(entry.pw_name, gid)
    except KeyError, OverflowError:
        if not name.isdigit():
            raise Unfit(f"unable to find user {name}: no matching entries in passwd file") from None
        uid, gid, groups = int(name), 0, []
    if group:
        try:
            gid = int(group) if group.isdigit() else grp.getgrnam(group).gr_gid
        except KeyError:
            raise Unfit(f"unable to find group {group}: no matching entries in group file") from None
        groups = [gid]
    if os.geteuid() != 0:
        if uid == os.geteuid():
            return None
        raise Unfit(f"user {text}: the agent does not run as root")
    return uid, gid, groups


def unprivileged_user(text: str) -> tuple[int, int, list[int]]:
    """Return what ``resolve_user`` does, without root's group. Raises ``Unfit`` for root."""
    user = resolve_user(text)
    if user is None or user[0] == 0:
        raise Unfit(f"user {text} is root or the agent's own user")
    uid, gid, groups = user
    return uid, gid or uid, [group for group in groups if group != 0]


def _user_in(text: str, account: int, is_confined: bool) -> tuple[int, int, list[int]] | None:
    """Every container is in its family's group, which opens the task's directory."""
    if is_confined:
        uid, gid, groups = unprivileged_user(text) if text else (account, account, [])
        return uid, gid, [*groups, account]
    user = resolve_user(text)
    return user and (user[0], user[1], [*user[2], account])


def volume_paths(
    local: LocalTask,
    container: ContainerDefinition,
    task_folder: Path,
    user: tuple[int, int, list[int]] | None,
    file_systems: Mapping[str, str],
) -> dict[str, Path]:
    """Return the folders of the volumes that a container sees, by their names. Raises ``Unfit``."""
    pinned = {volume.name for volume in pinned_volumes(local.definition)}
    return {
        mount.source_volume: _pinned_path(mount.source_volume, task_folder)
        if mount.source_volume in pinned
        else _volume_path(volume_of(local, mount), task_folder, user, file_systems)
        for mount in mounts_of(local, container)
    }


def _pinned_path(name: str, task_folder: Path) -> Path:
    path = volume_directory(task_folder.parent.parent, name)
    if not is_dir(path):
        raise Unfit(f"volume {name}: {path} does not exist")
    return path


def _open_pinned(
    local: LocalTask,
    container: ContainerDefinition,
    agent_folder: Path,
    user: tuple[int, int, list[int]] | None,
    *,
    is_confined: bool,
) -> list[int]:
    """Let a container into its pinned volumes; return the groups that it needs for that.

    An empty one is given to a container that writes to it. On a confined agent only a volume's group gets to
    it, and may write to its top directory: families that share it run as different users. A process from
    before ``--confine`` cannot be given that group, so it is let in by its user.
    """
    mounts = mounts_of(local, container)
    pinned = {volume.name for volume in pinned_volumes(local.definition)}
    written = {mount.source_volume for mount in mounts if not mount.read_only}
    groups = []
    for name in sorted(pinned & {mount.source_volume for mount in mounts}):
        path = volume_directory(agent_folder, name)
        owner = user if name in written and user is not None and not any(path.iterdir()) else None
        if is_confined:
            group = volume_group(agent_folder, name)
            groups.append(group)
            earlier = _users_without(group, agent_folder, path)
            close_except_to(path.parent, earlier)
            os.chown(path.parent, -1, group)
            if owner is not None:
                os.chown(path, -1 if earlier else owner[0], group)
                path.chmod(0o775)
        else:
            if not path.parent.stat().st_mode & stat.S_IXOTH:
                path.parent.chmod(0o755)
            if owner is not None:
                _own_folder(path, owner)
    return groups


def close_volumes(agent_folder: Path) -> None:
    """Close the pinned volumes that were last used while the agent's directory was open."""
    for folder in (agent_folder / VOLUMES).glob("*/"):
        if folder.stat().st_mode & stat.S_IXOTH:
            group, volume = (
                volume_group(agent_folder, folder.name),
                volume_directory(agent_folder, folder.name),
            )
            close_except_to(folder, _users_without(group, agent_folder, volume))


def _users_without(group: int, agent_folder: Path, volume: Path) -> set[int]:
    """Return the users of the processes that still run with a volume, and were started without its group."""
    if not (volume.parent.stat().st_mode & stat.S_IXOTH or has_users(volume.parent)):
        return set()
    specs = (spec for task in (agent_folder / "tasks").iterdir() for spec in unconfined_specs(task))
    return {it["user"][0] for it in specs if str(volume) in it["env"].values() and group not in it["user"][2]}


def _volume_path(
    volume: Volume,
    task_folder: Path,
    user: tuple[int, int, list[int]] | None,
    file_systems: Mapping[str, str],
) -> Path:
    """Return the folder of a volume: the host's, a file system's, or one that lives as long as the task."""
    shared = shared_folder(volume, file_systems)
    if shared is not None:
        if not is_dir(Path(shared)):
            raise Unfit(f"volume {volume.name}: directory {shared} does not exist")
        return Path(shared)
    if volume.host and volume.host.source_path:
        return Path(volume.host.source_path)
    docker = volume.docker_volume_configuration
    if docker and (docker.scope == "shared" or docker.driver not in ("", "local") or docker.driver_opts):
        raise Unfit(f"volume {volume.name} is Docker's; run the task on an agent with --runtime docker")
    return _own_folder(task_folder / ".volumes" / volume.name, user)


def read_only_paths(
    local: LocalTask, container: ContainerDefinition, volumes: Mapping[str, Path]
) -> list[str]:
    """Return the folders that a container may only read. Raises ``Unfit`` where that cannot be kept."""
    mounts = mounts_of(local, container)
    writable = {mount.source_volume for mount in mounts if not mount.read_only}
    names = sorted({mount.source_volume for mount in mounts} - writable)
    if names and os.geteuid() != 0:
        raise Unfit(f"volume {names[0]} is read-only, which only an agent that runs as root can enforce")
    return [str(volumes[name]) for name in names if exists(volumes[name])]


def _environment(
    local: LocalTask,
    container: ContainerDefinition,
    given: Mapping[str, str],
    bindings: tuple[NetworkBinding, ...],
    volumes: Mapping[str, Path],
    inherited: tuple[str, ...] = INHERITED,
) -> dict[str, str]:
    found = {name: os.environ[name] for name in inherited if name in os.environ}
    found.update(given)
    found.update({"SYNOD_TASK": local.id, "SYNOD_CONTAINER": container.name})
    found.update(own_address(given, local.id, container.name))
    for binding in bindings:
        suffix = "_UDP" if binding.protocol is Protocol.UDP else ""
        found.update({f"SYNOD_PORT_{port}{suffix}": str(host) for port, host in binding.pairs()})
    earlier = {each.replaces: each.name for each in pinned_volumes(local.definition) if each.replaces}
    aliases = {old: volumes[name] for old, name in earlier.items() if name in volumes}
    for name, path in {**aliases, **volumes}.items():
        found[f"SYNOD_VOLUME_{re.sub('[^A-Z0-9]', '_', name.upper())}"] = str(path)
    found.update({variable.name: variable.value for variable in container.environment})
    return found


def _own_temporary(base: Path, user: tuple[int, int, list[int]] | None) -> str:
    return temporary.link_to(_own_folder(base / temporary.NAME, user))


def _own_folder(path: Path, user: tuple[int, int, list[int]] | None) -> Path:
    """Make a folder that the container's user may write to."""
    path.mkdir(parents=True, exist_ok=True)
    if user is not None:
        os.chown(path, user[0], user[1])
    return path
