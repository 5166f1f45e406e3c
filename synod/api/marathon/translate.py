"""From an app's spec to a task definition and the settings of a service, and back. PURE."""

import hashlib
import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import query
from cluster.codec import RecordInvalid
from cluster.containers.docker_options import with_option
from cluster.query.show import quoted as literal
from cluster.records import (
    ConstraintType,
    NetworkMode,
    PlacementConstraint,
    PlacementStrategy,
    StrategyType,
    TaskDefinition,
)
from cluster.records.health_checks import RANGES
from cluster.records.instances import ADDRESS_ATTRIBUTE, HOST_ATTRIBUTE
from schedulers.service.bounds import maximum_live, minimum_healthy
from synod.api.ecs.present import ZONE
from synod.api.marathon import ids
from synod.api.marathon.containers import BRIDGE, CONTAINER, HOST, ports_of
from synod.api.marathon.errors import unprocessable
from synod.api.marathon.fields import Json, quoted

CONTAINER_NAME = "main"
DRAIN_S = 5
"""From TASK_KILLING to the signal, for an app with ports. Traefik reloads at most every 2 s."""
KILL_GRACE_S = 3
"""Mesos's default."""
CPU_UNITS = 1024
SHELL = ["/bin/sh", "-c"]
OWN_VARIABLES = "MARATHON_APP_"

_MODES = {HOST: NetworkMode.HOST, BRIDGE: NetworkMode.BRIDGE, CONTAINER: NetworkMode.AWSVPC}
_PATHS = {"healthCheck": "healthChecks(0)", "mesosSandbox": "fetch", "hostPort": "container/portMappings"}


def definition_of(spec: Json, revision: int, version: int, path: str = "") -> TaskDefinition:
    """Return the task definition of a spec whose service ports are assigned. Raises ``ApiError``."""
    docker = spec.get("container", {}).get("docker", {})
    volumes = list(enumerate(spec.get("container", {}).get("volumes", [])))
    variables = _variables(spec, version) | spec["env"]
    container = {
        "name": CONTAINER_NAME,
        "image": docker.get("image", ""),
        "cpu": math.ceil(spec["cpus"] * CPU_UNITS - 0.5),
        "memory": math.ceil(spec["mem"]) or None,
        "entryPoint": SHELL if "cmd" in spec else [],
        "command": [spec["cmd"]] if "cmd" in spec else spec.get("args", []),
        "environment": [{"name": name, "value": value} for name, value in variables.items()],
        "user": spec.get("user"),
        "privileged": docker.get("privileged") or None,
        "stopTimeout": max(1, spec.get("taskKillGracePeriodSeconds", KILL_GRACE_S)),
        "resourceRequirements": [{"type": "GPU", "value": str(spec["gpus"])}] if spec["gpus"] else [],
        "mountPoints": [
            {"sourceVolume": f"v{at}", "containerPath": it["containerPath"], "readOnly": it["mode"] == "RO"}
            for at, it in volumes
        ],
        **_ports_and_check(spec, is_docker=bool(docker)),
        "dockerLabels": spec["labels"],
        **({"alwaysPulls": True, "versionConsistency": "disabled"} if docker.get("forcePullImage") else {}),
    }
    downloads = [
        {name: it[name] for name in ("uri", "extract", "executable")} | {"outputFile": it.get("destPath")}
        for it in spec["fetch"]
    ]
    fields = {
        "family": ids.family(spec["id"]),
        "revision": revision,
        "disk": math.ceil(spec["disk"]) or None,
        "containerDefinitions": [container],
        "volumes": [{"name": f"v{at}", "host": {"sourcePath": it["hostPath"]}} for at, it in volumes],
        # A process is in the host's network anyway. In the mode bridge the agent picks its ports.
        "networkMode": _MODES[spec["networks"][0]["mode"]].value if docker else None,
        "mesosSandbox": {"downloads": downloads, "drainS": DRAIN_S if ports_of(spec) else 0},
        "jobDigest": hashlib.sha256(repr((spec, version)).encode()).hexdigest()[:32],
    }
    try:
        return _with_parameters(TaskDefinition.from_map(fields), docker.get("parameters", []), path)
    except RecordInvalid as error:
        where = next((to for word, to in _PATHS.items() if word in str(error)), "")
        raise unprocessable(f"{path}/{where}", error.why) from None


