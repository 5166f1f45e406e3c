"""Options of ``docker run``, as Mesos and Marathon pass them, in a container's definition. PURE."""

import re
from dataclasses import replace

from cluster.records import ContainerDefinition, KeyValue
from cluster.records.containers import HostEntry, KernelCapabilities, LinuxParameters, Ulimit
from cluster.syntax.docker_units import parse_mib

_TEXTS = {"hostname": "hostname", "user": "user", "workdir": "working_directory"}
_LISTS = {"dns": "dns_servers", "dns-search": "dns_search_domains", "security-opt": "docker_security_options"}
_FLAGS = {"read-only": "readonly_root_filesystem", "tty": "pseudo_terminal", "interactive": "interactive"}
_ULIMIT = re.compile(r"([a-z]+)=(-?[0-9]{1,15})(?::(-?[0-9]{1,15}))?")

KEYS = (
    *_TEXTS,
    *_LISTS,
    *_FLAGS,
    "label",
    "env",
    "add-host",
    "ulimit",
    "shm-size",
    "init",
    "cap-add",
    "cap-drop",
)


def with_option(main: ContainerDefinition, key: str, value: str) -> ContainerDefinition:
    """Raises ``ValueError`` for an option that has no place in a definition."""
    name, _, rest = value.partition("=")
    linux = main.linux_parameters or LinuxParameters()
    capabilities = linux.capabilities or KernelCapabilities()
    changes: dict[str, object]
    if key in _TEXTS:
        changes = {_TEXTS[key]: value}
    elif key in _LISTS:
        changes = {_LISTS[key]: (*getattr(main, _LISTS[key]), value)}
    elif key in _FLAGS:
        changes = {_FLAGS[key]: _flag(key, value)}
    elif key == "label":
        changes = {"docker_labels": {**main.docker_labels, name: rest}}
    elif key == "env":
        changes = {"environment": (*main.environment, KeyValue(name=name, value=rest))}
    elif key == "add-host" and ":" in value:
        host, _, address = value.partition(":")
        changes = {"extra_hosts": (*main.extra_hosts, HostEntry(hostname=host, ip_address=address))}
    elif key == "ulimit" and (found := _ULIMIT.fullmatch(value)):
        limit = Ulimit(name=found[1], soft_limit=int(found[2]), hard_limit=int(found[3] or found[2]))
        changes = {"ulimits": (*main.ulimits, limit)}
    elif key == "shm-size" and (mib := parse_mib(value)) is not None:
        changes = {"linux_parameters": replace(linux, shared_memory_size=mib)}
    elif key == "init":
        changes = {"linux_parameters": replace(linux, init_process_enabled=_flag(key, value))}
    elif key in ("cap-add", "cap-drop"):
        add, drop = ((value,), ()) if key == "cap-add" else ((), (value,))
        more = KernelCapabilities(add=capabilities.add + add, drop=capabilities.drop + drop)
        changes = {"linux_parameters": replace(linux, capabilities=more)}
    else:
        raise ValueError(f"--{key[:60]}={value[:60]} is not supported")
    return replace(main, **changes)  # type: ignore[arg-type]


def _flag(key: str, value: str) -> bool:
    if value.lower() not in ("", "true", "1", "false", "0"):
        raise ValueError(f"--{key}: expected true or false, got {value[:60]!r}")
    return value.lower() not in ("false", "0")
