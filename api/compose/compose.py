"""What a ``docker-compose.yml`` describes, as task definitions and services. PURE.

Services that need each other (``depends_on``, ``links``, a volume that they share) become the containers of
one task, for there they are started in order, find each other by their names, and have the same volumes. A
service that is to run more often than those it needs gets a task of its own. What has no counterpart is
named.
"""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from api.compose.compose_container import MEMORY_MIB, container_of
from api.compose.compose_devices import mounted_tmpfs
from api.compose.compose_fields import ignored_in
from api.compose.compose_values import pairs, settings
from api.compose.load.variables import Interpolation
from api.files.shape import (
    Unfit,
    as_map,
    flag,
    integer,
    items,
    join,
    said,
    text,
    texts,
    unknown,
    unsupported,
)
from cluster.records.definitions import EXCLUSIVE, NO, PINNED, YES
from cluster.records.pins import COMPOSE_PROJECT, COMPOSE_VOLUME, REPLACES

_CONDITIONS = {
    "service_started": "START",
    "service_healthy": "HEALTHY",
    "service_completed_successfully": "SUCCESS",
}
_WRITTEN_OUT = "`docker compose config | synod apply -` resolves it"


@dataclass(frozen=True, slots=True)
class Project:
    """Where a file of Docker Compose stands."""

    folder: str
    """Paths in it begin there, and its name is the project's where the file has none."""
    variables: Mapping[str, str] = field(default_factory=dict)
    """Of the environment, which go before those of the file ``.env``."""
    read: Callable[[str], str | None] = lambda _path: None
    """Returns the text of a file; None where there is none."""


