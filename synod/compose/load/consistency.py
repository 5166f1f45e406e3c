"""Consistency checks across a project's keys, after its files are merged. PURE."""

import difflib
import graphlib
import itertools
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from synod.files.shape import Unfit, join, said

_SAME = {
    "scale": "deploy.replicas",
    "cpus": "deploy.resources.limits.cpus",
    "mem_limit": "deploy.resources.limits.memory",
    "mem_reservation": "deploy.resources.reservations.memory",
    "pids_limit": "deploy.resources.limits.pids",
}
_SOURCES = {"secrets": ("file", "environment"), "configs": ("file", "environment", "content")}


def references(service: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the kind and the name of each network, volume, secret, config and model that a service uses."""
    for kind in ("networks", "models"):
        yield from ((kind, name) for name in service.get(kind, ()))
    for mount in service.get("volumes", ()):
        if mount["type"] == "volume" and "source" in mount:
            yield "volumes", mount["source"]
    for kind in ("secrets", "configs"):
        for grant in (*service.get(kind, ()), *service.get("build", {}).get(kind, ())):
            yield kind, grant["source"]


def check_resource(kind: str, resource: Mapping[str, Any], where: str) -> None:
    if resource.get("external"):
        if kind == "volumes" and (others := sorted(resource.keys() - {"name", "external"})):
            raise Unfit(f"{where}: an external volume cannot have {others[0]}")
    elif (
        kind in _SOURCES and "driver" not in resource and sum(key in resource for key in _SOURCES[kind]) != 1
    ):
        raise Unfit(f"{where}: expected exactly one of {', '.join(_SOURCES[kind])} and external")


def check(model: Mapping[str, Any], inactive: Collection[str]) -> None:
    """Raise ``Unfit`` for the first thing in the active services that Compose would refuse."""
    services = model["services"]
    containers: dict[str, str] = {}
    for name, service in services.items():
        where = join("services", name)
        _check_service(service, where)
        for kind, used in references(service):
            if used not in model.get(kind, ()):
                hint = _meant(used, model.get(kind, ())) or f"; declare it under the top-level {kind}"
                raise Unfit(f"{where}.{kind}: there is no {kind[:-1]} {said(used)}{hint}")
        for other, dependency in service.get("depends_on", {}).items():
            if other in inactive and dependency["required"]:
                raise Unfit(f"{where}: it depends on {other}, whose profiles are not active")
            if other not in services and other not in inactive:
                raise Unfit(f"{where}.depends_on: there is no service {said(other)}{_meant(other, services)}")
        if (container := service.get("container_name")) and containers.setdefault(container, name) != name:
            raise Unfit(f"{where}.container_name: {containers[container]} has the name {said(container)} too")
    try:
        graphlib.TopologicalSorter(
            {name: it.get("depends_on", ()) for name, it in services.items()}
        ).prepare()
    except graphlib.CycleError as error:
        cycle = " -> ".join(itertools.islice(reversed(error.args[1]), 20))
        raise Unfit(f"services: they depend on each other in a cycle: {cycle}") from None


def _meant(name: str, known: Collection[str]) -> str:
    close = difflib.get_close_matches(name[:200], known, n=1, cutoff=0.7)
    return f"; did you mean {close[0]}?" if close else ""


def _at(value: Any, path: str) -> Any:
    for key in path.split("."):
        value = (value or {}).get(key)
    return value


def _check_service(service: Mapping[str, Any], where: str) -> None:
    if not service.keys() & {"image", "build", "provider"}:
        raise Unfit(f"{where}: image or build is required")
    build = service.get("build", {})
    if "dockerfile" in build and "dockerfile_inline" in build:
        raise Unfit(f"{where}.build: dockerfile and dockerfile_inline exclude each other")
    if "platform" in service and service["platform"] not in build.get("platforms", [service["platform"]]):
        raise Unfit(f"{where}.build.platforms: it lacks the service's platform, {said(service['platform'])}")
    if "network_mode" in service and "networks" in service:
        raise Unfit(f"{where}: network_mode and networks exclude each other")
    targets = {mount["target"] for mount in service.get("volumes", ())}
    for line in service.get("tmpfs", ()):
        if (target := line.partition(":")[0]) in targets:
            raise Unfit(f"{where}.tmpfs: {said(target)} is mounted twice")
        targets.add(target)
    for key, path in _SAME.items():
        other = _at(service, path)
        if key in service and other is not None and other != service[key]:
            raise Unfit(f"{where}: {key} and {path} differ; keep one")
    if "container_name" in service and (service.get("scale") or _at(service, "deploy.replicas") or 1) > 1:
        raise Unfit(f"{where}.container_name: a service with several replicas cannot have one")
