"""``synod run``, ``ps`` and ``stop``: tasks on the cluster."""

import getpass
import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from synod.cli import completing
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.environment import environment_options
from synod.cli.failures import DONE, FAILED, REJECTED, UNAVAILABLE, misuse
from synod.cli.options import (
    PORT,
    TIME,
    Size,
    TaskMemory,
    WholeDuration,
    amounts_option,
    examples,
    option,
    options,
    pairs_option,
    pool_option,
    team_option,
)
from synod.cli.output import Listing, clock, emit_json, table, warn
lazy from cluster.status.health import AGENT_AWAY
lazy from synod.cli.interactive import sit_at_task

SHOWN_TASK = 12
SHOWN_INSTANCE = 8
COLUMNS = ("task", "status", "instance", "definition", "cpu", "memory", "created", "exit", "health", "reason")
NUMBERS = ("cpu", "memory", "exit")

command_options = options(
    option("--cpu", type=click.IntRange(1), default=128, help="CPU units per task; 1024 is one core."),
    option("--memory", type=TaskMemory(1), default=64, metavar="SIZE", help="Memory per task: MiB, or 2G."),
    environment_options(),
)
placement_options = options(
    option("--count", type=click.IntRange(1, 10_000), default=1, help="Number of tasks."),
    option("--port", "ports", type=PORT, multiple=True, help="Required host port; repeatable."),
    pairs_option("--attributes", help="Required instance attribute"),
    option(
        "--strategy",
        multiple=True,
        metavar="STRATEGY",
        help="Placement strategy: random, spread:instanceId, spread:attribute:NAME, binpack:cpu or "
        "binpack:memory; repeatable, in order of precedence.  [default: random]",
    ),
    option(
        "--constraint",
        "constraints",
        multiple=True,
        metavar="EXPRESSION",
        help="Placement constraint in the cluster query language, or distinctInstance; repeatable.",
    ),
    pool_option(),
)


