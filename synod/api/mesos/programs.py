"""Translates a ``TaskInfo`` or an ``ExecutorInfo`` to a task definition and overrides. PURE.

The command, the environment and the size are overrides, so tasks that differ only in those share a
definition. Everything here raises ``Invalid``.
"""

import math
import re
from dataclasses import replace

from cluster.batch.submission import MAIN
from cluster.offers.by_content import digested
from cluster.records import (
    Claim,
    ContainerOverride,
    DefinitionStatus,
    HealthCheck,
    KeyValue,
    NetworkMode,
    PortMapping,
    Protocol,
    ResourceRequirement,
    TaskDefinition,
    TaskOverride,
)
from cluster.records.definitions import Download, MesosSandbox
from cluster.records.health_checks import HTTP, HTTPS, RANGES, TCP
from cluster.state import ClusterState
from journal.util.lazy import dataclass
from synod.api.mesos.containers import Container, container_of
from synod.api.mesos.resources import claim_of, disk_mib
from synod.api.mesos.wire import Invalid, Message

PROGRAM_BYTES_MAX = 128 * 1024
"""Of a definition with its overrides."""
KILL_GRACE_S, EXECUTOR_GRACE_S, GRACE_S_MAX = 3, 5, 86_400
SHELL = ("/bin/sh", "-c")

_DEFINITION = re.compile(r"[A-Za-z0-9_-]+:[0-9]+")


@dataclass(frozen=True, slots=True)
class Program:
    definition: TaskDefinition
    """Of revision 0, unless the framework named one that exists."""
    overrides: TaskOverride | None
    claim: Claim


@dataclass(frozen=True, slots=True, kw_only=True)
class Defaults:
    """What all programs of a framework share."""

    family: str
    user: str = ""
    confined: bool = False


def program_of(
    state: ClusterState, info: Message, defaults: Defaults, *, is_executor: bool = False
) -> Program:
    command, claim = info.part("command"), claim_of(info)
    info.refuse("check", "max_completion_time", "limits")
    named = command.text("value")
    if not is_executor and _DEFINITION.fullmatch(named) and (at := state.definition(named)):
        program = _existing(info, at.record, claim)
    else:
        program = _new(info, defaults, claim, is_executor)
    definition, overrides = program.definition, program.overrides
    assert overrides is not None
    if len(definition.pack()) + len(overrides.pack()) > PROGRAM_BYTES_MAX:
        raise info.invalid("command", f"with the container, it has more than {PROGRAM_BYTES_MAX >> 10} KiB")
    for container in definition.containers(overrides):
        if problem := container.problem():
            raise info.invalid("command", problem)
    return program


def _existing(info: Message, definition: TaskDefinition, asked: Claim) -> Program:
    """The task claims the larger of its resources and what the definition needs."""
    command, why = info.part("command"), f"has no effect on task definition {definition.name}"
    if definition.status is not DefinitionStatus.ACTIVE:
        raise command.invalid("value", f"task definition {definition.name} is {definition.status}")
    info.refuse("container", "health_check", "kill_policy", why=why)
    command.refuse("uris", "arguments", "user", why=why)
    main = next(each.name for each in definition.container_definitions if each.essential)
    override = ContainerOverride(name=main, environment=_environment(command))
    own = definition.claim()
    names = sorted({*own.resources, *asked.resources})
    claim = Claim(
        cpu=max(own.cpu, asked.cpu),
        memory=max(own.memory, asked.memory),
        ports=tuple(sorted({*own.ports, *asked.ports})),
        ports_udp=own.ports_udp,
        resources={name: max(own.resources.get(name, 0), asked.resources.get(name, 0)) for name in names},
    )
    disk = max(disk_mib(info) or 0, definition.disk_mib()) or None
    return Program(definition, TaskOverride(container_overrides=(override,), disk=disk), claim)


