"""Options of a container that ECS's definitions have no field for. PURE.

They travel as JSON in one Docker label, so that they survive DescribeTaskDefinition and
RegisterTaskDefinition. Only an agent that knows the label gets such a task (``cluster.fit.demands``),
and only Docker acts on them.
"""

import ipaddress
import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from cluster.codec import Record, RecordInvalid, empty_map
from journal.util.lazy import dataclass

OPTIONS_LABEL = "io.synod.options"
CHARACTERS_MAX = 200_000
CPU_LIMIT_MIN, CPU_LIMIT_MAX = 0.01, 100_000
LOG_DRIVERS = ("local", "none")
"""Docker's drivers that ECS's ``logDriver`` cannot name."""
MOUNT_OPTIONS = ("z", "Z", "nocopy", "private", "rprivate", "shared", "rshared", "slave", "rslave")
NAMESPACES = ("cgroup", "userns", "uts")


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckTimes(Record):
    """A health check's numbers, without ECS's ranges. 0: the image's, or else Docker's default."""

    interval_ms: int = 0
    timeout_ms: int = 0
    start_period_ms: int = 0
    start_interval_ms: int = 0
    retries: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class File(Record):
    """A text that is copied into the container before it starts."""

    path: str
    content: str = ""
    uid: int = 0
    gid: int = 0
    mode: int = 0o444
    is_mounted: bool | None = None
    """Of ``secret_files``: it is mounted read-only instead, and may be binary."""

    def problem(self) -> str | None:
        if (
            not self.path.startswith("/")
            or "\0" in self.path
            or {"", ".", ".."} & {*self.path[1:].split("/")}
        ):
            return f"path {self.path[:60]!r} is not the absolute path of a file"
        if not (0 <= self.uid < 1 << 31 and 0 <= self.gid < 1 << 31):
            return "uid or gid is out of range"
        return None if 0 <= self.mode <= 0o777 else f"mode {self.mode:o} is outside 0 to 777"


@dataclass(frozen=True, slots=True, kw_only=True)
class HookCommand(Record):
    """An entry of Compose's ``post_start`` or ``pre_stop``. What it leaves out is as in its container."""

    command: tuple[str, ...]
    user: str = ""
    privileged: bool | None = None
    working_directory: str = ""
    environment: tuple[str, ...] = ()
    """Each as ``NAME=VALUE``."""

    def problem(self) -> str | None:
        if not self.command:
            return "the command is empty"
        if any(
            "\0" in text for text in (*self.command, self.user, self.working_directory, *self.environment)
        ):
            return "it contains a NUL character"
        if self.working_directory and not self.working_directory.startswith("/"):
            return f"expected an absolute working directory, got {self.working_directory[:60]!r}"
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerOptions(Record):
    """A new field must be judged in ``cluster.containers.confinement``: tenants are refused it until then."""

    cpu_limit: float = 0.0
    """Cores. Unlike a task's ``cpu``, it claims nothing."""
    cpuset: str = ""
    pids_limit: int = 0
    oom_score_adj: int = 0
    no_entrypoint: bool = False
    """The image's entrypoint is not run."""
    stop_signal: str = ""
    group_add: tuple[str, ...] = ()
    domainname: str = ""
    dns_options: tuple[str, ...] = ()
    host_addresses: Mapping[str, tuple[str, ...]] = empty_map()
    """By ``port_key``, where a port is published. Default: on all addresses."""
    network_of: str = ""
    """The container of the same task whose network it shares."""
    health: CheckTimes | None = None
    """Replaces the numbers of ``healthCheck``. Without a ``healthCheck``, the image's own check counts."""
    files: tuple[File, ...] = ()
    secret_files: tuple[File, ...] = ()
    """The ``content`` of each names the secret whose value it gets."""
    never_pulls: bool = False
    """Its image must be on the machine."""
    mount_options: Mapping[str, tuple[str, ...]] = empty_map()
    """By ``containerPath``."""
    log_driver: str = ""
    host_namespaces: tuple[str, ...] = ()
    device_cgroup_rules: tuple[str, ...] = ()
    oci_runtime: str = ""
    post_start: tuple[HookCommand, ...] = ()
    """Run in order after each start. The container counts as running once all have succeeded."""
    pre_stop: tuple[HookCommand, ...] = ()
    """Run in order before its stop signal."""
    existing_mounts: tuple[str, ...] = ()
    """The ``containerPath`` of each mount whose host path must exist, and is not created."""

    @property
    def has_privileged_hook(self) -> bool:
        return any(hook.privileged for hook in (*self.post_start, *self.pre_stop))

    def changed(self) -> dict[str, Any]:
        """Return the options that do not have their defaults, as the label has them."""
        if self is NO_OPTIONS:
            return {}
        defaults = NO_OPTIONS.to_map()
        return {name: value for name, value in self.to_map().items() if value != defaults.get(name)}

    def label(self) -> str:
        """Return the label's value; empty if there is nothing to say."""
        given = self.changed()
        return json.dumps(given, sort_keys=True, separators=(",", ":")) if given else ""

    def problem(self) -> str | None:
        if self.cpu_limit and not CPU_LIMIT_MIN <= self.cpu_limit <= CPU_LIMIT_MAX:
            return f"the CPU limit {self.cpu_limit} is outside {CPU_LIMIT_MIN} to {CPU_LIMIT_MAX} cores"
        for what, given, known in (
            ("log driver", [self.log_driver] if self.log_driver else [], LOG_DRIVERS),
            ("mount option", [it for each in self.mount_options.values() for it in each], MOUNT_OPTIONS),
            ("namespace", self.host_namespaces, NAMESPACES),
        ):
            for each in given:
                if each not in known:
                    return f"{what} {each[:60]!r} is not one of {', '.join(known)}"
        for address in (it for each in self.host_addresses.values() for it in each):
            try:
                ipaddress.ip_address(address)
            except ValueError:
                return f"host address {address[:60]!r} is not an IP address"
        return None


NO_OPTIONS = ContainerOptions()


def port_key(host_port: int, container_port: int, protocol: str) -> str:
    return f"{host_port}:{container_port}/{protocol}"


@lru_cache(maxsize=256)
def options_in(label: str) -> ContainerOptions:
    """Return what the label's value says. Raises ``RecordInvalid``."""
    where = f"label {OPTIONS_LABEL}"
    if len(label) > CHARACTERS_MAX:
        raise RecordInvalid(where, f"has over {CHARACTERS_MAX} characters")
    try:
        given = json.loads(label)
        json.dumps(given, ensure_ascii=False).encode()  # JSON can spell half of a surrogate pair
    except ValueError, RecursionError:
        raise RecordInvalid(where, "is not valid JSON") from None
    return ContainerOptions.from_map(given, where)
