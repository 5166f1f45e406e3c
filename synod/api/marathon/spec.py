"""Reads an app's JSON into a *spec*: the same fields, checked, in their newest form and with defaults. PURE.

Reading a spec again gives the same spec, so what GET shows can be sent back.
"""

import json
from collections.abc import Callable, Mapping
from typing import Any

from cluster.records.health_checks import RANGES
from cluster.records.protections import Protection
from cluster.records.services import COUNT_MAX
from synod.api.core.unenforced import remedy
from synod.api.ecs.expressions import CONSTRAINTS_MAX
from synod.api.marathon import ids
from synod.api.marathon.containers import PORT_MAX, ports_of, read_container
from synod.api.marathon.errors import unprocessable
from synod.api.marathon.fields import Fields, Json, items, quoted, text

SPEC_BYTES_MAX = 64 * 1024
DEPENDENCIES_MAX = 50
PROTOCOLS = ("HTTP", "HTTPS", "TCP", "MESOS_HTTP", "MESOS_HTTPS", "MESOS_TCP", "COMMAND")
READ_ONLY = (
    *("version", "versionInfo", "deployments", "tasks", "tasksStaged", "tasksRunning", "tasksHealthy"),
    *("tasksUnhealthy", "lastTaskFailure", "taskStats", "readinessCheckResults"),
)

_UNSUPPORTED = {
    "executor": "an app runs as a command or a container",
    "readinessChecks": "a task is ready when its health check passes",
    "residency": "there are no persistent volumes; use a service with a pinned volume",
    "resourceLimits": "cpus and mem are the limits",
    "executorResources": "there is no executor",
    "check": "use healthChecks",
    "secrets": "use a service with secrets",
    "storeUrls": "use fetch",
    "taskRateLimit": "the scheduler has its own backoff",
    "tty": "tasks have no terminal",
}
_BACKOFF = {"backoffSeconds": (1,), "backoffFactor": (1.15,), "maxLaunchDelaySeconds": (300, 3600)}
"""The defaults of Marathon's releases, which clients send unasked."""
_KILL_SELECTIONS = ("YOUNGEST_FIRST", "OLDEST_FIRST")
_UNREACHABLE = {"inactiveAfterSeconds": (0, 300), "expungeAfterSeconds": (0, 600)}
_REPLACES = {"cmd": "args", "args": "cmd", "uris": "fetch", "ports": "portDefinitions"}
_DAY_S = 86_400


def read_app(
    value: object, base: str = ids.ROOT, path: str = "", warn: Callable[[str], object] | None = None
) -> Json:
    """Return the spec of an app in the group ``base``. Raises ``ApiError``."""
    app = Fields(value, path)
    app.ignore(READ_ONLY)
    is_plain = app.raw("executor") == "//cmd"  # Marathon's name for none
    app.refuse({name: why for name, why in _UNSUPPORTED.items() if not (is_plain and name == "executor")})
    id = app_id(app, base)
    spec: Json = {
        "id": id,
        "instances": instances_of(app),
        "cpus": app.number("cpus", 1, 4096),
        "mem": app.number("mem", 128, 2**26),
        "disk": app.number("disk", 0, 2**40),
        "gpus": app.integer("gpus", 0, 0, 1024),
        "env": app.strings("env", lambda name: name and "=" not in name),
        "labels": app.strings("labels"),
        "constraints": [_constraint(*item) for item in app.items("constraints")],
        "dependencies": dependencies_of(app, ids.parent(id)),
        "fetch": _fetch(app),
        "upgradeStrategy": _upgrade(app.inner("upgradeStrategy")),
        **read_container(app),
        **_defaults(app, warn),
    }
    if len(spec["constraints"]) > CONSTRAINTS_MAX:
        app.fail("constraints", f"an app has at most {CONSTRAINTS_MAX}")
    optional = {"args": app.texts("args"), **{name: app.text(name) for name in ("cmd", "user", "role")}}
    spec |= {name: given for name, given in optional.items() if given}
    if app.raw("taskKillGracePeriodSeconds") is not None:
        spec["taskKillGracePeriodSeconds"] = app.integer("taskKillGracePeriodSeconds", 0, 0, _DAY_S)
    if len(app.items("healthChecks")) > 1:
        app.fail("healthChecks(1)", "not supported: a task has one health check")
    spec["healthChecks"] = [_health_check(each, spec) for each in app.objects("healthChecks")]
    app.done()
    if "cmd" in spec and "args" in spec:
        app.fail("args", "give either cmd or args")
    if not ("cmd" in spec or "args" in spec or "docker" in spec.get("container", {})):
        app.fail("cmd", "an app needs cmd, args or container.docker.image")
    if len(json.dumps(spec)) > SPEC_BYTES_MAX:
        raise unprocessable(path, f"an app has at most {SPEC_BYTES_MAX} bytes of JSON")
    return spec


def app_id(app: Fields, base: str) -> str:
    id = ids.resolve(app.required("id"), base, app.at("id"))
    if id == base or not ids.is_within(id, base):
        app.fail("id", f"{id} is not inside the group {base}")
    return id


def instances_of(app: Fields) -> int:
    return app.integer("instances", 1, 0, COUNT_MAX)


def dependencies_of(owner: Fields, base: str) -> list[str]:
    given = owner.items("dependencies")
    if len(given) > DEPENDENCIES_MAX:
        owner.fail("dependencies", f"there can be at most {DEPENDENCIES_MAX}")
    return sorted({ids.resolve(text(item, path), base, path) for item, path in given})


