"""Detects the machine's attributes, under ECS's names, for use in placement constraints.

The machine itself is asked, and what cloud-init has left of what the cloud said when it started; no
metadata service is called. An operator's own attributes come before all of these.
"""

import json
import platform
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from cluster.fit.demands import CPU_ARCHITECTURE, LINUX, OS_FAMILY, OS_TYPE

CLOUD_INIT = Path("/run/cloud-init/instance-data.json")
INSTANCE_TYPE, ZONE, AMI = "ecs.instance-type", "ecs.availability-zone", "ecs.ami-id"
ELSEWHERE = {INSTANCE_TYPE: "external", ZONE: "local"}
"""What a machine is of which no cloud has said anything: ECS calls such capacity external."""
OLD, NEW = "com.amazonaws.ecs.capability.", "ecs.capability."
"""Before the names of capabilities: ECS has two families of them."""
API_MINOR_MIN = 17
"""The oldest version of the Docker API that has an attribute, 1.17."""
EVERYWHERE = (
    NEW + "container-health-check",
    NEW + "container-ordering",
    NEW + "container-restart-policy",
    NEW + "full-sync",
    NEW + "network.container-port-range",
)
_ARCHITECTURES = {"amd64": "x86_64", "aarch64": "arm64"}


def machine_attributes(
    architecture: str = "", os_type: str = LINUX, cloud_init: Path = CLOUD_INIT
) -> dict[str, str]:
    """Return what kind of machine it is, and where. ``architecture`` "": that of this one."""
    architecture = (architecture or platform.machine()).lower()
    known = {
        OS_TYPE: os_type,
        OS_FAMILY: os_type.upper(),
        CPU_ARCHITECTURE: _ARCHITECTURES.get(architecture, architecture),
    }
    try:
        told = json.loads(cloud_init.read_text("utf-8"))
    except OSError, ValueError:
        told = {}
    return {**ELSEWHERE, **known, **cloud_attributes(told)}


def cloud_attributes(told: Any) -> dict[str, str]:
    """Return what cloud-init knows of a machine, as far as it does."""
    one = _map(told, "v1")
    meta = _map(_map(told, "ds"), "meta_data")
    found = {
        INSTANCE_TYPE: meta.get("instance-type"),
        ZONE: one.get("availability_zone") or _map(meta, "placement").get("availability-zone"),
        AMI: meta.get("ami-id"),
    }
    return {name: value for name, value in found.items() if isinstance(value, str) and value}


def process_capabilities(*, has_limits: bool, has_network: bool = False) -> Iterator[str]:
    """Yield what processes can do."""
    yield from EVERYWHERE
    if has_network:
        yield NEW + "task-eni"
    if has_limits:
        yield NEW + "task-cpu-mem-limit"


def docker_capabilities(
    version: Mapping[str, Any], info: Mapping[str, Any], *, has_file_systems: bool, is_confined: bool = False
) -> Iterator[str]:
    """Yield what containers at an engine can do, by what it says of itself."""
    yield from EVERYWHERE
    newest = _minor(version.get("ApiVersion"))
    for minor in range(max(API_MINOR_MIN, _minor(version.get("MinAPIVersion"))), newest + 1):
        yield f"{OLD}docker-remote-api.1.{minor}"
    if not is_confined:
        yield OLD + "privileged-container"
    plugins = _map(info, "Plugins")
    for driver in sorted({"awslogs", "none", *_texts(plugins.get("Log"))}):
        yield f"{OLD}logging-driver.{driver}"
    for driver in sorted({"local", *_texts(plugins.get("Volume"))}):
        yield f"{NEW}docker-plugin.{driver}"
    for option in _texts(info.get("SecurityOptions")):
        name = option.removeprefix("name=").partition(",")[0]
        if name in ("apparmor", "selinux"):
            yield OLD + name
    yield NEW + "pid-ipc-namespace-sharing"
    yield NEW + "task-cpu-mem-limit"
    yield NEW + "task-eni"
    if has_file_systems:
        yield NEW + "efs"


def _map(of: Any, name: str) -> Mapping[str, Any]:
    found = of.get(name) if isinstance(of, dict) else None
    return found if isinstance(found, dict) else {}


def _texts(given: Any) -> Iterable[str]:
    return [each for each in given or () if isinstance(each, str)]


def _minor(version: Any) -> int:
    minor = str(version or "").partition(".")[2]
    return int(minor) if minor.isdecimal() else 0