@click.command(
    "run",
    epilog=examples(
        "synod run -- sleep 60",
        "synod run --image alpine -it               a shell in a new container",
        "echo hello | synod run --image alpine -i -- wc -c",
        "synod run --cpu 512 --memory 256 --count 5 -- sh -c 'echo hello; sleep 60'",
        "synod run --wait --cwd . -- ./job.sh       exit code 1 if the job's is not 0",
        "synod run --strategy binpack:memory --attributes rack=a -- sleep 60",
        "synod run --strategy spread:attribute:rack --constraint 'attribute:rack in [a,b]' -- sleep 60",
        "synod run --wait-for-capacity --priority 5 -- /opt/job.sh  queued until there is capacity",
        "synod run --sandbox --limit timeout=5 --wait -- python3 -c 'print(6 * 7)'",
        "synod run --env GREETING=hello --port 8080 -- python3 -m http.server 8080",
    ),
)
@workload_options
@click.argument("command", nargs=-1)
@option("--image", default="", help="Run in a container of this image; COMMAND replaces the image's.")
@option("--interactive", "-i", is_flag=True, help="Connect the container to this input and output.")
@option("--tty", "-t", is_flag=True, help="Also give it a terminal; implies -i.")
@option("--network", "networks", multiple=True, metavar="NAME", help="Join a network; repeatable.")
@command_options
@placement_options
@option("--cwd", default="", help="Working directory.  [default: a new one for each task]")
@option(
    "--stop-timeout",
    "stop_timeout_s",
    type=WholeDuration(1),
    default=30,
    help="Time between SIGTERM and SIGKILL.",
)
@option("--family", default="", help="Task definition family.  [default: derived from the command]")
@option("--sandbox", is_flag=True, help="Run untrusted code: no network, a read-only root, its own user.")
@amounts_option(
    "--limit",
    "limits",
    help="Limit of the sandbox: timeout (60 s), processes (64), output (1048576 bytes) or scratch (64 MiB)",
    timeout=TIME,
    output=Size(0, "bytes"),
    scratch=Size(0),
)
@option("--wait", is_flag=True, help="Wait until the tasks have stopped.")
@option("--gang", is_flag=True, help="Place all --count tasks, or none.")
@option("--wait-for-capacity", "queue", is_flag=True, help="Queue tasks that do not fit yet.")
@option(
    "--priority",
    type=click.IntRange(0, 9_999),
    default=0,
    show_default=True,
    help="Priority in the queue; higher goes first.",
)
@option("--owner", default="", help="Owner, for fair sharing of the queue.  [default: your user name]")
@team_option
def run_task(target: AnyTarget, cwd: str, owner: str, cluster_name: str, **params: Any) -> int:
    """Run an image or a command as one or more tasks.

    Without --image, COMMAND runs as a plain process. A container's CPU and memory are limited only by an
    explicit --cpu or --memory. With -i or -t the exit code is the container's, and it ends with this command.

    Exit code 2 if some could not be placed; each instance's reason is printed. With --wait-for-capacity
    they are queued as a job, by priority, and owners take turns. Ctrl-C leaves them in the queue.
    """
    has_terminal = params.pop("tty")
    if is_interactive := params.pop("interactive") or has_terminal:
        if target.as_json:
            raise misuse("--json cannot be combined with -i or -t")
        if has_terminal and not sys.stdin.isatty():
            raise misuse("-t needs a terminal as standard input; for a pipe, use -i")
        params.update(interactive=True, terminal=has_terminal)
    if params["image"]:
        source = click.get_current_context().get_parameter_source
        params = {
            name: value
            for name, value in params.items()
            if name not in ("cpu", "memory") or source(name) is not ParameterSource.DEFAULT
        }
    elif params["command"]:
        cwd = cwd and str(Path(cwd).absolute())
    else:
        raise misuse("Missing argument 'COMMAND...', or --image")
    limits = params.pop("limits")
    if params.pop("sandbox"):
        if cwd:
            raise misuse("--cwd cannot be combined with --sandbox: it has none of the machine's directories")
        params["sandbox"] = limits
    elif limits:
        raise misuse("--limit needs --sandbox")
    params.update(
        cluster=cluster_name,
        working_directory=cwd,
        owner=owner or (getpass.getuser() if params["queue"] else ""),
    )
    run: Json = {"placed": [], "failures": []}

    def on_part(part: Json) -> None:
        if not target.as_json:
            _show_run({**part, "placed": ()} if is_interactive else part)
        for failure in part.pop("failures", ()):
            count = failure.pop("count")
            run["failures"] += [_plain(failure)] * count
        run["placed"] += part.pop("placed", ())
        if "tasks" in part:
            run.setdefault("tasks", []).extend(part.pop("tasks"))
        run.update(part)

    call(target, "synod", "RunCommand", params, waits=params["wait"] or params["queue"], on_part=on_part)
    if is_interactive and run["placed"]:
        return sit_at_task(target, cluster_name, run["placed"][0]["task"], has_terminal)
    rows = run.get("tasks", [])
    if target.as_json:
        emit_json(run | {"tasks": [*map(_plain, rows)]} if "tasks" in run else run)
    elif rows:
        table(COLUMNS, map(_cells, rows), right=NUMBERS)
    if run["placed"] and not target.as_json and sys.stderr.isatty():
        warn(_where_next(run["placed"][0]["task"], is_container="image" in params, has_ended=bool(rows)))
    if codes := {failure["code"] for failure in run["failures"]}:
        return UNAVAILABLE if codes & {"UNKNOWN", "UNAVAILABLE"} else REJECTED
    return DONE if all(map(_has_succeeded, rows)) else FAILED


def _has_succeeded(row: dict[str, Any]) -> bool:
    """A task that was stopped has not, even if it then exited with 0."""
    has_exited = row["stop_code"] in ("", "EssentialContainerExited")
    return has_exited and row["exit_code"] == 0 and row.get("outcome", "SUCCEEDED") == "SUCCEEDED"


@click.command(epilog=examples("synod ps", "synod ps --all", "synod ps --json | jq -r '.tasks[] | .task'"))
@workload_options
@option("--all", "-a", "everything", is_flag=True, help="Include stopped tasks.")
def ps(target: AnyTarget, everything: bool, cluster_name: str) -> None:
    """List tasks."""
    head = {"cluster": cluster_name}

    def on_page(page: Json) -> None:
        head["revision"] = page["revision"]
        add(page["tasks"])

    with Listing("tasks", _plain, COLUMNS, _cells, NUMBERS).open(target.as_json, head) as add:
        params = {"cluster": cluster_name, "include_stopped": everything}
        call(target, "synod", "ListTasks", params, on_part=on_page, prints=True)


