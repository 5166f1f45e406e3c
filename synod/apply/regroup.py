"""Refuses edits of a Compose file that would run one container twice on the same data.

A Compose service becomes a container in the task of its group, and the group's first member names the ECS
service. So joining, parting, reordering or renaming can move a container to another ECS service, and
nothing makes that one wait for the old one.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from api.apply.steps import Service
from api.compose.compose import service_name
from cluster.keys import DEFAULT_CLUSTER
from synod.apply.files import Described

Json = Mapping[str, Any]


def writers(described: Described) -> Iterator[tuple[Service, Json]]:
    """Yield the services of Compose files that write to data which outlives a task, and their definitions."""
    definitions = {one.family: one.params for one in described.definitions}
    for service in described.services:
        if service.project and any(data for _, data in _containers(definitions[service.name])):
            yield service, definitions[service.name]


def conflict(described: Described, service: Service, wanted: Json, old: Json, runs: Sequence[Json]) -> str:
    """Return why ``service`` must not run the definition ``wanted`` yet, and what to do; "" if it may.

    ``old``: a service of its cluster, as the API describes it. ``runs``: the definitions of its deployments.
    """
    name = old["serviceName"]
    if name == service.name or old["status"] == "INACTIVE":
        return ""
    definitions = {one.family: one.params for one in described.definitions}
    stays = any((one.cluster, one.name) == (service.cluster, name) for one in described.services)
    if stays and name not in definitions:
        return ""
    kept = {each["name"] for each in definitions[name]["containerDefinitions"]} if stays else set()
    moved = (
        (before["name"], min(data & written))
        for definition in runs
        if name == service_name(service.project, definition["containerDefinitions"][0]["name"])
        for before, written in _containers(definition)
        if before["name"] not in kept
        for after, data in _containers(wanted)
        if data & written and (before["name"] == after["name"] or _repository(before) == _repository(after))
    )
    found = next(moved, None)
    advice = _advice(old, service.cluster, stays) if found else ""
    if found is None or not advice:
        return ""
    return f"takes over container {found[0]} from {name}, and both would write to {found[1]}: {advice}"


def _repository(container: Json) -> str:
    """Return its image without tag and digest."""
    return re.sub(r"(:[^/:@]*)?(@.*)?$", "", container.get("image", ""))


def _advice(old: Json, cluster: str, stays: bool) -> str:
    """Return how to end the old service's tasks; "" if it has none and will start none.

    One that ``stays`` in the file is removed even if it is scaled to 0: it would keep its old deployment to
    fall back on, and start the container again if the new tasks failed.
    """
    name = old["serviceName"]
    options = "--wait" if cluster == DEFAULT_CLUSTER else f"--wait --cluster-name {cluster}"
    if old["status"] == "DRAINING":
        return f"{name} is being deleted; apply again when it is gone"
    if stays or old.get("schedulingStrategy") == "DAEMON":
        again = f", which creates {name} again" if stays else ""
        return f"run `synod service rm {name} --force {options}` (the data stays), then apply again{again}"
    if any(old.get(count) for count in ("desiredCount", "runningCount", "pendingCount")):
        return f"run `synod service scale {name} 0 {options}`, then apply again"
    return ""


def _containers(definition: Json) -> Iterator[tuple[Json, set[str]]]:
    """Yield each container with the shared volumes and the host paths that it may write to."""
    lasting = {}
    for volume in definition.get("volumes") or ():
        if (volume.get("dockerVolumeConfiguration") or {}).get("scope") == "shared":
            lasting[volume["name"]] = f"volume {volume['name']}"
        elif path := (volume.get("host") or {}).get("sourcePath"):
            lasting[volume["name"]] = path
    for container in definition["containerDefinitions"]:
        written = (
            each["sourceVolume"] for each in container.get("mountPoints") or () if not each.get("readOnly")
        )
        yield container, {lasting[name] for name in written if name in lasting}
