"""``synod run``, ``ps`` and ``stop``: tasks on the cluster."""

from __future__ import annotations

import datetime
import getpass
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.common import examples
from synod.cli.failures import DONE, FAILED, REJECTED, UNAVAILABLE, misuse
from synod.cli.output import emit_json, json_list, table

SHOWN_TASK = 12
SHOWN_INSTANCE = 8
COLUMNS = ("task", "status", "instance", "definition", "cpu", "memory", "created", "exit", "health", "reason")
NUMBERS = ("cpu", "memory", "exit")

cluster_name_option = click.option(
    "--cluster-name", default="default", show_default=True, help="ECS cluster."
)


strategy_option = click.option(
    "--strategy",
    multiple=True,
    metavar="STRATEGY",
    help="Placement strategy: random, spread:instanceId, spread:attribute:NAME, binpack:cpu or "
    "binpack:memory; repeatable, in order of precedence.  [default: random]",
)
constraint_option = click.option(
    "--constraint",
    "constraints",
    multiple=True,
    metavar="EXPRESSION",
    help="Placement constraint in the cluster query language, or distinctInstance; repeatable.",
)


@click.command(
    "run",
    epilog=examples(
        "synod run -- sleep 60",
        "synod run --cpu 512 --memory 256 --count 5 -- sh -c 'echo hello; sleep 60'",
        "synod run --wait --cwd . -- ./job.sh       exit code 1 if the job's is not 0",
        "synod run --strategy binpack:memory --attributes rack=a -- sleep 60",
        "synod run --strategy spread:attribute:rack --constraint 'attribute:rack in [a,b]' -- sleep 60",
        "synod run --wait-for-capacity --priority 5 -- ./job.sh     queued until there is capacity",
        "synod run --env GREETING=hello --port 8080 -- python3 -m http.server 8080",
    ),
)
@target_or_key_options
@click.argument("command", nargs=-1, required=True)
@click.option(
    "--cpu", type=click.IntRange(1), default=128, show_default=True, help="CPU units; 1024 is one core."
)
@click.option("--memory", type=click.IntRange(1), default=64, show_default=True, help="MiB.")
@click.option(
    "--count", type=click.IntRange(1, 10_000), default=1, show_default=True, help="Number of tasks."
)
@strategy_option
@constraint_option
@click.option(
    "--attributes", multiple=True, metavar="NAME=VALUE", help="Required instance attribute; repeatable."
)
@click.option("--env", multiple=True, metavar="NAME=VALUE", help="Environment variable; repeatable.")
@click.option(
    "--port", "ports", type=click.IntRange(1, 65_535), multiple=True, help="Required host port; repeatable."
)
@click.option("--cwd", default="", help="Working directory.  [default: a new one for each task]")
@click.option(
    "--stop-timeout",
    type=click.IntRange(1),
    default=30,
    show_default=True,
    metavar="SECONDS",
    help="Time between SIGTERM and SIGKILL.",
)
@click.option("--family", default="", help="Task definition family.  [default: derived from the command]")
@click.option("--wait", is_flag=True, help="Wait until the tasks have stopped.")
@click.option("--gang", is_flag=True, help="Place all --count tasks, or none.")
@click.option("--wait-for-capacity", is_flag=True, help="Queue tasks that do not fit yet.")
@click.option(
    "--priority",
    type=click.IntRange(0, 9_999),
    default=0,
    show_default=True,
    help="Priority in the queue; higher goes first.",
)
@click.option("--owner", default="", help="Owner, for fair sharing of the queue.  [default: your user name]")
@cluster_name_option
def run_task(
    target: AnyTarget,
    attributes: tuple[str, ...],
    env: tuple[str, ...],
    cwd: str,
    stop_timeout: int,
    wait: bool,
    gang: bool,
    wait_for_capacity: bool,
    owner: str,
    cluster_name: str,
    **what: Any,
) -> int:
    """Run a command as one or more tasks.

    Exit code 2 if some could not be placed; each instance's reason is printed. With --wait-for-capacity
    they are queued by priority, and owners take turns. Ctrl-C leaves them in the queue.
    """
    if gang and wait_for_capacity:
        raise misuse("--gang cannot be combined with --wait-for-capacity: the queue places tasks one by one")
    params = {
        **what,
        "cluster": cluster_name,
        "attributes": pairs(attributes, "--attributes"),
        "environment": pairs(env, "--env"),
        "working_directory": str(Path(cwd).absolute()) if cwd else "",
        "stop_timeout_s": stop_timeout,
        "gang": gang,
        "queue": wait_for_capacity,
        "owner": owner or (getpass.getuser() if wait_for_capacity else ""),
        "wait": wait,
    }
    run: Json = {}

    def on_placed(part: Json) -> None:
        run.update(part, failures=[])
        for failure in part["failures"]:
            run["failures"] += [failure] * failure.pop("count")
        if not target.as_json:
            _show_run(run)

    waits = wait or wait_for_capacity
    rows = call(target, "synod", "RunCommand", params, waits=waits, on_part=on_placed).get("tasks")
    if target.as_json:
        tasks = {} if rows is None else {"tasks": [_plain(row) for row in rows]}
        emit_json({**run, "failures": [_plain(failure) for failure in run["failures"]], **tasks})
    elif rows:
        table(COLUMNS, map(_cells, rows), right=NUMBERS)
    if codes := {failure["code"] for failure in run["failures"]}:
        return UNAVAILABLE if codes & {"UNKNOWN", "UNAVAILABLE"} else REJECTED
    return FAILED if any(row["exit_code"] != 0 for row in rows or ()) else DONE