@click.command(
    epilog=examples(
        "synod stop 3f2a91                a prefix of the task's id is enough",
        "synod stop 3f2a91 77b0 --wait --reason 'wrong version'",
        "synod stop 3f2a91 --scale-in     its service does not replace it",
    )
)
@workload_options
@click.argument("tasks", nargs=-1, required=True, metavar="TASK…", shell_complete=completing.tasks)
@option("--reason", default="Task stopped by user", help="Reason to record with the task.")
@option("--wait", is_flag=True, help="Wait until they have stopped.")
@option("--scale-in", is_flag=True, help="Lower their service's count by as many, in the same step.")
def stop(
    target: AnyTarget, tasks: tuple[str, ...], reason: str, wait: bool, scale_in: bool, cluster_name: str
) -> None:
    """Stop tasks.

    Sends SIGTERM, then SIGKILL after their stop timeout.
    """
    params = {"cluster": cluster_name, "tasks": tasks, "reason": reason, "wait": wait, "scale_in": scale_in}
    result = call(target, "synod", "StopTasks", params, waits=wait)
    if target.as_json:
        emit_json({"cluster": cluster_name, **result, "tasks": [_plain(row) for row in result["tasks"]]})
    elif wait:
        table(COLUMNS, map(_cells, result["tasks"]), right=NUMBERS)
    else:
        for row in result["tasks"]:
            if row["stopped_at"] is not None:
                click.echo(f"{row['task']} had already stopped")
            elif row["agent_away"]:
                since = away(True, row["agent_away_since"])
                click.echo(f"{row['task'][:SHOWN_TASK]} will stop when its agent reconnects ({since})")
            else:
                click.echo(f"{row['task'][:SHOWN_TASK]} is stopping")


def _where_next(task: str, *, is_container: bool, has_ended: bool) -> str:
    """For somebody who expects ``docker run``'s output."""
    kind = "" if is_container else "without --image this is a plain process; "
    state = "" if has_ended else ", and `synod ps -a` whether it runs"
    return f"{kind}`synod logs {task[:SHOWN_TASK]}` shows its output{state}"


def _show_run(part: Json) -> None:
    for placed in part.get("placed", ()):
        click.echo(f"{placed['task']}  on instance {placed['instance'][:SHOWN_INSTANCE]}")
    reasons = Counter[str]()
    for failure in part.get("failures", ()):
        reasons[failure["reason"]] += failure["count"]
    for reason, number in reasons.items():
        warn(f"{number} task{'s' if number > 1 else ''} not placed: {reason}")


def _cells(row: Json) -> tuple[object, ...]:
    is_stopping = row["desired_status"] == "STOPPED" and row["last_status"] != "STOPPED"
    idle = "idle" if row.get("idle") and not is_stopping else ""
    reasons = dated(row["health_reason"], row["agent_away_since"]), row["reason"], idle
    return (
        row["task"][:SHOWN_TASK],
        "STOPPING" if is_stopping else row["last_status"],
        row["instance"][:SHOWN_INSTANCE],
        mesos_name(row.get("mesos") or {}) or row["definition"],
        row["cpu"],
        row["memory"],
        clock(row["created_at"]),
        "-" if row["exit_code"] is None else row["exit_code"],
        row["health"],
        "; ".join(dict.fromkeys(filter(None, reasons))),
    )


def mesos_name(mesos: Mapping[str, str]) -> str:
    """Name a framework's task or executor, in place of its generated definition; "" for any other task."""
    if not mesos:
        return ""
    own = mesos.get("task_id") or f"executor {mesos.get('executor_id')}"
    return f"{mesos.get('framework') or mesos.get('framework_id')}/{own}"


def dated(reason: str, since: float | None) -> str:
    """Return the reason for a health, with the time since which it holds if that is known."""
    return reason if since is None else f"{reason} since {clock(since)}"


def away(is_away: bool, since: float | None) -> str:
    """Say since when an agent is away, "" where it is not."""
    return dated(AGENT_AWAY, since) if is_away else ""


def _plain(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return fields for programs, without those that say nothing."""
    return {name: value for name, value in fields.items() if value not in (None, "", (), [], {})}