def _variables(spec: Json, version: int) -> dict[str, str]:
    variables = {"ID": spec["id"], "VERSION": ids.version_text(version), "LABELS": ""}
    for name in ("cpus", "mem", "disk"):
        variables[f"RESOURCE_{name.upper()}"] = str(float(spec[name]))
    variables["RESOURCE_GPUS"] = str(spec["gpus"])
    if docker := spec.get("container", {}).get("docker"):
        variables["DOCKER_IMAGE"] = docker["image"]
    labels = {
        "".join(c if c.isascii() and c.isalnum() else "_" for c in name).upper(): value
        for name, value in spec["labels"].items()
        if len(name) + len(value) <= 512  # as Marathon does
    }
    variables |= {"LABELS": " ".join(labels)} | {f"LABEL_{name}": value for name, value in labels.items()}
    return {OWN_VARIABLES + name: value for name, value in variables.items()}


def _ports_and_check(spec: Json, *, is_docker: bool) -> Json:
    mappings = []
    for port in ports_of(spec):
        inside, outside = port.get("containerPort", 0), port.get("hostPort", 0)
        if "port" in port:
            outside = port["port"] if spec["requirePorts"] else 0
            # For a process the service port is only a name: that of $PORT_<port>, and for target groups.
            inside = outside if is_docker else port["port"]
        numbers = {"containerPort": inside or outside, "hostPort": outside}
        mappings.append({**numbers, "protocol": port["protocol"], "name": port.get("name")})
    for check in spec["healthChecks"]:
        protocol = check["protocol"].removeprefix("MESOS_")
        if protocol == "COMMAND":
            command = ["CMD-SHELL", check["command"]["value"]]
        else:
            probed = str(check.get("port", ""))
            if not probed:
                mapping = mappings[check["portIndex"]]
                probed = mapping["name"] = mapping["name"] or f"port_{check['portIndex']}"
            command = [protocol, probed, *([check["path"]] if "path" in check else [])]
        health = {
            "command": command,
            "interval": check["intervalSeconds"],
            "timeout": check["timeoutSeconds"],
            "retries": check["maxConsecutiveFailures"] or RANGES["retries"][1],
            "startPeriod": check["gracePeriodSeconds"],
        }
        return {"portMappings": mappings, "healthCheck": health}
    return {"portMappings": mappings}


def _with_parameters(definition: TaskDefinition, parameters: list[Json], path: str) -> TaskDefinition:
    (main,) = definition.container_definitions
    for index, each in enumerate(parameters):
        where = f"{path}/container/docker/parameters({index})/value"
        try:
            main = with_option(main, each["key"], each["value"])
        except ValueError as error:
            raise unprocessable(where, str(error)) from None
        if problem := main.problem():
            raise unprocessable(where, problem)
    return replace(definition, container_definitions=(main,))


def placement(
    spec: Json, path: str = ""
) -> tuple[tuple[PlacementConstraint, ...], tuple[PlacementStrategy, ...]]:
    """Return what an app's constraints are to a service. Raises ``ApiError``."""
    constraints, strategy = [], []
    for index, (field, operator, *rest) in enumerate(spec["constraints"]):
        where, value = f"{path}/constraints({index})", "".join(rest)
        is_host = field in ("hostname", "@hostname")
        names = [HOST_ATTRIBUTE, ADDRESS_ATTRIBUTE] if is_host else [ZONE if field == "@zone" else field]
        subjects = [f"attribute:{name}" for name in names]
        if not is_host:
            _expression(f"{subjects[0]} exists", where, names)
        if is_host and (operator == "UNIQUE" or (operator, value) == ("MAX_PER", "1")):
            constraints.append(PlacementConstraint(type=ConstraintType.DISTINCT_INSTANCE))
        elif operator == "GROUP_BY":
            by = "instanceId" if is_host else subjects[0]
            strategy.append(PlacementStrategy(type=StrategyType.SPREAD, field=by))
        elif operator in ("CLUSTER", "IS", "LIKE", "UNLIKE") and value:
            if "'" in value and '"' in value:
                raise unprocessable(where, "a value cannot contain both kinds of quotes")
            compare = "=~" if "LIKE" in operator else "=="
            either = " or ".join(f"{subject} {compare} {literal(value)}" for subject in subjects)
            expression = _expression(f"not ({either})" if operator == "UNLIKE" else either, where, names)
            constraints.append(PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=expression))
        else:
            known = "hostname UNIQUE, GROUP_BY, and CLUSTER, IS, LIKE or UNLIKE with a value"
            raise unprocessable(where, f"not supported: {quoted(operator)} here; supported are {known}")
    return tuple(constraints), tuple(strategy)