@dataclass(slots=True)
class Converted:
    """Parameters of RegisterTaskDefinition and CreateService, and what has no counterpart."""

    definitions: list[dict[str, Any]] = field(default_factory=list)
    services: list[dict[str, Any]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    project: str = ""


def convert(document: Mapping[str, Any], project: Project) -> Converted:
    """Return what a file of Docker Compose describes. Raises ``Unfit``."""
    return _Conversion(document, project).result()


def service_name(project: str, first: str) -> str:
    """Return the ECS service, and family, of the group that begins with the Compose service ``first``."""
    return f"{project}-{first}".replace(".", "-")


class _Conversion:
    def __init__(self, document: Mapping[str, Any], project: Project) -> None:
        self._project = project
        self._made = Converted()
        self._interpolation = interpolation = Interpolation()
        dotenv: dict[str, str] = {}
        data = project.read(posixpath.join(project.folder, ".env")) or ""
        interpolation.read_env_file(data, ".env", project.variables, dotenv)
        self._variables = {**dotenv, **project.variables}
        name = self._project_name(interpolation.fill(document.get("name"), self._variables, "name"))
        self._name = self._made.project = self._variables["COMPOSE_PROJECT_NAME"] = name
        self._document = interpolation.fill(dict(document), self._variables, "")
        for name, value in self._document.items():
            if name == "include" and value:
                raise Unfit(f"include: not supported; {_WRITTEN_OUT}")
            if name == "models" and value:
                self._made.notes.append(unsupported(name))
            elif name not in _TOP and not name.startswith("x-"):
                raise unknown(name, _TOP, "")
        self._volumes = as_map(self._document.get("volumes") or {}, "volumes")
        self._services = self._enabled()

    def _project_name(self, given: Any) -> str:
        given = given or self._variables.get("COMPOSE_PROJECT_NAME")
        name = text(given or posixpath.basename(self._project.folder.rstrip("/")), "name").lower()
        usable = re.sub(r"[^a-z0-9_-]", "", name).lstrip("_-")
        if name and not usable:  # under one default name, such projects would replace each other's services
            raise Unfit(f"name: the project {name[:40]!r} needs a `name:` with letters a to z or digits")
        return usable or "compose"

    def _enabled(self) -> dict[str, dict[str, Any]]:
        """Return the services that `docker compose up` would start."""
        profiles = set(self._variables.get("COMPOSE_PROFILES", "").split(","))
        found = {}
        for name, value in as_map(self._document["services"], "services").items():
            where = join("services", name)
            service = as_map(value, where)
            if not re.fullmatch(r"[A-Za-z0-9._-]{1,200}", name):
                raise Unfit(
                    f"{where}: a service's name may have only letters, digits, dots, hyphens and underscores"
                )
            if service.get("extends"):
                raise Unfit(f"{where}.extends: not supported; {_WRITTEN_OUT}")
            wanted = texts(service.get("profiles") or [], f"{where}.profiles")
            if wanted and not profiles & {*wanted, "*"}:
                self._made.notes.append(f"{where} is skipped: its profiles are not in COMPOSE_PROFILES")
                continue
            found[name] = service
        if not found:
            raise Unfit("services: there is no service to run")
        return found

    def result(self) -> Converted:
        for group in self._groups():
            self._convert_group(group)
        containers = [each for one in self._made.definitions for each in one["containerDefinitions"]]
        silent = [each["name"] for each in containers if each.get("memoryReservation") == MEMORY_MIB]
        if silent:
            self._made.notes.append(f"{MEMORY_MIB} MiB of memory are reserved for {', '.join(silent)}")
        unset = sorted(self._interpolation.unset)
        self._made.notes[:0] = [f"the variable {name} is not set: it is empty" for name in unset]
        return self._made

    # -- what belongs together --------------------------------------------------------

    def _groups(self) -> list[list[str]]:
        """Return the services, those together that need each other and are to run equally often."""
        group_of = {name: [name] for name in self._services}
        for name, other, why in self._ties():
            if group_of[name] is group_of[other]:
                continue
            if self._often(name) != self._often(other):
                self._made.notes.append(
                    f"{why}: {name} and {other} run in separate tasks, because their replica counts differ;"
                    f" {name} neither waits for {other} nor finds it by that name"
                )
                continue
            both = [each for each in self._services if each in group_of[name] or each in group_of[other]]
            group_of.update(dict.fromkeys(both, both))
        return list({group[0]: group for group in group_of.values()}.values())

    def _ties(self) -> Iterator[tuple[str, str, str]]:
        first_with: dict[str, str] = {}
        for name, service in self._services.items():
            where = join("services", name)
            for other in self._conditions(name):
                yield name, other, f"{where}.depends_on"
            for other in self._links(name):
                yield name, other, f"{where}.links"
            place = f"{where}.volumes_from"
            for line in texts(service.get("volumes_from") or [], place):
                yield name, self._other(line.split(":")[0], place), place
            for mount in self._mounts(name):
                if mount.kind == "volume" and mount.source:
                    if mount.source in first_with:
                        yield name, first_with[mount.source], f"{where}.volumes"
                    first_with.setdefault(mount.source, name)

    def _often(self, name: str) -> int | str:
        return "global" if self._is_global(name) else 1 if (n := self._replicas(name)) is None else n

    def _is_global(self, name: str) -> bool:
        return bool(self._deploy(name).get("mode") == "global")

    def _deploy(self, name: str) -> dict[str, Any]:
        return as_map(self._services[name].get("deploy") or {}, f"services.{name}.deploy")

    def _replicas(self, name: str) -> int | None:
        where = f"services.{name}.deploy.replicas"
        given = self._deploy(name).get("replicas", self._services[name].get("scale"))
        return None if given is None else integer(given, where)

    def _conditions(self, name: str) -> dict[str, str]:
        """Return what a service waits for, and until when."""
        where = f"services.{name}.depends_on"
        given = self._services[name].get("depends_on") or {}
        if isinstance(given, list):
            return {self._other(text(each, where), where): "START" for each in given}
        found = {}
        for other, options in as_map(given, where).items():
            said_of = as_map(options or {}, join(where, other))
            if other not in self._services and flag(said_of.get("required", True), where) is False:
                continue
            condition = text(said_of.get("condition") or "service_started", join(where, other))
            if condition not in _CONDITIONS:
                raise Unfit(
                    f"{join(where, other)}.condition: {said(condition)} is not one of"
                    f" {', '.join(_CONDITIONS)}"
                )
            found[self._other(other, where)] = _CONDITIONS[condition]
        return found

    def _links(self, name: str) -> dict[str, str]:
        """Return the services that a service calls by a name, and that name."""
        where = f"services.{name}.links"
        split = [each.partition(":") for each in texts(self._services[name].get("links") or [], where)]
        return {self._other(other, where): alias or other for other, _, alias in split}

    def _other(self, name: str, where: str) -> str:
        if name not in self._services:
            raise Unfit(f"{where}: there is no service {said(name)}")
        return name

    # -- one group --------------------------------------------------------------------

    def _convert_group(self, group: list[str]) -> None:
        awaited = {
            other for name in group for other, how in self._conditions(name).items() if how == "SUCCESS"
        }
        modes = {self._mode(name) for name in group}
        if len(modes) > 1:
            raise Unfit(f"services: {', '.join(group)} run in one task, and need one network_mode")
        mode = modes.pop()
        volumes: dict[str, dict[str, Any]] = {}
        containers = []
        for name in group:
            where = join("services", name)
            environment = self._environment(name)
            container = container_of(name, self._services[name], environment, where, self._made.notes)
            if name in awaited:
                container["essential"] = False
            conditions = {other: how for other, how in self._conditions(name).items() if other in group}
            if conditions:
                container["dependsOn"] = [
                    {"containerName": other, "condition": how} for other, how in conditions.items()
                ]
            links = {other: other for other, how in conditions.items() if how != "SUCCESS"}
            links.update({other: alias for other, alias in self._links(name).items() if other in group})
            if links and mode == "bridge":
                container["links"] = [
                    other if other == alias else f"{other}:{alias}" for other, alias in links.items()
                ]
            self._mount(name, container, volumes)
            self._mount_files(name, container, volumes)
            if sources := self._services[name].get("volumes_from"):
                split = [text(each, where).partition(":") for each in sources]
                container["volumesFrom"] = [
                    {"sourceContainer": other, "readOnly": how == "ro"} for other, _, how in split
                ]
            containers.append(container)
            self._note_rest(name)
        family = service_name(self._name, group[0])
        definition: dict[str, Any] = {"family": family, "containerDefinitions": containers}
        if volumes:
            definition["volumes"] = list(volumes.values())
        if mode != "bridge":
            definition["networkMode"] = mode
        self._made.definitions.append(definition)
        self._made.services.append(self._service(family, group))
        mounts = (mount for each in containers for mount in each.get("mountPoints", ()))
        written = (volumes[mount["sourceVolume"]] for mount in mounts if not mount.get("readOnly"))
        configurations = (volume.get("dockerVolumeConfiguration") for volume in written)
        if any(each and each["labels"][PINNED] != NO for each in configurations):
            self._made.notes += [
                f"services.{name}.deploy.update_config: a task that writes to a volume stops before its"
                " successor starts, despite start-first"
                for name in group
                if self._update_order(name) == "start-first"
            ]

    def _service(self, family: str, group: list[str]) -> dict[str, Any]:
        """Return the service of a group. Compose stops the old container before it starts the new one: two
        cannot have one port, nor should two databases have one folder."""
        service: dict[str, Any] = {"serviceName": family, "taskDefinition": family}
        counts = {count for name in group if (count := self._replicas(name)) is not None}
        count = max(counts, default=1)
        if self._is_global(group[0]):
            service["schedulingStrategy"] = "DAEMON"
        elif counts:
            service["desiredCount"] = count
        orders = {self._update_order(name) for name in group}
        if "start-first" not in orders:
            stays = 100 * (count - 1) // count if count else 0
            service["deploymentConfiguration"] = {"maximumPercent": 100, "minimumHealthyPercent": stays}
        return service

    def _update_order(self, name: str) -> str:
        where = f"services.{name}.deploy.update_config"
        given = as_map(self._deploy(name).get("update_config") or {}, where)
        return text(given.get("order") or "stop-first", f"{where}.order")

    def _mode(self, name: str) -> str:
        given = self._services[name].get("network_mode") or "bridge"
        if given not in ("bridge", "host", "none"):
            raise Unfit(f"services.{name}.network_mode: {said(given)} is not one of bridge, host, none")
        return str(given)

    def _note_rest(self, name: str) -> None:
        """Note what of a service neither its container nor its task has."""
        service, where = self._services[name], f"services.{name}"
        networks = service.get("networks") or []
        if networks not in ([], ["default"], {"default": None}):
            self._made.notes.append(unsupported(f"{where}.networks"))
        if service.get("container_name"):
            self._made.notes.append(f"{where}.container_name is ignored: each task names its containers")
        self._made.notes += ignored_in(service, where)

    def _environment(self, name: str) -> dict[str, str]:
        """Return a service's variables: of its files, and over them its own."""
        service, where = self._services[name], f"services.{name}"
        given = service.get("env_file") or []
        from_files: dict[str, str] = {}
        for each in given if isinstance(given, list) else [given]:
            place = f"{where}.env_file"
            options = each if isinstance(each, dict) else {"path": each}
            path = text(options.get("path"), place)
            data = self._project.read(posixpath.join(self._project.folder, path))
            if data is None and flag(options.get("required", True), place):
                raise Unfit(f"{place}: {said(path)} cannot be read")
            if (form := options.get("format")) not in (None, "raw"):
                raise Unfit(f"{place}: expected the format raw or none, got {said(form)}")
            data = self._interpolation.count(data or "", place)
            self._interpolation.read_env_file(data, path, self._variables, from_files, raw=form == "raw")
        found = {**from_files, **pairs(service.get("environment") or {}, f"{where}.environment")}
        for key, value in found.items():
            if value is None and key in self._variables:
                found[key] = self._interpolation.count(self._variables[key], where)
        return {key: value for key, value in found.items() if value is not None}

    # -- volumes ----------------------------------------------------------------------

    def _mounts(self, name: str) -> list[_Mount]:
        given = items(self._services[name].get("volumes") or [], f"services.{name}.volumes")
        return [_mount(each, where) for where, each in given]

    def _mount(self, name: str, container: dict[str, Any], volumes: dict[str, dict[str, Any]]) -> None:
        """Add a service's mounts to its container, and their volumes to the task's."""
        points = []
        for number, mount in enumerate(self._mounts(name)):
            where = f"services.{name}.volumes[{number}]"
            if mount.kind == "bind":
                if mount.source.startswith("~"):
                    raise Unfit(f"{where}: {said(mount.source)}: write an absolute path in place of ~")
                path = posixpath.normpath(posixpath.join(self._project.folder, mount.source))
                volume: dict[str, Any] = {"name": _volume_name(path), "host": {"sourcePath": path}}
                self._made.notes.append(f"{where}: {path} must exist on each machine that may run it")
            elif mount.kind == "volume" and mount.source:
                volume = self._shared(mount.source, where)
            elif mount.kind == "volume":
                volume = self._anonymous(name, mount.target, where)
            elif mount.kind == "tmpfs":
                folder = mounted_tmpfs(mount.target, mount.tmpfs, where, self._made.notes)
                container.setdefault("linuxParameters", {}).setdefault("tmpfs", []).append(folder)
                continue
            else:
                self._made.notes.append(unsupported(f"{where}: {mount.kind}"))
                continue
            while volumes.get(volume["name"], volume) != volume:
                volume["name"] += "-"  # another path that differs in signs only
            volumes[volume["name"]] = volume
            point = {"sourceVolume": volume["name"], "containerPath": mount.target}
            points.append({**point, "readOnly": True} if mount.read_only else point)
        if points:
            container["mountPoints"] = points

    def _mount_files(self, name: str, container: dict[str, Any], volumes: dict[str, dict[str, Any]]) -> None:
        """Add the files that a service is given as secrets and configs; as Compose does it, by a mount."""
        for kind, folder in _FILES.items():
            for where, each in items(self._services[name].get(kind) or [], f"services.{name}.{kind}"):
                options = each if isinstance(each, dict) else {"source": each}
                source = text(options.get("source"), where)
                known = as_map(self._document.get(kind) or {}, kind)
                if source not in known:
                    raise Unfit(f"{where}: {said(source)} is not defined in the top-level {kind}")
                file = as_map(known[source] or {}, join(kind, source)).get("file")
                if not file:
                    self._made.notes.append(f"{where}: {source} is not a file, and is ignored")
                    continue
                path = posixpath.normpath(posixpath.join(self._project.folder, text(file, where)))
                target = posixpath.join(folder, text(options.get("target") or source, where))
                volume = _volume_name(path)
                volumes[volume] = {"name": volume, "host": {"sourcePath": path}}
                self._made.notes.append(f"{where}: {path} must exist on each machine that may run it")
                point = {"sourceVolume": volume, "containerPath": target, "readOnly": True}
                container.setdefault("mountPoints", []).append(point)

    def _shared(self, name: str, where: str) -> dict[str, Any]:
        """Return a volume that outlives its tasks, under the name that Compose gives it."""
        if name not in self._volumes:
            raise Unfit(
                f"{where}: {said(name)} is not defined in the top-level volumes; a path begins with ./ or /"
            )
        given = as_map(self._volumes[name] or {}, join("volumes", name))
        external = flag(given.get("external") or False, f"volumes.{name}.external")
        configuration: dict[str, Any] = {"scope": "shared", "autoprovision": not external}
        if given.get("driver"):
            configuration["driver"] = text(given["driver"], f"volumes.{name}.driver")
        for key, member in (("driver_opts", "driverOpts"), ("labels", "labels")):
            if given.get(key):
                configuration[member] = settings(given[key], f"volumes.{name}.{key}")
        labels = configuration.setdefault("labels", {})
        if PINNED not in labels:
            labels[PINNED] = YES if self._is_pinned(name, configuration, where) else NO
        labels.update({COMPOSE_PROJECT: self._name, COMPOSE_VOLUME: name})
        full = given.get("name") or (name if external else f"{self._name}_{name}")
        return {"name": text(full, f"volumes.{name}.name"), "dockerVolumeConfiguration": configuration}

    def _is_pinned(self, name: str, configuration: Mapping[str, Any], where: str) -> bool:
        """Say whether a named volume's data is on one machine: not a driver's, nor one on every machine."""
        if configuration.get("driver", "local") != "local" or configuration.get("driverOpts"):
            why = "it has a driver or options, so its data is assumed to be reachable from every machine"
        elif any(
            self._is_global(service)
            and any(m.kind == "volume" and m.source == name for m in self._mounts(service))
            for service in self._services
        ):
            why = "a global service mounts it, so each machine has its own"
        else:
            return True
        self._made.notes.append(f"{where}: volume {name} is not pinned to one machine: {why}")
        return False

    def _anonymous(self, service: str, target: str, where: str) -> dict[str, Any]:
        """Return a volume without a name. As in Compose, a service's next container gets its data."""
        own = _volume_name(f"{service}-{target}")
        often = self._often(service)
        if often == "global" or int(often) > 1:
            self._made.notes.append(
                f"{where}: each replica has its own {target}, and loses it when it is replaced"
            )
            return {"name": own, "host": {}}
        # By project, service and path alone, so that it does not depend on which services share a task.
        digest = hashlib.sha256(
            f"{service}:{posixpath.normpath(target)}".encode(errors="replace")
        ).hexdigest()
        labels = {PINNED: EXCLUSIVE, COMPOSE_PROJECT: self._name, REPLACES: own}
        configuration = {"scope": "shared", "autoprovision": True, "labels": labels}
        return {
            "name": f"{self._name[:100]}_{own[:100]}-{digest[:8]}",
            "dockerVolumeConfiguration": configuration,
        }


_FILES = {"secrets": "/run/secrets", "configs": "/"}
"""What a service is given as files, and where they are in its container."""
_TOP = ("name", "version", "services", "volumes", "networks", "secrets", "configs", "models", "include")


@dataclass(frozen=True, slots=True)
class _Mount:
    kind: str
    source: str
    target: str
    read_only: bool
    tmpfs: Any = None
    """Of a folder in memory its size and mode."""


def _mount(given: Any, where: str) -> _Mount:
    """Return a mount, written as ``SOURCE:TARGET:ro`` or in its long form."""
    if isinstance(given, dict):
        source = given.get("source") or ""
        return _Mount(
            text(given.get("type") or "volume", join(where, "type")),
            text(source, join(where, "source")),
            text(given.get("target"), join(where, "target")),
            flag(given.get("read_only") or False, join(where, "read_only")),
            given.get("tmpfs"),
        )
    parts = text(given, where).split(":")
    if len(parts) > 3 or not all(parts) or (len(parts) == 3 and parts[1][0] != "/"):
        raise Unfit(
            f"{where}: expected a volume such as data:/var/data or ./conf:/etc/conf:ro, got {said(given)}"
        )
    source, target = ("", parts[0]) if len(parts) == 1 else (parts[0], parts[1])
    options = parts[2].split(",") if len(parts) == 3 else []
    return _Mount("bind" if source[:1] in (".", "/", "~") else "volume", source, target, "ro" in options)


def _volume_name(path: str) -> str:
    return re.sub(r"[^A-Za-z0-9_-]+", "-", path).strip("-")[-200:] or "root"
