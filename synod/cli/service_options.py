"""The options of ``synod service create`` and ``update``, and the parameters that they become.

Where ``docker service`` has another name for an option, that works too.
"""

import os
import re
import shlex
from itertools import product
from typing import Any

import click

from cluster.syntax.commands import words_without_shell
from synod.cli.client import Json
from synod.cli.environment import environment_options
from synod.cli.failures import misuse
from synod.cli.options import PORT, TIME, TaskMemory, option, options, pairs_option, pool_option, team_option
from synod.commands import repeated
lazy from cluster.records.certificates import HTTPS_PORT

_HEALTH = {
    "health_interval": "interval",
    "health_timeout": "timeout",
    "health_retries": "retries",
}
_EDITS = {
    "image": "image",
    "entrypoint": "entryPoint",
    "workdir": "workingDirectory",
    "user": "user",
    "stop_timeout": "stopTimeout",
    "cpu": "cpu",
    "memory": "memory",
    "environment": "environment",
    "secrets": "secrets",
    "volumes": "volumes",
    "networks": "networks",
    "health_cmd": "healthCommand",
    "drain_cmd": "drainCommand",
    "drain_timeout": "drainTimeout",
    "idle_cmd": "idleCommand",
    "idle_interval": "idleInterval",
    "env_rm": "withoutEnvironment",
    "secret_rm": "withoutSecrets",
    "volume_rm": "withoutVolumes",
}
"""The field of ``synod.commands.service_edits.Edits`` for each option."""


def words(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r}: {error}") from None


