"""The options of ``synod service create`` and ``update``, as changes of a task definition.

Both work on RegisterTaskDefinition's parameters: ``create`` changes an empty definition.
"""

import copy
import re
from collections.abc import Iterable, Mapping
from dataclasses import replace

from cluster.codec import Record, RecordInvalid, empty_map
from cluster.containers.runtimes import CONTAINER, MEMORY_MIB, RUNTIME_LABEL
from cluster.keys import uuid_of
from cluster.ops import near
from cluster.records import container_hooks as hooks
from cluster.records.container_options import OPTIONS_LABEL, options_in
from cluster.records.definitions import PINNED, VOLUME_NAME, YES
from cluster.syntax.networks import NETWORK_MODES, NETWORKS_LABEL, is_network, names_in, networks_label
from journal.util.lazy import dataclass
from synod.commands.session import Json, Misused, validating

IMAGE_CHARACTERS_MAX = 512
HEALTH_INTERVAL_S = 5
"""ECS's shortest: a deployment waits for the first check."""

_REGISTRY = r"(?:[A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+\])(?::\d+)?/"
_NAME = r"[a-z0-9]++(?:(?:[._]|__|-++)[a-z0-9]++)*+"
_IMAGE = re.compile(
    rf"(?:{_REGISTRY})?{_NAME}(?:/{_NAME})*+(?::\w[\w.-]{{0,127}})?(?:@[a-z0-9]+:[0-9a-f]{{32,}})?", re.ASCII
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Edits(Record):
    """What to change of one container. None or empty: it stays as it is."""

    image: str | None = None
    command: tuple[str, ...] | None = None
    entry_point: tuple[str, ...] | None = None
    working_directory: str | None = None
    user: str | None = None
    stop_timeout: int | None = None
    cpu: int | None = None
    memory: int | None = None
    ports: tuple[int, ...] = ()
    """In place of its TCP ports."""
    environment: Mapping[str, str] = empty_map()
    secrets: Mapping[str, str] = empty_map()
    """The ``valueFrom`` of each variable."""
    volumes: tuple[str, ...] = ()
    """``SOURCE:TARGET[:ro]``."""
    networks: tuple[str, ...] = ()
    """To join, under the container's name."""
    health_command: str | None = None
    """For a shell. Empty: no health check, not even the image's."""
    health: Mapping[str, int] = empty_map()
    """Numbers of ``healthCheck``, by ECS's names."""
    drain_command: str | None = None
    drain_timeout: int | None = None
    idle_command: str | None = None
    idle_interval: int | None = None
    """An empty command removes the drain step, or the idle probe."""
    without_environment: tuple[str, ...] = ()
    without_secrets: tuple[str, ...] = ()
    without_volumes: tuple[str, ...] = ()
    """By their paths in the container."""

    def problem(self) -> str | None:
        return f"this API does not know the option {min(self.extra)[:60]}" if self.extra else None


def check_image(image: str) -> str:
    if len(image) > IMAGE_CHARACTERS_MAX or not _IMAGE.fullmatch(image):
        form = "[REGISTRY/]NAME[:TAG], with the name in lower case"
        raise Misused(f"--image: expected {form}, got {image[:100]!r}")
    return image


def check_networks(networks: tuple[str, ...]) -> tuple[str, ...]:
    for network in networks:
        if network in NETWORK_MODES:
            raise Misused(f"--network: {network} is a network mode, which only a task definition can set")
        if not is_network(network):
            raise Misused(f"--network: expected letters, digits, '_', '.' and '-', got {network[:100]!r}")
    return networks


def empty_definition(name: str) -> Json:
    return {"family": name, "containerDefinitions": [{"name": name, "memoryReservation": MEMORY_MIB}]}


def edited(definition: Json, edits: Edits, container_name: str | None = None) -> Json:
    """Return a changed copy of a definition. Raises ``Misused``."""
    definition = copy.deepcopy(definition)
    container = _container(definition, container_name)
    if edits.image is not None:
        container["image"] = check_image(edits.image)
        container.setdefault("dockerLabels", {})[RUNTIME_LABEL] = CONTAINER
    plain = edits.to_map()
    for name in ("workingDirectory", "user", "stopTimeout"):
        if name in plain:
            container[name] = plain[name]
    for name, words in (("command", edits.command), ("entryPoint", edits.entry_point)):
        if words is not None:
            container[name] = list(words)
    if not container.get("image"):
        _check_process(edits)
    elif edits.entry_point is not None:
        _set_no_entrypoint(container, not edits.entry_point)
    if edits.ports:
        _set_ports(container, edits.ports)
    if edits.networks:
        labels = container.setdefault("dockerLabels", {})
        joined = dict.fromkeys(check_networks(edits.networks), (container["name"],))
        labels[NETWORKS_LABEL] = networks_label({**joined, **names_in(labels)})
    _resize(definition, container, edits)
    _set_variables(container, edits)
    _set_health(container, edits)
    _set_hooks(container, edits)
    _set_volumes(definition, container, edits)
    return definition


def _container(definition: Json, name: str | None) -> Json:
    containers: dict[str, Json] = {each["name"]: each for each in definition["containerDefinitions"]}
    if name is None and len(containers) == 1:
        return next(iter(containers.values()))
    if name not in containers:
        raise Misused(f"choose a container with --container: {', '.join(containers)}")
    return containers[name]


def _check_process(edits: Edits) -> None:
    if edits.networks:
        raise Misused("--network needs --image")
    if edits.volumes:
        raise Misused("--volume needs --image: nothing can be mounted for a plain process")
    if edits.working_directory and not edits.working_directory.startswith("/"):
        raise Misused(f"--workdir: expected an absolute path, got {edits.working_directory[:100]!r}")


def _set_ports(container: Json, ports: Iterable[int]) -> None:
    """A port that the container had keeps its settings."""
    mappings = container.get("portMappings", ())
    kept = [it for it in mappings if it.get("protocol", "tcp") != "tcp" or it.get("containerPort") in ports]
    had = {it["containerPort"] for it in kept if it.get("protocol", "tcp") == "tcp"}
    container["portMappings"] = kept + [{"containerPort": it} for it in dict.fromkeys(ports) if it not in had]


def _set_no_entrypoint(container: Json, is_cleared: bool) -> None:
    """To ECS, an empty ``entryPoint`` means the image's."""
    labels = container.get("dockerLabels", {})
    with validating(only=RecordInvalid):
        options = options_in(labels.pop(OPTIONS_LABEL, None) or "{}")
    if label := replace(options, no_entrypoint=is_cleared).label():
        container["dockerLabels"] = labels | {OPTIONS_LABEL: label}


def _resize(definition: Json, container: Json, edits: Edits) -> None:
    """The size of a task with one container is that container's, wherever the definition states it."""
    for name, amount in (("cpu", edits.cpu), ("memory", edits.memory)):
        if amount is not None:
            container[name] = amount
            if definition.get(name) and len(definition["containerDefinitions"]) == 1:
                definition[name] = str(amount)
    if edits.memory is not None:
        container.pop("memoryReservation", None)


def _set_variables(container: Json, edits: Edits) -> None:
    """A variable is plain or secret: setting it as one removes it as the other."""
    if both := edits.environment.keys() & edits.secrets.keys():
        raise Misused(f"the variable {min(both)} is given by both --env and --secret")
    for field, key, given, others, removed, option in (
        ("environment", "value", edits.environment, edits.secrets, edits.without_environment, "--env-rm"),
        ("secrets", "valueFrom", edits.secrets, edits.environment, edits.without_secrets, "--secret-rm"),
    ):
        present = {each["name"]: each for each in container.get(field, ())}
        _require_present(removed, present, option, "variable")
        kept = {name: each for name, each in present.items() if name not in removed and name not in others}
        if given or kept != present:
            new = {name: {"name": name, key: value} for name, value in given.items()}
            container[field] = list((kept | new).values())


def _require_present(names: Iterable[str], present: Mapping[str, Json], option: str, kind: str) -> None:
    for name in names:
        if name not in present:
            raise Misused(f"{option}: the container has no such {kind} {name[:100]}{near(name, present)}")


def _set_health(container: Json, edits: Edits) -> None:
    if edits.health_command == "":
        container["healthCheck"] = {"command": ["NONE"]}
    elif edits.health_command is not None:
        before = container.get("healthCheck") or {}
        numbers = before if before.get("command", ["NONE"]) != ["NONE"] else {"interval": HEALTH_INTERVAL_S}
        container["healthCheck"] = {**numbers, "command": ["CMD-SHELL", edits.health_command]}
    if edits.health:
        if container.get("healthCheck", {}).get("command", ["NONE"]) == ["NONE"]:
            raise Misused("the container has no health check to adjust: add --health-cmd")
        container["healthCheck"].update(edits.health)


def _set_hooks(container: Json, edits: Edits) -> None:
    labels = dict(container.get("dockerLabels", {}))
    for option, label, command, time_label, seconds in (
        ("--drain", hooks.DRAIN_LABEL, edits.drain_command, hooks.DRAIN_TIMEOUT_LABEL, edits.drain_timeout),
        ("--idle", hooks.IDLE_LABEL, edits.idle_command, hooks.IDLE_INTERVAL_LABEL, edits.idle_interval),
    ):
        if command == "":
            labels = {name: it for name, it in labels.items() if name not in (label, time_label)}
        elif command is not None:
            labels[label] = command
        if seconds is not None:
            if label not in labels:
                raise Misused(f"the container has no {option}-cmd whose time could be set")
            labels[time_label] = str(seconds)
    if labels or "dockerLabels" in container:
        container["dockerLabels"] = labels


def _set_volumes(definition: Json, container: Json, edits: Edits) -> None:
    if not edits.volumes and not edits.without_volumes:
        return
    mounts = {each["containerPath"]: each for each in container.get("mountPoints", ())}
    volumes = {each["name"]: each for each in definition.get("volumes", ())}
    were_mounted = _mounted(definition)
    _require_present(edits.without_volumes, mounts, "--volume-rm", "mount")
    mounts = {path: each for path, each in mounts.items() if path not in edits.without_volumes}
    for text in edits.volumes:
        volume, mount = _volume_of(text)
        volumes.setdefault(volume["name"], volume)
        mounts[mount["containerPath"]] = mount
    container["mountPoints"] = list(mounts.values())
    unused = were_mounted - _mounted(definition)
    definition["volumes"] = [each for name, each in volumes.items() if name not in unused]


def _mounted(definition: Json) -> set[str]:
    containers = definition["containerDefinitions"]
    return {mount["sourceVolume"] for each in containers for mount in each.get("mountPoints", ())}


def _volume_of(text: str) -> tuple[Json, Json]:
    """Return the volume and the mount point of ``SOURCE:TARGET[:ro]``. A named volume is pinned."""
    found = re.fullmatch(r"([^:]+):(/[^:]*)(?::(ro|rw))?", text)
    if not found or not (found[1].startswith("/") or VOLUME_NAME.fullmatch(found[1])):
        forms = "NAME:/PATH or /HOST/PATH:/PATH, with :ro for read-only"
        raise Misused(f"--volume: expected {forms}, got {text[:100]!r}")
    source, target, mode = found.groups()
    volume: Json
    if source.startswith("/"):
        volume = {"name": f"host-{uuid_of(source)[:8]}", "host": {"sourcePath": source}}
    else:
        pinned = {"scope": "shared", "autoprovision": True, "labels": {PINNED: YES}}
        volume = {"name": source, "dockerVolumeConfiguration": pinned}
    return volume, {"sourceVolume": volume["name"], "containerPath": target, "readOnly": mode == "ro"}
