"""The group of all commands, and the one place that turns faults into words and exit codes.

A command's module is imported when it is run, or when all are listed.
"""

from __future__ import annotations

import sys
from collections import UserDict
from collections.abc import Iterator, Sequence
from importlib import import_module

import click

from synod import __version__
from synod.cli import failures

SECTIONS: dict[str, dict[str, str]] = {
    "Workloads": {
        "apply": "apply",
        "run": "tasks",
        "plan": "plan",
        "ps": "tasks",
        "logs": "logs_exec",
        "exec": "logs_exec",
        "stop": "tasks",
        "queue": "queue",
        "unqueue": "queue",
        "cron": "cron",
        "service": "service",
        "expose": "expose",
        "lb": "expose",
        "instance": "instance",
        "volume": "volume",
        "secret": "secret",
        "sql": "sql",
    },
    "Events": {"events": "events", "webhook": "webhook", "undelivered": "undelivered"},
    "Cluster": {
        "up": "cluster",
        "down": "cluster",
        "status": "status",
        "kill": "kill",
        "console": "console",
    },
    "Journal": {
        "put": "data",
        "get": "data",
        "scan": "data",
        "del": "data",
        "offer": "offer",
        "tail": "tail",
        "diff": "diff",
        "blame": "blame",
        "lease": "lease",
    },
    "Journal administration": {
        "member": "member",
        "quorum": "quorum",
        "transfer-leader": "admin",
        "compact": "admin",
        "retention": "retention",
        "snapshot": "snapshot",
        "verify": "snapshot",
    },
    "Security": {
        "init": "identities",
        "ca": "identities",
        "token": "tokens",
        "join": "tokens",
        "revoke": "tokens",
        "user": "user",
    },
    "Programs": {
        "node": "programs",
        "agent": "agent",
        "scheduler": "programs",
        "api": "api",
        "balancer": "balancer",
        "blox": "blox",
        "systemd": "systemd",
    },
}
"""Each command, and its module in ``synod.cli``."""


class Commands(UserDict[str, click.Command]):
    """The commands by name, each imported when it is asked for."""

    def __init__(self) -> None:
        super().__init__()
        self._modules = {name: module for section in SECTIONS.values() for name, module in section.items()}

    def __getitem__(self, name: str) -> click.Command:
        if name not in self.data:
            module = import_module(f"synod.cli.{self._modules[name]}")
            there = (each for each in vars(module).values() if isinstance(each, click.Command))
            self.data[name] = next(each for each in there if each.name == name)
        return self.data[name]

    def __contains__(self, name: object) -> bool:
        return name in self._modules

    def __iter__(self) -> Iterator[str]:
        return iter(self._modules)

    def __len__(self) -> int:
        return len(self._modules)


class Sections(click.Group):
    """A group that lists its commands by topic."""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(len(name) for name in self.commands)
        for title, names in SECTIONS.items():
            rows = [(f"{name:<{width}}", self.commands[name].get_short_help_str(80)) for name in names]
            with formatter.section(title):
                formatter.write_dl(rows)

    def invoke(self, ctx: click.Context) -> object:
        try:
            return super().invoke(ctx)
        except BaseException as error:
            if isinstance(failures.unwrap(error), BrokenPipeError):
                raise ReaderGone from None  # click would end the process with code 1
            raise


class ReaderGone(Exception):
    """Nobody reads our standard output any more (``synod tail | head``): that is no fault."""


@click.group(
    cls=Sections,
    commands=Commands(),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    epilog="\b\nStart here:\n  synod up                 start a local cluster, in this terminal\n"
    "  synod run -- sleep 60    run a task\n  synod ps                 list tasks\n",
)
@click.version_option(__version__, prog_name="synod")
def app() -> None:
    """A cluster manager with the ECS API, on a replicated transaction journal.

    Exit codes: 0 done, 1 failed, 2 rejected, 3 unavailable, 64 usage error.
    """


def run(arguments: Sequence[str] | None = None) -> int:
    """Run one command; return the exit code. Raises only what is a bug of ours."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    try:
        code = app.main(args=given, prog_name="synod", standalone_mode=False)
        sys.stdout.flush()
        return code if isinstance(code, int) else failures.DONE
    except (BrokenPipeError, ReaderGone):
        failures.silence_standard_output()
        return failures.DONE
    except BaseException as raised:
        error = failures.unwrap(raised)
        if isinstance(error, SystemExit):
            raise
        known = failures.code_of(error)
        if known is None:
            raise
        options = given[: given.index("--")] if "--" in given else given
        failures.report(error, known, as_json="--json" in options)
        return known
