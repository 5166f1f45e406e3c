"""One service of a ``docker-compose.yml`` as a container of a task definition. PURE."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from api.compose.compose_devices import devices_of, gpus_of, tmpfs_of
from api.compose.compose_values import cpu_units, mib, ports, seconds, settings, shell_words
from api.files.shape import Unfit, as_map, flag, integer, items, join, said, text, unknown, unsupported

MEMORY_MIB = 256
"""Reserved for a container that says nothing of its memory: ECS wants a number, Compose does not."""

_TEXTS = {"working_dir": "workingDirectory", "user": "user", "hostname": "hostname", "image": "image"}
_FLAGS = {
    "privileged": "privileged",
    "read_only": "readonlyRootFilesystem",
    "tty": "pseudoTerminal",
    "stdin_open": "interactive",
}
_LISTS = {"dns": "dnsServers", "dns_search": "dnsSearchDomains", "security_opt": "dockerSecurityOptions"}
_ELSEWHERE = {
    *("build", "configs", "container_name", "depends_on", "deploy", "env_file", "environment", "expose"),
    *("links", "network_mode", "networks", "ports", "profiles", "restart", "scale", "secrets"),
    *("cap_add", "cap_drop", "cpus", "gpus", "mem_limit", "mem_reservation", "volumes", "volumes_from"),
}
"""What is read by its name, here or in ``compose``, and ``restart``: services start again what ends."""
_WITHOUT = {
    *("annotations", "attach", "blkio_config", "cgroup", "cgroup_parent", "cpu_count", "cpu_percent"),
    *("cpu_period", "cpu_quota", "cpu_rt_period", "cpu_rt_runtime", "cpu_shares", "cpuset"),
    *("credential_spec", "develop", "device_cgroup_rules", "dns_opt", "domainname", "external_links"),
    *("group_add", "ipc", "isolation", "label_file", "mac_address", "mem_swappiness", "memswap_limit"),
    *("models", "oom_kill_disable", "oom_score_adj", "pid", "pids_limit", "platform", "post_start"),
    *("pre_stop", "provider", "pull_policy", "runtime", "stop_signal", "storage_opt", "use_api_socket"),
    *("userns_mode", "uts"),
}
_CHECK_BOUNDS = {"interval": (5, 300), "timeout": (2, 120), "start_period": (0, 300), "retries": (1, 10)}
"""What ECS allows; times in seconds."""


def container_of(
    name: str, service: Mapping[str, Any], variables: Mapping[str, str], where: str, notes: list[str]
) -> dict[str, Any]:
    """Return the container of a service, its volumes and what it depends on aside. Raises ``Unfit``."""
    into, linux = dict[str, Any](name=name), dict[str, Any]()
    if not service.get("image"):
        hint = ": images are not built here; push it to a registry, and name it" if "build" in service else ""
        raise Unfit(f"{join(where, 'image')} is missing{hint}")
    for key, value in service.items():
        place = join(where, key)
        if value is None or key.startswith("x-") or key in _ELSEWHERE:
            continue
        if key in _TEXTS:
            into[_TEXTS[key]] = text(value, place)
        elif key in _FLAGS:
            into[_FLAGS[key]] = flag(value, place)
        elif key in _LISTS:
            into[_LISTS[key]] = _texts(value, place)
        elif key in _READ:
            into.update(_READ[key](value, place, notes))
        elif key in _LINUX:
            linux.update(_LINUX[key](value, place, notes))
        elif key in _WITHOUT:
            notes.append(unsupported(place))
        else:
            raise unknown(key, {*_TEXTS, *_FLAGS, *_LISTS, *_READ, *_LINUX, *_ELSEWHERE, *_WITHOUT}, where)
    capabilities = {
        way: _texts(service[f"cap_{way}"], f"{where}.cap_{way}")
        for way in ("add", "drop")
        if service.get(f"cap_{way}")
    }
    if capabilities:
        linux["capabilities"] = capabilities
    if linux:
        into["linuxParameters"] = linux
    if variables:
        into["environment"] = [{"name": key, "value": value} for key, value in variables.items()]
    lines = items(service.get("ports") or [], join(where, "ports"))
    mappings = [each for place, line in lines for each in ports(line, place, notes)]
    if mappings:
        into["portMappings"] = mappings
    into.update(_resources(service, where, notes))
    if "memory" not in into and "memoryReservation" not in into:
        into["memoryReservation"] = MEMORY_MIB
    return into


def _texts(value: Any, where: str) -> list[str]:
    return [text(each, where) for each in (value if isinstance(value, list) else [value])]


def _words(value: Any, where: str) -> list[str]:
    """Return a command as its words, parted as Compose and a shell part them."""
    if isinstance(value, list):
        return _texts(value, where)
    try:
        return shell_words(text(value, where))
    except ValueError as error:
        raise Unfit(f"{where}: {said(value)}: {error}") from None


def _health(value: Any, where: str, notes: list[str]) -> dict[str, Any]:
    given = as_map(value, where)
    test = given.get("test")
    if flag(given.get("disable") or False, join(where, "disable")) or test in (["NONE"], "NONE"):
        return {"healthCheck": {"command": ["NONE"]}}
    check: dict[str, Any] = {}
    if test is None:
        notes.append(f"{where} is ignored: it has no test, and the image's own check is not known here")
        return {}
    check["command"] = ["CMD-SHELL", text(test, where)] if not isinstance(test, list) else _texts(test, where)
    for key, each in given.items():
        place = join(where, key)
        if key in _CHECK_BOUNDS and each is not None:
            low, high = _CHECK_BOUNDS[key]
            asked, unit = (integer(each, place), "") if key == "retries" else (seconds(each, place), " s")
            taken = min(max(asked, low), high)
            if taken != asked:
                notes.append(f"{place}: set to {taken}{unit}, because ECS allows {low} to {high}")
            check["startPeriod" if key == "start_period" else key] = taken
        elif key == "start_interval":
            notes.append(unsupported(place))
        elif key not in ("test", "disable", *_CHECK_BOUNDS):
            raise unknown(key, {"test", "disable", "start_interval", *_CHECK_BOUNDS}, where)
    return {"healthCheck": check}


def _logging(value: Any, where: str, _notes: list[str]) -> dict[str, Any]:
    given = as_map(value, where)
    options = settings(given.get("options") or {}, join(where, "options"))
    driver = text(given.get("driver") or "json-file", join(where, "driver"))
    return {"logConfiguration": {"logDriver": driver, "options": options}}


def _sysctls(value: Any, where: str, _notes: list[str]) -> dict[str, Any]:
    return {"systemControls": [{"namespace": n, "value": each} for n, each in settings(value, where).items()]}


def _hosts(value: Any, where: str, _notes: list[str]) -> dict[str, Any]:
    """Return hosts written as ``name:address``, ``name=address`` or a map."""
    if isinstance(value, list):
        split = [re.split("[=:]", text(each, where), maxsplit=1) for each in value]
        if wrong := next((parts for parts in split if len(parts) < 2), None):
            raise Unfit(f"{where}: expected name:address, got {said(wrong[0])}")
        named = [(name, address) for name, address in split]
    else:
        named = [(name, text(each, where)) for name, each in as_map(value, where).items()]
    return {"extraHosts": [{"hostname": name, "ipAddress": address.strip("[]")} for name, address in named]}


def _ulimits(value: Any, where: str, _notes: list[str]) -> dict[str, Any]:
    found = []
    for name, each in as_map(value, where).items():
        place = join(where, name)
        both = as_map(each, place) if isinstance(each, dict) else {"soft": each, "hard": each}
        soft, hard = (integer(both.get(key), join(place, key)) for key in ("soft", "hard"))
        found.append({"name": name, "softLimit": soft, "hardLimit": hard})
    return {"ulimits": found}


_READ: Mapping[str, Callable[[Any, str, list[str]], dict[str, Any]]] = {
    "command": lambda value, where, _: {"command": _words(value, where)},
    "entrypoint": lambda value, where, _: {"entryPoint": _words(value, where)},
    "extra_hosts": _hosts,
    "healthcheck": _health,
    "labels": lambda value, where, _: {"dockerLabels": settings(value, where)},
    "logging": _logging,
    "stop_grace_period": lambda value, where, _: {"stopTimeout": max(1, seconds(value, where))},
    "sysctls": _sysctls,
    "ulimits": _ulimits,
}


_LINUX: dict[str, Callable[[Any, str, list[str]], dict[str, Any]]] = {
    "devices": lambda value, where, notes: {"devices": devices_of(value, where, notes)},
    "init": lambda value, where, _: {"initProcessEnabled": flag(value, where)},
    "shm_size": lambda value, where, _: {"sharedMemorySize": mib(value, where)},
    "tmpfs": lambda value, where, notes: {"tmpfs": tmpfs_of(value, where, notes)},
}


def _resources(service: Mapping[str, Any], where: str, notes: list[str]) -> dict[str, Any]:
    """Return ``cpu``, ``memory`` and ``memoryReservation``, of ``deploy.resources`` or older fields."""
    place = f"{where}.deploy.resources"
    given = as_map(as_map(service.get("deploy") or {}, f"{where}.deploy").get("resources") or {}, place)
    limits = as_map(given.get("limits") or {}, f"{place}.limits")
    reserved = as_map(given.get("reservations") or {}, f"{place}.reservations")
    found: dict[str, Any] = {}
    cores = reserved.get("cpus") or limits.get("cpus") or service.get("cpus")
    if cores:
        found["cpu"] = cpu_units(cores, f"{where}: cpus")
    if limit := limits.get("memory") or service.get("mem_limit"):
        found["memory"] = mib(limit, f"{where}: memory")
    if least := reserved.get("memory") or service.get("mem_reservation"):
        found["memoryReservation"] = mib(least, f"{where}: memory reservation")
    kinds = f"{place}.reservations.devices"
    devices = [as_map(each, kinds) for _, each in items(reserved.get("devices") or [], kinds)]
    gpus = [each for each in devices if "gpu" in _texts(each.get("capabilities") or [], kinds)]
    if len(gpus) < len(devices):
        notes.append(f"{kinds}: only GPUs are supported")
    if gpus or service.get("gpus"):
        found["resourceRequirements"] = [*gpus_of(gpus or service["gpus"], f"{where}: gpus")]
    return {name: amount for name, amount in found.items() if amount}
