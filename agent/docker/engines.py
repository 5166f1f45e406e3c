"""Creates containers so that they behave alike at engines with different defaults."""

import re
import resource
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any

import trio
lazy import yaml

from agent.docker.api import DockerApi
from journal.util.lazy import dataclass
from journal.util.text import decode_text

OPEN_FILES = 65_535
"""As on Fargate."""
OPEN_FILES_HARD = 524_288
"""What systemd allows a service, and so what such an engine allows its containers."""
NVIDIA = "nvidia.com/gpu"
ASKED_AGAIN_S = 60.0
"""With live-restore, an engine is upgraded or configured anew under a running agent."""


@dataclass(frozen=True, slots=True)
class Traits:
    has_selinux: bool = False
    open_files_hard: int = 0
    """0: the engine's default is large enough, or cannot be raised."""
    cdi_gpus: frozenset[str] = frozenset()
    """The GPUs that the engine knows by the Container Device Interface, by number."""


def traits_of(
    version: Mapping[str, Any], info: Mapping[str, Any], open_files_hard: int, cdi_gpus: Iterable[str]
) -> Traits:
    """``open_files_hard``: the agent's own limit. An engine in a container could not grant more. PURE."""
    options = {option.removeprefix("name=").partition(",")[0] for option in info.get("SecurityOptions") or ()}
    majors = {part.get("Name"): _major(part.get("Version")) for part in version.get("Components") or ()}
    # These leave a container with systemd's 1,024 open files, where earlier ones gave it a million.
    has_few_files = majors.get("Engine", 0) >= 29 or majors.get("containerd", 0) >= 2
    hard = min(open_files_hard, OPEN_FILES_HARD) if has_few_files and "rootless" not in options else 0
    return Traits("selinux" in options, hard, frozenset(cdi_gpus))


def _major(version: object) -> int:
    match = re.match(r"v?(\d+)\.", str(version))
    return int(match[1]) if match else 0


def adapted(config: Mapping[str, Any], traits: Traits, folder: Path) -> dict[str, Any]:
    """Return the body of a create call for an engine. ``folder`` is the agent's. PURE."""
    host = dict(config["HostConfig"])
    limits = host.get("Ulimits", ())
    if (hard := traits.open_files_hard) and not any(limit["Name"] == "nofile" for limit in limits):
        host["Ulimits"] = [*limits, {"Name": "nofile", "Soft": min(OPEN_FILES, hard), "Hard": hard}]
    if requests := host.get("DeviceRequests"):
        host["DeviceRequests"] = [_by_cdi(request, traits.cdi_gpus) for request in requests]
    if traits.has_selinux:
        host |= _labelled(host, folder)
    return {**config, "HostConfig": host}


def _by_cdi(request: Mapping[str, Any], known: frozenset[str]) -> Mapping[str, Any]:
    """systemd knows nothing of devices that NVIDIA's hook adds, and takes them away when it is reloaded."""
    numbers = request.get("DeviceIDs")
    if not numbers or not known.issuperset(numbers):
        return request
    return {"Driver": "cdi", "DeviceIDs": [f"{NVIDIA}={number}" for number in numbers]}


def _labelled(host: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Have the engine label the agent's own directories for containers. Only ``Binds`` can ask for that.

    Users' host paths keep their labels: relabelling one could lock a system service out of its files.
    """

    def is_own(source: str) -> bool:
        return ".." not in Path(source).parts and folder in Path(source).parents

    binds, mounts = list(host.get("Binds", ())), []
    for mount in host.get("Mounts", ()):
        if (
            mount["Type"] == "bind"
            and is_own(mount["Source"])
            and ":" not in mount["Source"] + mount["Target"]
        ):
            binds.append(f"{mount['Source']}:{mount['Target']}:{'ro' if mount.get('ReadOnly') else 'rw'}")
        else:
            mounts.append(mount)
    binds = [_with_label(bind) if is_own(bind.partition(":")[0]) else bind for bind in binds]
    return {"Binds": binds, "Mounts": mounts}


def _with_label(bind: str) -> str:
    source, target, modes = (*bind.split(":", 2), "rw")[:3]
    return bind if {"z", "Z"} & set(modes.split(",")) else f"{source}:{target}:{modes},z"


def cdi_gpus(directories: Iterable[str]) -> Iterator[str]:
    """Yield the names of NVIDIA's devices in an engine's CDI files. One that cannot be read has none."""
    for path in (path for directory in directories for path in Path(directory).glob("*")):
        if path.suffix in (".json", ".yaml"):
            with suppress(OSError, ValueError, KeyError, TypeError, yaml.YAMLError):
                if (spec := yaml.safe_load(decode_text(path.read_bytes())))["kind"] == NVIDIA:
                    yield from (str(device["name"]) for device in spec["devices"])


class Engine:
    """``folder`` is the agent's."""

    def __init__(self, api: DockerApi, folder: Path) -> None:
        self._api, self._folder = api, folder
        self._traits, self._asked_at, self._asking = Traits(), -inf, trio.Lock()

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        """As ``DockerApi.create``."""
        async with self._asking:
            if trio.current_time() >= self._asked_at + ASKED_AGAIN_S:
                version, info = await self._api.version(), await self._api.info()
                gpus = cdi_gpus(info.get("CDISpecDirs") or ())
                self._traits = traits_of(version, info, resource.getrlimit(resource.RLIMIT_NOFILE)[1], gpus)
                self._asked_at = trio.current_time()
        return await self._api.create(name, adapted(config, self._traits, self._folder))