def _new(info: Message, defaults: Defaults, claim: Claim, is_executor: bool) -> Program:
    command, container = info.part("command"), container_of(info.part("container"), claim)
    entry_point, arguments = _argv(command, container)
    if defaults.confined and not is_executor and not claim.memory:
        raise info.invalid("resources", "in a shared cluster, a team's task needs mem")
    grace = (
        info.part("shutdown_grace_period") if is_executor else info.part("kill_policy").part("grace_period")
    )
    grace_s = grace.number("nanoseconds", 1e9 * (EXECUTOR_GRACE_S if is_executor else KILL_GRACE_S)) / 1e9
    main = replace(
        container.main,
        entry_point=entry_point,
        user=container.main.user or _user(command, container, defaults),
        stop_timeout=max(1, min(math.ceil(grace_s), GRACE_S_MAX)),
        health_check=_health_check(info.part("health_check")),
    )
    probe = main.health_check.probe if main.health_check else None
    if probe and probe.port not in (
        str(it.container_port) for it in main.port_mappings if it.protocol is Protocol.TCP
    ):
        main = replace(main, port_mappings=(*main.port_mappings, PortMapping(container_port=int(probe.port))))
    definition = TaskDefinition(
        family=defaults.family,
        revision=1,
        container_definitions=(main,),
        volumes=container.volumes,
        network_mode=container.network,
        mesos_sandbox=MesosSandbox(downloads=tuple(map(_download, command.parts("uris")))),
    )
    try:
        TaskDefinition.from_map(definition.to_map())
    except ValueError as error:
        raise Invalid(f"{info.path}: {error}") from None
    override = ContainerOverride(
        name=MAIN,
        command=arguments,
        environment=_environment(command),
        cpu=claim.cpu,
        # An executor's tasks run inside it, so its own memory is no limit.
        memory=None if is_executor else claim.memory or None,
        memory_reservation=claim.memory or None if is_executor else None,
        resource_requirements=tuple(
            ResourceRequirement(type=name, value=str(number)) for name, number in claim.resources.items()
        ),
    )
    udp = (each for each in main.port_mappings if each.protocol is Protocol.UDP)
    ports_udp = tuple(sorted(port for each in udp for port in each.claimed(NetworkMode.BRIDGE)))
    overrides = TaskOverride(container_overrides=(override,), disk=disk_mib(info))
    return Program(digested(definition), overrides, replace(claim, ports_udp=ports_udp))


def _argv(command: Message, container: Container) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the entry point and the command."""
    value, arguments, has_image = (
        command.text("value"),
        command.texts("arguments"),
        bool(container.main.image),
    )
    if not value and not has_image:
        raise command.invalid("value", "is required")
    if not value:
        return (), tuple(arguments)
    if command.flag("shell", True):
        return SHELL, (value,)
    if container.is_docker:  # that containerizer keeps the image's entry point, and passes all to it
        return (), (value, *arguments)
    arguments = arguments[1:]  # the first is the program's name
    return ((value,), tuple(arguments)) if has_image else ((), (value, *arguments))


def _user(command: Message, container: Container, defaults: Defaults) -> str:
    """Clients send root when nobody has chosen, so for a process that is the agent's own user."""
    if container.main.image or defaults.confined:
        return command.text("user")
    user = command.text("user") or defaults.user
    return "" if user == "root" else user


def _environment(command: Message) -> tuple[KeyValue, ...]:
    variables = {}
    for variable in command.part("environment").parts("variables"):
        variable.refuse("secret", why="is not supported: run a task definition that has secrets")
        variables[variable.text("name")] = variable.text("value")
    return tuple(KeyValue(name=name, value=value) for name, value in variables.items())


def _download(uri: Message) -> Download:
    if not uri.text("value"):
        raise uri.invalid("value", "is required")
    return Download(
        uri=uri.text("value"),
        extract=uri.flag("extract", True),
        executable=uri.flag("executable"),
        output_file=uri.text("output_file"),
    )


def _health_check(check: Message) -> HealthCheck | None:
    if not check:
        return None
    command, http = check.part("command"), check.part("http")
    command.refuse("environment", "uris", "user")
    if command and command.flag("shell", True):
        words = ["CMD-SHELL", command.text("value")]
    elif command:
        words = ["CMD", command.text("value"), *command.texts("arguments")[1:]]
    elif http:
        scheme = http.choice("scheme", {0: HTTP, 1: HTTPS}, HTTP)
        words = [scheme, str(http.port("port")), http.text("path") or "/"]
    elif check.has("tcp"):
        words = [TCP, str(check.part("tcp").port("port"))]
    else:
        raise Invalid(f"{check.path}: expected command, http or tcp")

    def within(name: str, value: float) -> int:
        return max(RANGES[name][0], min(math.ceil(value), RANGES[name][1]))

    start_s = max(check.number("delay_seconds", 15), check.number("grace_period_seconds", 10))
    return HealthCheck(
        command=tuple(words),
        interval=within("interval", check.number("interval_seconds", 10)),
        timeout=within("timeout", check.number("timeout_seconds", 20) or RANGES["timeout"][1]),
        retries=within("retries", check.number("consecutive_failures", 3) or RANGES["retries"][1]),
        start_period=within("startPeriod", start_s),
    )