def whole_command(text: str) -> list[str]:
    try:
        return words_without_shell(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def mount(text: str) -> str:
    """Return a mount with its source made absolute, if that is a relative path such as ``./html``."""
    source, colon, rest = text.partition(":")
    is_relative = source.partition("/")[0] in (".", "..")
    return f"{os.path.abspath(source)}{colon}{rest}" if is_relative else text  # noqa: PTH100 - it drops ".."


def port_pair(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([0-9]{1,5}):([0-9]{1,5})(?:/tcp)?", text)
    if not found or not all(0 < int(port) < 65_536 for port in found.groups()):
        raise click.BadParameter(f"expected two TCP ports such as 8080:80, got {text!r}")
    return int(found[1]), int(found[2])


def _time(*names: str, help: str) -> Any:
    return option(*names, type=TIME, help=help)


common = options(
    option("--count", "--replicas", type=click.IntRange(0), help="Number of tasks; a new service has 1."),
    environment_options("--env-add"),
    pairs_option(
        "--secret", "--secret-add", "secrets", metavar="NAME=SECRET", help="Variable with a secret's value"
    ),
    option(
        "--volume",
        "-v",
        "volumes",
        type=mount,
        multiple=True,
        metavar="SOURCE:PATH[:ro]",
        help="Mount a named volume, which is pinned to one machine, or a path of the machine; repeatable.",
    ),
    option(
        *("--network", "--network-add", "networks"),
        multiple=True,
        metavar="NAME",
        help="Join a network, whose members reach this service by its name; repeatable.",
    ),
    option("--cpu", type=click.IntRange(1), help="CPU units to reserve per task; 1024 is one core."),
    option(
        "--memory",
        "--limit-memory",
        type=TaskMemory(1),
        metavar="SIZE",
        help="Memory to reserve per task, and its limit: MiB, or 2G. A new service has no limit.",
    ),
    option(
        "--entrypoint", type=words, metavar="COMMAND", help="Replace the image's entry point; '' clears it."
    ),
    option("--workdir", "-w", metavar="PATH", help="Working directory of each task."),
    option("--user", "-u", metavar="USER[:GROUP]", help="User in the container."),
    option("--health-cmd", metavar="COMMAND", help="Shell command that succeeds in a healthy container."),
    _time("--health-interval", help="Time between two runs of --health-cmd; at first 5s."),
    _time("--health-timeout", help="Time that one run may take; at first 5s."),
    option("--health-retries", type=click.IntRange(1), help="Failures until it is unhealthy; at first 3."),
    option("--no-healthcheck", is_flag=True, help="Run no health check in the container."),
    _time("--health-start-period", help="Time after a task's start in which failed checks are ignored."),
    _time("--healthy-after", help="Time until a task without any check counts as healthy; at first 5s."),
    _time("--grace", help="Time that a task's machine may be unreachable before the task is replaced."),
    _time("--stop-timeout", "--stop-grace-period", help="Time between SIGTERM and SIGKILL; at first 30s."),
    option("--drain-cmd", metavar="COMMAND", help="Run this in the container before SIGTERM; '' removes it."),
    _time("--drain-timeout", help="Time that --drain-cmd may take; at first 2m."),
    option(
        "--idle-cmd",
        metavar="COMMAND",
        help="Command that succeeds in an idle container; a scale-in stops those first. '' removes it.",
    ),
    _time("--idle-interval", help="Time between two runs of --idle-cmd; at first 10s."),
    pool_option(" With update, '' removes them."),
    option("--detach", "-d", is_flag=True, help="Return at once."),
)
routing = options(
    option("--host", multiple=True, help="Only requests for this host; * and ? are wildcards. Repeatable."),
    option("--path", multiple=True, help="Only requests for this path; * and ? are wildcards. Repeatable."),
    option("--tcp", is_flag=True, help="Forward connections instead of HTTP requests."),
    option(
        "--certificate", multiple=True, metavar="SECRET", help="TLS certificate and key, as PEM; repeatable."
    ),
    option(
        "--https", is_flag=True, help="Obtain and renew a certificate for each --host, and redirect HTTP."
    ),
)
creating = options(
    option("--port", "ports", type=PORT, multiple=True, help="Port of the container; repeatable."),
    option(
        "--expose", type=PORT, multiple=True, help="Balancers' HTTP port for the first --port; repeatable."
    ),
    option(
        "--publish",
        "-p",
        type=port_pair,
        multiple=True,
        metavar="PUBLIC:PORT",
        help="Short for --expose PUBLIC --port PORT --tcp; repeatable.",
    ),
    routing,
    option("--health-path", metavar="PATH", help="Path that must return 2xx or 3xx to the balancers."),
    option(
        "--mode",
        type=click.Choice(["replicated", "global"]),
        default="replicated",
        help="global: one task on each instance.",
    ),
    option(
        "--constraint",
        "constraints",
        multiple=True,
        metavar="EXPRESSION",
        help="Placement constraint in the cluster query language, or distinctInstance; repeatable.",
    ),
    team_option,
)
updating = options(
    option(
        "--port",
        "ports",
        type=PORT,
        multiple=True,
        help="Replace the container's ports; repeatable. Routes follow a single port to the new one.",
    ),
    option("--args", type=words, metavar="COMMAND", help="COMMAND as one string; '' for the image's own."),
    option("--env-rm", multiple=True, metavar="NAME", help="Remove a variable; repeatable."),
    option("--secret-rm", multiple=True, metavar="NAME", help="Remove a secret's variable; repeatable."),
    option(
        "--volume-rm", multiple=True, metavar="PATH", help="Unmount a volume; its data stays. Repeatable."
    ),
    option(
        "--canary",
        type=click.FloatRange(0.1, 99.9),
        metavar="PERCENT",
        help="Give the new release only this share of the requests, until `promote` or `rollback`.",
    ),
    option(
        "--before",
        type=whole_command,
        metavar="COMMAND",
        help="Run this as a job of the new release first, such as a migration.",
    ),
    option("--container", help="Container to change.  [default: the only one]"),
    option(
        "--force", is_flag=True, help="Replace the tasks even if nothing changes, and pull the tag again."
    ),
)


def https_port() -> int:
    return HTTPS_PORT


def to_create(given: Json) -> Json:
    """Return the parameters of CreateService."""
    if given["publish"] and given["expose"]:
        raise misuse("give --publish or --expose; add further ports with `synod expose`")
    ports = given["publish"] or [
        (public, None) for public in given["expose"] or [https_port() if given["https"] else None]
    ]
    shared = {"tcp": given["tcp"] or bool(given["publish"]), "healthPath": given["health_path"]}
    shared["https"] = given["https"] or None
    routes = [
        _given({**route, **shared, "port": public, "containerPort": port})
        for public, port in ports
        for route in routes_of(given)
    ]
    routes[0].pop("containerPort", None)  # it is the first of the ports
    return _given(
        {
            **{name: given[name] for name in ("image", "command", "constraints", "team")},
            **_of_service(given),
            "ports": (*dict.fromkeys(port for _, port in given["publish"]), *given["ports"]),
            "daemon": given["mode"] == "global",
            "expose": routes[0].pop("port", None),
            **repeated(route=routes),
        }
    )


def routes_of(given: Json) -> list[Json]:
    """Return every combination of the repeatable options of ``routing``."""
    if "" in given["certificate"]:  # as from a shell's variable that is not set
        raise misuse("--certificate is empty: name a secret, or leave the option out for plaintext")
    names = ("host", "path", "certificate")
    combinations = product(*(given[name] or [None] for name in names))
    return [dict(zip(names, values, strict=True)) for values in dict.fromkeys(combinations)]


def to_update(given: Json) -> Json:
    """Return the parameters of EditService; none if nothing is to change."""
    if given["command"] and given["args"] is not None:
        raise misuse("give COMMAND or --args, not both")
    params = _of_service(given)
    params["edits"] |= _given({"command": given["command"] or given["args"], "ports": given["ports"]})
    changes = _given({**params, "force": given["force"]})
    return changes and changes | _given({name: given[name] for name in ("container", "canary", "before")})


def _of_service(given: Json) -> Json:
    if given["no_healthcheck"]:
        if given["health_cmd"] is not None:
            raise misuse("--no-healthcheck cannot be combined with --health-cmd")
        given = {**given, "health_cmd": ""}
    edits = {field: given.get(name) for name, field in _EDITS.items()}
    edits["health"] = _given({field: given[name] for name, field in _HEALTH.items()})
    return {
        "edits": _given(edits),
        "count": given["count"],
        "pools": given["pools"],
        "healthy_after_s": given["healthy_after"],
        "grace_s": given["health_start_period"],
        "lost_after_s": given["grace"],
    }


def _given(values: Json) -> Json:
    """Return what options have set, as JSON. 0, "" and the [] of ``words`` are values."""
    return {
        name: list(value) if isinstance(value, tuple) else value
        for name, value in values.items()
        if value is not False and value not in (None, (), {})
    }