@click.command(epilog=examples("synod ps", "synod ps --all", "synod ps --json | jq -r '.tasks[] | .task'"))
@target_or_key_options
@click.option("--all", "-a", "everything", is_flag=True, help="Include stopped tasks.")
@cluster_name_option
def ps(target: AnyTarget, everything: bool, cluster_name: str) -> None:
    """List tasks."""
    from synod.cli.tables import Table

    printed = Table(COLUMNS, right=NUMBERS)
    add: Callable[[Iterable[Json]], None] | None = None

    def on_page(page: Json) -> None:
        nonlocal add
        if not target.as_json:
            printed.add(map(_cells, page["tasks"]))
            return
        add = add or stack.enter_context(
            json_list({"cluster": cluster_name, "revision": page["revision"]}, "tasks")
        )
        add(map(_plain, page["tasks"]))

    with ExitStack() as stack:
        params = {"cluster": cluster_name, "include_stopped": everything}
        call(target, "synod", "ListTasks", params, on_part=on_page, prints=True)
    if not target.as_json:
        printed.end()


@click.command(
    epilog=examples(
        "synod stop 3f2a91                a prefix of the task's id is enough",
        "synod stop 3f2a91 77b0 --wait --reason 'wrong version'",
    )
)
@target_or_key_options
@click.argument("tasks", nargs=-1, required=True, metavar="TASK…")
@click.option("--reason", default="Task stopped by user", help="Reason to record with the task.")
@click.option("--wait", is_flag=True, help="Wait until they have stopped.")
@cluster_name_option
def stop(target: AnyTarget, tasks: tuple[str, ...], reason: str, wait: bool, cluster_name: str) -> None:
    """Stop tasks.

    Sends SIGTERM, then SIGKILL after their stop timeout.
    """
    params = {"cluster": cluster_name, "tasks": tasks, "reason": reason, "wait": wait}
    result = call(target, "synod", "StopTasks", params, waits=wait)
    if target.as_json:
        emit_json({"cluster": cluster_name, **result, "tasks": [_plain(row) for row in result["tasks"]]})
    elif wait:
        table(COLUMNS, map(_cells, result["tasks"]), right=NUMBERS)
    else:
        for row in result["tasks"]:
            if row["stopped_at"] is not None:
                click.echo(f"{row['task']} had stopped")
            elif row["agent_away"]:
                since = away(True, row["agent_away_since"])
                click.echo(f"{row['task'][:SHOWN_TASK]} stops when its agent is back ({since})")
            else:
                click.echo(f"{row['task'][:SHOWN_TASK]} stops")


def pairs(texts: Iterable[str], option: str) -> dict[str, str]:
    """Return a mapping of ``NAME=VALUE`` texts. Raises BadParameter naming the wrong one."""
    found: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise click.BadParameter(f"{text!r} is not NAME=VALUE", param_hint=f"'{option}'")
        found[name] = value
    return found


def numbers(given: Iterable[str], option: str) -> dict[str, int]:
    """Return a mapping of ``NAME=NUMBER`` texts. Raises BadParameter naming the wrong one."""
    found = pairs(given, option)
    for name, value in found.items():
        if not (value.isascii() and value.isdecimal()):
            raise click.BadParameter(f"{name}={value}: expected a number", param_hint=f"'{option}'")
    return {name: int(value) for name, value in found.items()}


def _show_run(run: Json) -> None:
    for placed in run["placed"]:
        click.echo(f"{placed['task']}  on instance {placed['instance'][:SHOWN_INSTANCE]}")
    for reason, number in Counter(failure["reason"] for failure in run["failures"]).items():
        click.echo(f"synod: {number} task{'s' if number > 1 else ''} not placed: {reason}", err=True)


def _cells(row: Json) -> tuple[object, ...]:
    is_stopping = row["desired_status"] == "STOPPED" and row["last_status"] != "STOPPED"
    reasons = dated(row["health_reason"], row["agent_away_since"]), row["reason"]
    return (
        row["task"][:SHOWN_TASK],
        "STOPPING" if is_stopping else row["last_status"],
        row["instance"][:SHOWN_INSTANCE],
        row["definition"],
        row["cpu"],
        row["memory"],
        clock(row["created_at"]),
        "-" if row["exit_code"] is None else row["exit_code"],
        row["health"],
        "; ".join(dict.fromkeys(filter(None, reasons))),
    )


def dated(reason: str, since: float | None) -> str:
    """Return the reason for a health, with the time since which it holds if that is known."""
    return reason if since is None else f"{reason} since {clock(since)}"


def away(is_away: bool, since: float | None) -> str:
    """Say since when an agent is away, "" where it is not."""
    from cluster.health import AGENT_AWAY

    return dated(AGENT_AWAY, since) if is_away else ""


def clock(at: float) -> str:
    """Return a time of the wall clock as lists show it."""
    return datetime.datetime.fromtimestamp(at).strftime("%m-%d %H:%M:%S")


def _plain(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return fields for programs, without those that say nothing."""
    return {name: value for name, value in fields.items() if value not in (None, "", (), [], {})}
