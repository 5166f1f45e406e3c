"""``synod systemd``: a unit that runs one of the programs, with the options that the program itself takes."""

import re
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from journal.util.files import exists, is_symlink
from journal.util.transports import chosen_transport
from synod.cli.failures import MISUSE, misuse
from synod.cli.joining import NEEDS_IDENTITY, check_token
from synod.cli.options import Option, examples, option
from synod.cli.programs import check_start
from synod.local.kinds import DIALECTS
from synod.machine import shutdown
from synod.machine.folder import FOLDER_VARIABLE, MachineFolder
from synod.machine.host import DOCKER_SOCKET
from synod.machine.managers import TEND, TEND_S, USERS
lazy from synod.cli.app import app

DISK_FAILED = 3
"""The exit code of a node that must not be started over and over."""
NODE_PRECEDENCE, PRECEDENCE = (1000, -900), (500, -800)
"""A program's weight for CPU and I/O, where other services have 100, and its ``OOMScoreAdjust``."""


@click.command(
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    epilog=examples(
        "synod systemd node --node 1 --dir /var/lib/synod --listen 10.0.0.1:7401 --cluster prod \\",
        "  --members 1=10.0.0.1:7401,2=10.0.0.2:7401,3=10.0.0.3:7401 --create \\",
        "  | sudo tee /etc/systemd/system/synod-node.service",
        "synod systemd agent --endpoints 10.0.0.1:7401,10.0.0.2:7401 --dir /var/lib/synod-agent",
        "synod systemd scheduler --endpoints 10.0.0.1:7401,10.0.0.2:7401",
        "synod systemd --user www api --endpoints 10.0.0.1:7401 --listen 10.0.0.1:8400",
    ),
)
@option("--user", help="User to run as.  [default: synod; root for an agent]")
@click.argument("program", type=click.Choice(["node", "agent", "scheduler", "api", *DIALECTS, "balancer"]))
@click.argument("options", nargs=-1, type=click.UNPROCESSED)
def systemd(program: str, options: Sequence[str], user: str | None) -> None:
    """Print a systemd unit for a Synod program.

    OPTIONS are those of `synod PROGRAM`. The unit restarts it on failure and stops it with SIGTERM. An
    agent's tasks keep running while it is stopped, and it gets --confine unless you pass --no-confine. A
    node's --create or --join applies to its first start only: the unit says how to pass it.
    """
    if user is not None and not re.fullmatch(r"\w[\w.-]*", user):
        raise misuse(f"--user {user!r} is not the name of a user")
    click.echo("\n".join(_unit(program, *_checked(program, options, user))))


def machine_units(program: str, options: Sequence[str], folder: MachineFolder) -> dict[str, str]:
    """Return the unit files of a program of `synod machine`. Its endpoints are read at each start."""
    if program == TEND:
        command = " ".join(map(_quoted, [*_program(), program, *options]))
        place = _quoted(f"{FOLDER_VARIABLE}={folder.path}")
        head = "[Unit]\nDescription=Synod: upkeep of this machine\n\n"
        return {
            f"synod-{program}.service": f"{head}[Service]\nType=oneshot\nTimeoutStartSec=3600\n"
            f"Environment={place}\nExecStart={command}",
            f"synod-{program}.timer": f"{head}[Timer]\nOnActiveSec=1\nOnUnitInactiveSec={TEND_S}\n"
            "AccuracySec=10\n\n[Install]\nWantedBy=timers.target",
        }
    endpoints = [] if program == "node" else ["--endpoints", ",".join(folder.endpoints())]
    given, user = _checked(program, [*options, *endpoints], USERS.get(program))
    given.pop("--endpoints", None)
    if "--dir" in given and is_symlink(Path(given["--dir"])):
        given["--dir"] += "/"  # else chown changes only the link
    lines = list(_unit(program, given, user))
    lines.insert(
        lines.index("[Service]") + 1, f"EnvironmentFile={str(folder.environment).replace('%', '%%')}"
    )
    units = {}
    if program == "agent":
        lines.insert(lines.index("[Unit]") + 2, f"Wants={shutdown.UNIT}")
        units[shutdown.UNIT] = "\n".join(_shutdown_unit(given))
    return {**units, f"synod-{program}.service": "\n".join(lines[lines.index("[Unit]") :])}


