"""Locates a task's files in Docker's storage. Queries run in the background: a full disk may slow them."""

import os
from collections.abc import Container
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import LocalTask
from agent.disk.meter import Subject
from agent.disk.places import Kind, written_volumes
from agent.disk.writers import upper_directory
from agent.docker import spec
from agent.docker.api import DockerApi, DockerError
from agent.host.size import read_or_empty

CALLS_MAX = 4
SIZE_S_MIN, SIZING_PART = 1.0, 20
"""The engine spends at most this part of the time on the size of one task's layers."""


class Layers:
    """Of one engine."""

    def __init__(self, engine: DockerApi, nursery: trio.Nursery) -> None:
        self._engine, self._nursery = engine, nursery
        self._limiter = trio.CapacityLimiter(CALLS_MAX)
        self._known: dict[str, tuple[object, float, Subject]] = {}
        """By task: for which states of its containers, and until when."""
        self._asked: set[str] = set()

    def of(self, local: LocalTask, states: object) -> Subject | None:
        """Return what is known of a task whose containers are in these ``states``; None: nothing yet."""
        known_for, until, subject = self._known.get(local.id, (None, 0.0, None))
        if (known_for != states or trio.current_time() >= until) and local.id not in self._asked:
            self._asked.add(local.id)
            self._nursery.start_soon(self._ask, local, states)
        return subject

    def keep_only(self, tasks: Container[str]) -> None:
        self._known = {task: known for task, known in self._known.items() if task in tasks}

    async def _ask(self, local: LocalTask, states: object) -> None:
        places: dict[str, Kind] = {}
        leaders, layer_bytes, until = [], 0, float("inf")
        async with self._limiter:
            began = trio.current_time()
            try:
                for container in local.containers:
                    if not (
                        facts := await self._engine.inspect(spec.container_name(local.id, container.name))
                    ):
                        continue
                    # The engine's pids may not be this process's.
                    pid = facts["State"]["Pid"]
                    pid = pid if pid and facts["Id"] in read_or_empty(f"/proc/{pid}/cgroup") else 0
                    leaders += [pid] if pid else []
                    places |= _places(local, facts)
                    # With containerd's image store, the engine does not say where the layer is.
                    upper = ((facts.get("GraphDriver") or {}).get("Data") or {}).get("UpperDir")
                    if os.access(upper := upper or upper_directory(pid), os.R_OK | os.X_OK):
                        places[upper] = Kind.SCRATCH
                        continue
                    layer_bytes += await self._engine.layer_bytes(facts["Id"])
                    if facts["State"]["Running"]:
                        until = began + max(SIZE_S_MIN, SIZING_PART * (trio.current_time() - began))
            except DockerError:
                await trio.sleep(SIZE_S_MIN)
                earlier = self._known.get(local.id)
                known = states, 0.0, earlier[2] if earlier else Subject({}, is_process=False)
            else:
                known = states, until, Subject(places, leaders, is_process=False, layer_bytes=layer_bytes)
        self._asked.remove(local.id)
        self._known[local.id] = known


def _places(local: LocalTask, facts: dict[str, Any]) -> dict[str, Kind]:
    """Return a container's volumes on this machine, and the directory with its log."""
    pinned, own = written_volumes(local), spec.own_volumes(local)
    # By ``volumesFrom`` it also has those that the task's other containers name.
    binds = [*(facts["HostConfig"].get("Binds") or ())]
    if facts["HostConfig"].get("VolumesFrom"):
        binds += (bind for container in local.containers for bind in spec.binds(local, container))
    named = {bind.partition(":")[0] for bind in binds}
    named |= {mount.get("Source") for mount in facts["HostConfig"].get("Mounts") or ()}
    places = {str(Path(facts["HostnamePath"]).parent): Kind.OVERHEAD} if facts.get("HostnamePath") else {}
    for mount in facts.get("Mounts") or ():
        # Not one with options: it is a mount point, perhaps of a server's.
        is_plain = mount.get("Driver") == "local" and mount.get("RW") and not os.path.ismount(mount["Source"])
        if is_plain and mount.get("Name") in pinned:
            places[mount["Source"]] = Kind.KEPT
        elif is_plain and (mount.get("Name") in own or mount.get("Name") not in named):
            places[mount["Source"]] = Kind.SCRATCH
    return places
