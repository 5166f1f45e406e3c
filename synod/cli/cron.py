"""``synod cron``: runs tasks and jobs on a schedule."""

import os
from collections.abc import Sequence
from operator import itemgetter
from typing import Any

import click
from click.core import ParameterSource

from journal.util.text import printable
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, call
from synod.cli.failures import misuse
from synod.cli.job_file import submission_params
from synod.cli.options import WholeDuration, examples, option, team_option
from synod.cli.output import emit, emit_table, warn
from synod.cli.tasks import command_options

OVERLAPS = ("allow", "forbid", "replace")
DEADLINE_S_MAX = 366 * 86_400
KEPT = ("timezone", "overlap", "deadline", "count", "cpu", "memory", "team")
"""Options that an update keeps unless they are given. So does --env, together with --env-file."""


@click.group(epilog=examples('synod cron add "0 3 * * *" -- /opt/backup.sh', "synod cron list"))
def cron() -> None:
    """Run tasks and jobs on a schedule.

    A run that is due is queued until there is capacity. Each runs once, however many schedulers there are,
    and none is lost while they are down.
    """


@cron.command(
    epilog=examples(
        'synod cron add "0 3 * * *" --timezone Europe/Berlin -- /opt/backup.sh',
        'synod cron add "rate(5 minutes)" --name probe --overlap forbid -- /opt/probe.sh',
        'synod cron add "cron(0 18 ? * MON-FRI *)" --definition report',
        'synod cron add "@daily" --job nightly.yaml --overlap forbid',
        'synod cron add "at(2030-01-31T03:00:00)" -- /opt/once.sh',
    )
)
@workload_options
@click.argument("expression")
@click.argument("command", nargs=-1)
@option("--name", default="", help="Name of the schedule.  [default: derived from the command]")
@option("--definition", default="", help="Task definition to run instead of a command: FAMILY[:REVISION].")
@option("--job", "job_file", default="", metavar="FILE", help="Job to submit instead; the file is read now.")
@option("--timezone", default="UTC", metavar="ZONE", help="Time zone, such as Europe/Berlin.")
@option(
    "--overlap",
    type=click.Choice(OVERLAPS),
    default="allow",
    help="If the previous run is still active: run both, skip the new one, or stop the old one.",
)
@option(
    "--deadline",
    type=WholeDuration(0, DEADLINE_S_MAX),
    default=3600,
    help="How late a run may start if no scheduler was running; later ones are listed as missed.",
)
@option("--count", type=click.IntRange(1, 200), default=1, help="Tasks per run.")
@command_options
@team_option
def add(
    target: AnyTarget, command: tuple[str, ...], definition: str, job_file: str, cluster_name: str, **how: Any
) -> None:
    """Create or update a schedule.

    Runs COMMAND whenever EXPRESSION is due: five fields as in crontab, or AWS's rate(…), cron(…) or at(…).
    An existing --name is updated: it keeps the options that you do not give, and stays paused if it is.
    """
    if sum(map(bool, (command, definition, job_file))) != 1:
        raise misuse("expected either a command after --, or --definition, or --job")
    source = click.get_current_context().get_parameter_source
    for name, flag in {"environment": "--env", "cpu": "--cpu", "memory": "--memory"}.items():
        is_given = how[name] if name == "environment" else source(name) is not ParameterSource.DEFAULT
        if is_given and not command:
            raise misuse(f"{flag} is for a command: a {'job' if job_file else 'task definition'} has its own")
    defaulted = [name for name in KEPT if source(name) is ParameterSource.DEFAULT]
    if source("environment") is source("env_file") is ParameterSource.DEFAULT:
        defaulted.append("environment")
    if job_file:
        if source("count") is not ParameterSource.DEFAULT:
            raise misuse("--count cannot be combined with --job: its steps have their own")
        params = {name: how[name] for name in ("name", "expression", "timezone", "overlap", "deadline")}
        params |= submission_params(target, cluster_name, job_file, team=how.get("team") or None)
        row = call(
            target, "synod", "PutJobSchedule", {"cluster": cluster_name, "defaulted": defaulted, **params}
        )
    else:
        params = {"cluster": cluster_name, "command": command, "definition": definition, **how}
        row = call(target, "synod", "PutSchedule", params | {"defaulted": defaulted})
        if relative := _relative_script(command):
            warn(
                f"each run starts in an empty directory, without {printable(relative)}:"
                " give its path on the workers, or send files with --job"
            )
    when = f": next at {row['next']}" if row["next"] else " is due now"
    if row["paused"]:
        when = f" stays paused until `synod cron resume {row['name']}`"
    emit(target.as_json, row, f"schedule {row['name']}{when}")


def _relative_script(command: Sequence[str]) -> str | None:
    """Return a command's program or first argument if that is a relative path, as in `bin/x` or `sh x.sh`."""
    for position, word in enumerate([word for word in command if not word.startswith("-")][:2]):
        is_here = os.path.isfile(word)  # noqa: PTH113  (never raises)
        is_path = (is_here or word.startswith("./")) if position else "/" in word
        if is_path and not word.startswith("/"):
            return word
    return None


@cron.command("list", epilog=examples("synod cron list", "synod cron list --json | jq '.schedules[].next'"))
@workload_options
def list_schedules(target: AnyTarget, cluster_name: str) -> None:
    """List schedules, with their next and last runs."""
    result = call(target, "synod", "ListSchedules", {"cluster": cluster_name})
    rows = [row | {"next": "paused"} if row["paused"] else row for row in result["schedules"]]
    cells = itemgetter("name", "expression", "timezone", "runs", "next", "last", "became", "why")
    columns = ("name", "expression", "timezone", "target", "next", "last", "state", "reason")
    emit_table(target.as_json, result, columns, map(cells, rows))


@cron.command(epilog=examples("synod cron runs backup"))
@workload_options
@click.argument("name")
def runs(target: AnyTarget, name: str, cluster_name: str) -> None:
    """List a schedule's recent runs, including missed ones."""
    result = call(target, "synod", "ListRuns", {"cluster": cluster_name, "name": name})
    cells = map(itemgetter("due", "state", "job", "why"), result["runs"])
    emit_table(target.as_json, result, ("due", "state", "job", "reason"), cells)


@cron.command("rm", epilog=examples("synod cron rm backup        tasks that it started keep running"))
@workload_options
@click.argument("name")
def remove(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Delete a schedule."""
    result = call(target, "synod", "DeleteSchedule", {"cluster": cluster_name, "name": name})
    emit(target.as_json, result, f"schedule {name} is deleted")


@cron.command(epilog=examples("synod cron pause backup"))
@workload_options
@click.argument("name")
def pause(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Pause a schedule."""
    _switch(target, name, cluster_name, enabled=False)


@cron.command(epilog=examples("synod cron resume backup"))
@workload_options
@click.argument("name")
def resume(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Resume a paused schedule from its next due time."""
    _switch(target, name, cluster_name, enabled=True)


def _switch(target: AnyTarget, name: str, cluster_name: str, *, enabled: bool) -> None:
    params = {"cluster": cluster_name, "name": name, "enabled": enabled}
    result = call(target, "synod", "EnableSchedule", params)
    done, unchanged = ("is resumed", "was not paused") if enabled else ("is paused", "was already paused")
    emit(target.as_json, result, f"schedule {name} {done if result['changed'] else unchanged}")