def _shutdown_unit(agent: Mapping[str, Any]) -> Iterator[str]:
    """Yield the lines of the unit that stands in for an agent which is down when its machine shuts down."""
    engine = [str(DOCKER_SOCKET)] if "docker" in agent.get("--runtime", "docker") else []
    command = [sys.executable, "-P", "-m", shutdown.__name__, agent["--dir"], *engine]
    yield from (
        "[Unit]",
        "Description=Synod: stops the tasks that are left at a shutdown",
        "Before=synod-agent.service",
        "After=network.target remote-fs.target docker.service",  # the scope of tasks orders itself
        "",
        "[Service]",
        "Type=oneshot",
        "RemainAfterExit=yes",
        f"TimeoutStopSec={shutdown.UNIT_STOP_S}",
        _shutdown_note(agent["--dir"]),
        f"ExecStop={' '.join(map(_quoted, command))}",
    )


def _shutdown_note(folder: str) -> str:
    return f"ExecStop=-/bin/sh -c {_quoted(shutdown.NOTE)} {_quoted(folder)} %b"


def _checked(program: str, options: Sequence[str], user: str | None) -> tuple[dict[str, Any], str]:
    """Return a program's options by their flags, and its user."""
    command = app.commands[program]
    context = command.make_context(f"synod systemd {program}", list(options))
    given = dict(_given(command, context, options))
    _check(program, context.params, given)
    user = user or ("root" if program == "agent" else "synod")
    if program == "agent":
        _confine(given, user)
    return given, user


def _confine(given: dict[str, Any], user: str) -> None:
    """Confine an agent unless its options say otherwise: a node may be installed beside it at any time."""
    if "--no-confine" in given:
        return
    if user == "root" or given.get("--runtime") == "docker":
        given.setdefault("--confine", True)
    elif given.get("--confine"):
        raise misuse(f"--confine with --runtime process requires root, but --user is {user}")
    else:
        click.echo(f"warning: only root can --confine processes: tasks will run as {user}", err=True)


def _given(command: click.Command, context: click.Context, words: Sequence[str]) -> Iterator[tuple[str, Any]]:
    """Yield each option that was given, and its value as it was typed.

    Of the environment only the endpoints and the transport are taken: a service has another one.
    """
    typed, _arguments, _order = command.make_parser(context).parse_args(list(words))
    for parameter in command.params:
        assert isinstance(parameter, Option)
        name, flag = parameter.name or "", max(parameter.opts, key=len)
        source = context.get_parameter_source(name)
        if source is ParameterSource.COMMANDLINE:
            if isinstance(path := context.params.get(name), Path) and not path.is_absolute():
                raise misuse(f"{flag} {path}: a unit needs an absolute path")
            # Omitting such a flag would mean a third thing.
            is_negated = (value := parameter.merged(typed[name])) is False and parameter.default is None
            yield (parameter.secondary_opts[0], True) if is_negated else (flag, value)
        elif source is ParameterSource.ENVIRONMENT and name == "endpoints":
            yield flag, ",".join(context.params[name])
        elif source is ParameterSource.ENVIRONMENT and name == "transport":
            yield flag, chosen_transport()


def _check(program: str, params: dict[str, Any], given: Mapping[str, Any]) -> None:
    """Refuse what the program would refuse."""
    needed = {"node": ["--listen"], "agent": ["--endpoints", "--dir"], "balancer": ["--endpoints", "--dir"]}
    for flag in needed.get(program, ["--endpoints"]):
        if not given.get(flag):
            raise misuse(f"{flag} is needed")
    if "--join-token" in given:
        check_token(given["--join-token"], "api" if program in DIALECTS else program)
        if program in ("scheduler", "api", *DIALECTS) and "--identity" not in given:
            raise misuse(NEEDS_IDENTITY)
    for text in given.get("--provider", ()):
        if not Path(shlex.split(text.partition("=")[2])[0]).is_absolute():
            raise misuse(f"--provider {text}: a unit needs an absolute path")
    if program == "node":
        if params["moved"]:
            raise misuse("--moved does not run the node: it is not for a unit")
        first: dict[str, Any] = params | {"rejoin": None}
        later: dict[str, Any] = params | {"create": False, "join": False}
        check_start(**first)
        check_start(**later)