def _expression(text: str, path: str, attributes: list[str]) -> str:
    try:
        if query.compiled(text).attributes != set(attributes) or any(" " in name for name in attributes):
            raise unprocessable(path, f"{quoted(attributes[0])} is not the name of an attribute")
    except query.QueryInvalid as error:
        raise unprocessable(path, f"invalid field or value: {error}") from None
    return text


def percents(strategy: Mapping[str, float], instances: int | None) -> tuple[int, int]:
    """Return the minimum and maximum percent of a rolling update.

    Marathon rounds the maximum up, and allows one more task where nothing could move; ECS does neither.
    ``instances`` is None for a service that scales: any maximum above 100 % gives it that one task.
    """
    least, most = round(100 * strategy["minimumHealthCapacity"]), 100
    most += round(100 * strategy["maximumOverCapacity"])
    if instances is None:
        return least, max(most, 101) if least else most
    tasks = max(minimum_healthy(instances, most), minimum_healthy(instances, least) + 1)
    if instances and maximum_live(instances, most) < tasks:
        most = math.ceil(100 * tasks / instances)
    return least, most


def described(definition: TaskDefinition, known: Json) -> Json:
    """Return the spec ``known`` with what a definition says that was deployed through another API."""
    main = next(each for each in definition.container_definitions if each.essential)
    claim, argv = definition.claim(), list(main.argv)
    replaced = ("cmd", "args", "user", "container", "portDefinitions", "taskKillGracePeriodSeconds")
    spec: Json = {name: value for name, value in known.items() if name not in replaced} | {
        "cpus": round(claim.cpu / CPU_UNITS, 3),
        "mem": claim.memory,
        "gpus": claim.resources.get("GPU", 0),
        "env": {it.name: it.value for it in main.environment if not it.name.startswith(OWN_VARIABLES)},
        "taskKillGracePeriodSeconds": main.stop_timeout_s,
        "fetch": known["fetch"] if definition.mesos_sandbox else [],
        "healthChecks": _checks_of(definition),
        **_network_of(definition, known),
    }
    command = {"cmd": argv[2]} if len(argv) == 3 and argv[:2] == SHELL else {"args": argv}
    return spec | {name: value for name, value in {**command, "user": main.user}.items() if value}


def _network_of(definition: TaskDefinition, known: Json) -> Json:
    main = next(each for each in definition.container_definitions if each.essential)
    modes = {mode: name for name, mode in _MODES.items()}
    mode = modes.get(definition.network_mode or NetworkMode.BRIDGE, BRIDGE) if main.image else HOST
    ports: list[Json] = []
    for mapping, old in zip(
        main.port_mappings, [*ports_of(known), *[{}] * len(main.port_mappings)], strict=False
    ):
        service_port = old.get("port") or old.get("servicePort", 0)
        numbers = {"containerPort": mapping.container_port, "hostPort": mapping.host_port}
        numbers = {"port": service_port} if mode == HOST else {**numbers, "servicePort": service_port}
        ports.append({"protocol": mapping.protocol.value, "labels": old.get("labels", {}), **numbers})
    docker = {
        "image": main.image,
        "privileged": bool(main.privileged),
        "forcePullImage": bool(main.always_pulls),
    }
    container: dict[str, Any] = {"type": "DOCKER", "volumes": [], "docker": {**docker, "parameters": []}}
    spec: Json = {"networks": [{"mode": mode}], "requirePorts": False}
    (spec if mode == HOST else container)["portDefinitions" if mode == HOST else "portMappings"] = ports
    return spec | ({"container": container} if main.image else {})


def _checks_of(definition: TaskDefinition) -> list[Json]:
    main = next(each for each in definition.container_definitions if each.essential)
    check, probed = main.health_check, main.probed()
    if check is None or check.command[0] == "NONE":
        return []
    shown: Json = {"protocol": "COMMAND", "command": {"value": " ".join(check.command[1:])}}
    if (probe := check.probe) and probed:
        shown = {"protocol": probe.protocol, "portIndex": probed[0]}
        shown |= {"path": probe.path} if probe.path else {}
    shown |= {"gracePeriodSeconds": check.start_period or 0, "intervalSeconds": check.interval}
    return [shown | {"timeoutSeconds": check.timeout, "maxConsecutiveFailures": check.retries}]