def merged(current: Mapping[str, Any], update: Fields) -> Json:
    """Return an app with the fields of a partial update. A field also replaces its other form."""
    given = update.given
    replaced = {other for name, other in _REPLACES.items() if given.get(name)}
    if "ports" in given:
        replaced.add("portDefinitions")
    docker = update.inner("container").inner("docker")
    if docker.raw("network"):
        replaced.add("networks")
    if "ipAddress" in given:
        replaced |= {"networks", "portDefinitions", "requirePorts"}
    modes = [Fields(*item).text("mode").lower() for item in update.items("networks")]
    if any(mode != "host" for mode in modes) or docker.text("network").upper() not in ("", "HOST"):
        replaced |= {"portDefinitions", "requirePorts"}
    return {name: value for name, value in current.items() if name not in replaced} | given


def _defaults(app: Fields, warn: Callable[[str], object] | None) -> Json:
    """Accept tuning that nothing here acts on: Marathon's defaults, or with ``warn`` anything."""

    def ignore(owner: Fields, name: str, usual: object, why: str) -> None:
        if warn is None:
            owner.fail(
                name, f"not supported unless it is {usual}: {why}. {remedy(Protection.MARATHON_SCHEDULING)}"
            )
        else:
            warn(f"{owner.at(name)} is ignored: {why}")

    for name, usual in _BACKOFF.items():
        if app.number(name, usual[0], 2**31) not in usual:
            ignore(app, name, usual[0], "the scheduler has its own backoff")
    if app.choice("killSelection", *_KILL_SELECTIONS) != _KILL_SELECTIONS[0]:
        ignore(app, "killSelection", _KILL_SELECTIONS[0], "the scheduler chooses which tasks to stop")
    why = "tasks are replaced after the scheduler's --grace"
    if app.raw("unreachableStrategy") == "disabled":
        ignore(app, "unreachableStrategy", "the default", why)
    else:
        unreachable = app.inner("unreachableStrategy")
        for name, seconds in _UNREACHABLE.items():
            if unreachable.number(name, 0, 2**31) not in seconds:
                ignore(unreachable, name, "the default", why)
        unreachable.done()
    if (roles := app.texts("acceptedResourceRoles")) and "*" not in roles:
        app.fail("acceptedResourceRoles", 'not supported without "*": nothing is reserved; use constraints')
    shown = {name: usual[0] for name, usual in _BACKOFF.items()}
    return {**shown, "killSelection": _KILL_SELECTIONS[0]}


def _upgrade(strategy: Fields) -> Json:
    read = {name: strategy.number(name, 1, 1) for name in ("minimumHealthCapacity", "maximumOverCapacity")}
    strategy.done()
    return read


def _constraint(value: object, path: str) -> list[str]:
    """Only the form: ``translate.placement`` knows the operators."""
    parts = [text(*item) for item in items(value, path) if item[0] is not None]
    if len(parts) not in (2, 3):
        raise unprocessable(path, "expected [field, operator] or [field, operator, value]")
    return [parts[0], parts[1].upper(), *parts[2:]]


def _fetch(app: Fields) -> list[Json]:
    older, files = app.texts("uris"), []
    given = app.objects("fetch")
    if not app.raw("fetch"):
        given = (Fields({"uri": uri}, app.at(f"uris({index})")) for index, uri in enumerate(older))
    for each in given:
        file = {
            "uri": each.required("uri"),
            "executable": each.flag("executable"),
        }
        file["cache"] = each.flag("cache")  # only stored: the task gets the same file
        file["extract"] = each.raw("extract") is None or each.flag("extract")
        if name := each.text("destPath") or each.text("outputFile"):
            file["destPath"] = name
        files.append(file)
    if older and older != [file["uri"] for file in files]:
        app.fail("uris", "they differ from fetch; give only one of the two")
    return files


def _health_check(check: Fields, spec: Json) -> Json:
    ports = ports_of(spec)
    read: Json = {
        "protocol": check.choice("protocol", *PROTOCOLS),
        "gracePeriodSeconds": check.integer("gracePeriodSeconds", 300, *RANGES["startPeriod"]),
        "intervalSeconds": check.integer("intervalSeconds", 60, *RANGES["interval"]),
        "timeoutSeconds": check.integer("timeoutSeconds", 20, *RANGES["timeout"]),
        "maxConsecutiveFailures": check.integer("maxConsecutiveFailures", 3, 0, RANGES["retries"][1]),
    }
    check.refuse({"ignoreHttp1xx": "a status from 200 to 399 is healthy"})
    check.choice("ipProtocol", "IPv4")
    if check.integer("delaySeconds", 15, 0, _DAY_S) not in (0, 15):
        check.fail("delaySeconds", "not supported unless it is 15: use gracePeriodSeconds")
    path, index = check.text("path", "/") or "/", check.integer("portIndex", 0, 0, PORT_MAX)
    if "HTTP" in read["protocol"]:
        read["path"] = path if path.startswith("/") else f"/{path}"
    elif path != "/":
        check.fail("path", f"the protocol {read['protocol']} takes no path")
    if read["protocol"] == "COMMAND":
        command = check.inner("command")
        read["command"] = {"value": command.required("value")}
        command.done()
        return read
    if check.raw("command") is not None:
        check.fail("command", "it needs the protocol COMMAND")
    if port := check.integer("port", 0, 0, PORT_MAX):
        if "portDefinitions" in spec:
            if not (spec["requirePorts"] and any(each["port"] == port for each in ports)):
                check.fail("port", f"add {port} to portDefinitions and set requirePorts, or use portIndex")
        elif not any(each["containerPort"] == port for each in ports):
            check.fail("port", f"no port mapping has the containerPort {port}; use portIndex")
        return {**read, "port": port}
    if index >= len(ports) or ports[index]["protocol"] != "tcp":
        check.fail("portIndex", f"the app has no TCP port at index {quoted(index)}")
    return {**read, "portIndex": index}