def _unit(program: str, given: Mapping[str, Any], user: str) -> Iterator[str]:
    """Yield the unit's lines."""
    name = f"synod-{program}"
    first = next((option for option in ("--create", "--join") if given.get(option)), "")
    yield f"# /etc/systemd/system/{name}.service"
    if first:
        yield f"# First start:  echo START={first} | sudo tee /run/{name}.start"
    yield f"# {'Then:       ' if first else 'Start:'}  sudo systemctl enable --now {name}"
    # Without --runtime an agent uses Docker if it answers, so that must start first.
    has_docker = program == "agent" and "docker" in given.get("--runtime", "docker")
    docker = " docker.service" if has_docker else ""
    others = f" {' '.join(shutdown.AFTER_AGENT)}" if program == "agent" else ""
    yield from (
        "[Unit]",
        f"Description=Synod: {program}",
        f"Wants=network-online.target{docker}",
        f"After=network-online.target{docker}{others}",
    )
    yield "StartLimitIntervalSec=0"
    yield from ("", "[Service]", f"User={user}")
    folders = ("--dir", "--identity") if program in ("node", "agent", "balancer") else ("--identity",)
    for own in filter(None, map(given.get, folders if user != "root" else ())):
        folder = _quoted(str(own))
        yield "# Give the user any files that root created here, such as by `synod verify`"
        yield f"ExecStartPre=+/bin/mkdir -p -m 0700 {folder}"
        yield f"ExecStartPre=+/bin/chown -R {user}: {folder}"
    start = {"--create", "--join", "--rejoin"}
    words = [*_program(), program, *_words({k: v for k, v in given.items() if k not in start})]
    if program == "node":
        later = f"--rejoin {given['--rejoin']}" if given.get("--rejoin") else ""
        yield "# --create and --join are for the first start: a node that lost its data must not vote"
        yield f'Environment="START={later}"'
        yield "EnvironmentFile=-%t/%N.start"
        yield "ExecStartPost=+/bin/rm -f %t/%N.start"
        yield f"ExecStart={' '.join(map(_quoted, words))} $START"
        yield f"RestartPreventExitStatus={DISK_FAILED} {MISUSE} SIGBUS"
    else:
        yield f"ExecStart={' '.join(map(_quoted, words))}"
        yield f"RestartPreventExitStatus={MISUSE}"
    yield from ("Restart=on-failure", "RestartSec=2", "LimitNOFILE=65536")
    weight, oom_score_adj = NODE_PRECEDENCE if program == "node" else PRECEDENCE
    yield from (f"CPUWeight={weight}", f"IOWeight={weight}", f"OOMScoreAdjust={oom_score_adj}")
    if program == "agent":
        yield from (
            "# At a shutdown, and only then, the agent drains and stops its tasks",
            _shutdown_note(given["--dir"]),
            f"TimeoutStopSec={shutdown.AGENT_STOP_S}",
            "# Tasks outlive their agent",
            "KillMode=process",
            "OOMPolicy=continue",
            "TasksMax=infinity",
            "# It is restarted without limit, unless its instance was deregistered",
            f"Environment=SYNOD_DEREGISTERED_EXIT={MISUSE}",
            f"# Tasks are in {name}-tasks.scope. Those of an agent that is not root are below this unit",
            "Delegate=cpu memory pids",
            "DelegateSubgroup=agent",
        )
    if program == "balancer":
        yield from ("# HAProxy outlives its balancer", "KillMode=process")
        yield "AmbientCapabilities=CAP_NET_BIND_SERVICE"
    yield from ("", "[Install]", "WantedBy=multi-user.target")


def _program() -> list[str]:
    """Return how ``synod`` is run where this process runs."""
    script = Path(sys.executable).with_name("synod")
    return [str(script)] if exists(script) else [sys.executable, "-m", "synod"]


def _words(given: Mapping[str, Any]) -> Iterator[str]:
    for flag, value in given.items():
        if value is True:
            yield flag
        elif value is not False:
            for each in value if isinstance(value, list) else [value]:
                yield from (flag, each)


def _quoted(word: str) -> str:
    """Return a word of a command line as systemd reads it."""
    if re.fullmatch(r"[\w@:,./=+-]+", word, re.ASCII):
        return word
    escaped = word.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped.replace("%", "%%").replace("$", "$$")}"'
