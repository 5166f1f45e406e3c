"""``synod cron``: what runs at given times."""

from __future__ import annotations

from typing import Any

import click
from click.core import ParameterSource

from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, call
from synod.cli.common import examples
from synod.cli.failures import misuse
from synod.cli.output import emit_json, table
from synod.cli.tasks import cluster_name_option, pairs

OVERLAPS = ("allow", "forbid", "replace")
DEADLINE_S_MAX = 366 * 86_400


@click.group(epilog=examples('synod cron add "0 3 * * *" -- ./backup.sh', "synod cron list"))
def cron() -> None:
    """Run tasks on a schedule.

    A run that is due is queued until there is capacity. Each runs once, however many schedulers there are,
    and none is lost while they are down.
    """


@cron.command(
    epilog=examples(
        'synod cron add "0 3 * * *" --timezone Europe/Berlin -- ./backup.sh',
        'synod cron add "rate(5 minutes)" --name probe --overlap forbid -- ./probe.sh',
        'synod cron add "cron(0 18 ? * MON-FRI *)" --definition report',
        'synod cron add "at(2030-01-31T03:00:00)" -- ./once.sh',
    )
)
@target_or_key_options
@click.argument("expression")
@click.argument("command", nargs=-1)
@click.option("--name", default="", help="Name of the schedule.  [default: derived from the command]")
@click.option(
    "--definition", default="", help="Task definition to run instead of a command: FAMILY[:REVISION]."
)
@click.option(
    "--timezone", default="UTC", show_default=True, metavar="ZONE", help="Time zone, such as Europe/Berlin."
)
@click.option(
    "--overlap",
    type=click.Choice(OVERLAPS),
    default="allow",
    show_default=True,
    help="If the previous run is still active: run both, skip the new one, or stop the old one.",
)
@click.option(
    "--deadline",
    type=click.IntRange(0, DEADLINE_S_MAX),
    default=3600,
    show_default=True,
    metavar="SECONDS",
    help="How late a run may start if no scheduler was running; later ones are listed as missed.",
)
@click.option("--count", type=click.IntRange(1, 200), default=1, show_default=True, help="Tasks per run.")
@click.option(
    "--cpu", type=click.IntRange(1), default=128, show_default=True, help="CPU units; 1024 is one core."
)
@click.option("--memory", type=click.IntRange(1), default=64, show_default=True, help="MiB.")
@click.option("--env", multiple=True, metavar="NAME=VALUE", help="Environment variable; repeatable.")
@cluster_name_option
def add(
    target: AnyTarget,
    command: tuple[str, ...],
    definition: str,
    env: tuple[str, ...],
    cluster_name: str,
    **how: Any,
) -> None:
    """Create or update a schedule.

    Runs COMMAND whenever EXPRESSION is due: five fields as in crontab, or AWS's rate(…), cron(…) or at(…).
    An existing --name is updated.
    """
    if bool(command) is bool(definition):
        raise misuse("expected either a command after --, or --definition")
    for option in ("env", "cpu", "memory") if definition else ():
        if click.get_current_context().get_parameter_source(option) is not ParameterSource.DEFAULT:
            raise misuse(f"--{option} is for a command: a task definition has its own")
    what = {"command": command, "definition": definition, "environment": pairs(env, "--env")}
    row = call(target, "synod", "PutSchedule", {"cluster": cluster_name, **what, **how})
    if target.as_json:
        emit_json(row)
    else:
        click.echo(f"schedule {row['name']}" + (f": next at {row['next']}" if row["next"] else " is due now"))


@cron.command("list", epilog=examples("synod cron list", "synod cron list --json | jq '.schedules[].next'"))
@target_or_key_options
@cluster_name_option
def list_schedules(target: AnyTarget, cluster_name: str) -> None:
    """List schedules, with their next and last runs."""
    result = call(target, "synod", "ListSchedules", {"cluster": cluster_name})
    if target.as_json:
        emit_json(result)
        return
    rows = [row | {"next": "paused"} if row["paused"] else row for row in result["schedules"]]
    columns = ("name", "expression", "timezone", "runs", "next", "last", "became", "why")
    table(columns, [[row[column] for column in columns] for row in rows])


@cron.command(epilog=examples("synod cron runs backup"))
@target_or_key_options
@click.argument("name")
@cluster_name_option
def runs(target: AnyTarget, name: str, cluster_name: str) -> None:
    """List a schedule's recent runs, including missed ones."""
    result = call(target, "synod", "ListRuns", {"cluster": cluster_name, "name": name})
    if target.as_json:
        emit_json(result)
    else:
        table(("due", "state", "why"), [tuple(row.values()) for row in result["runs"]])


@cron.command("rm", epilog=examples("synod cron rm backup        tasks that it started keep running"))
@target_or_key_options
@click.argument("name")
@cluster_name_option
def remove(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Delete a schedule."""
    result = call(target, "synod", "DeleteSchedule", {"cluster": cluster_name, "name": name})
    if target.as_json:
        emit_json(result)
    else:
        click.echo(f"schedule {name} is deleted")


@cron.command(epilog=examples("synod cron pause backup"))
@target_or_key_options
@click.argument("name")
@cluster_name_option
def pause(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Pause a schedule."""
    _switch(target, name, cluster_name, enabled=False)


@cron.command(epilog=examples("synod cron resume backup"))
@target_or_key_options
@click.argument("name")
@cluster_name_option
def resume(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Resume a paused schedule from its next due time."""
    _switch(target, name, cluster_name, enabled=True)


def _switch(target: AnyTarget, name: str, cluster_name: str, *, enabled: bool) -> None:
    result = call(
        target, "synod", "EnableSchedule", {"cluster": cluster_name, "name": name, "enabled": enabled}
    )
    if target.as_json:
        emit_json(result)
    elif result["changed"]:
        click.echo(f"schedule {name} is {'resumed' if enabled else 'paused'}")
    else:
        click.echo(f"schedule {name} {'was not paused' if enabled else 'was paused already'}")
