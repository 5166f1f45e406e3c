"""``synod service``: create, inspect and change services."""

from collections.abc import Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any

import click

from journal.util.text import printable
from synod.cli import autoscale, completing, service_options
from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import DONE, FAILED, CommandFailed, misuse
from synod.cli.habits import ImageOrCommand, Synonyms
from synod.cli.options import examples, option, wait_option
from synod.cli.output import clock, emit, emit_table, next_table, warn
from synod.cli.tasks import SHOWN_TASK, dated

EVENTS_SHOWN = 10

existing = click.argument("name", shell_complete=completing.services)


@click.group(
    cls=Synonyms,
    epilog=examples(
        "synod service create web --image nginx --port 80 --expose 8080 --count 3",
        "synod service update web --image nginx:1.27",
        "synod service list",
        "synod service show web",
        "synod service scale web 5 --wait",
        "synod service autoscale web --min 2 --max 20 --cpu 60",
        "synod service restart web --wait       replace all tasks in a rolling deployment",
        "synod service rollback web --wait      to the last version that was rolled out completely",
        "synod service rm web --force",
        "",
        "`synod apply` creates services from Compose files and ECS's JSON.",
    ),
)
def service() -> None:
    """Create, update, scale and roll back services."""


service.add_command(autoscale.autoscale)


@service.command(
    cls=ImageOrCommand,
    epilog=examples(
        "synod service create web --image nginx --port 80 --expose 8080 --count 3",
        "synod service create db --image postgres:17 -p 5432:5432 -v pgdata:/var/lib/postgresql/data \\",
        "    --secret POSTGRES_PASSWORD=db-password --health-cmd pg_isready",
        "synod service create worker --image shop:7 --env QUEUE=mail -- ./worker --verbose",
        "synod service create clock --count 3 -- sh -c 'while date; do sleep 5; done'",
    ),
)
@click.argument("name")
@click.argument("command", nargs=-1)
@option("--image", help="Container image, such as nginx:1.27.")
@service_options.creating
@service_options.common
@workload_options
def create(target: AnyTarget, name: str, detach: bool, cluster_name: str, **given: Any) -> None:
    """Run an image or a command as a service.

    COMMAND replaces the image's. Without --image it runs as a plain process, which for --port 80 must listen
    at $SYNOD_PORT_80.

    Waits until all tasks are healthy, and prints the URL of each route. Exit code 1 if they keep failing;
    the service stays, so that you can read its logs and update it.
    """
    if given["image"] is None and given["workdir"]:
        given["workdir"] = str(Path(given["workdir"]).absolute())
    params = {"cluster": cluster_name, "name": name, "wait": not detach, **service_options.to_create(given)}
    early: Json = {}
    result = call(target, "synod", "CreateService", params, waits=not detach, on_part=early.update)
    _deployed(target, result | early, detach)


@service.command(
    epilog=examples(
        "synod service update web --image nginx:1.27",
        "synod service update web --env LEVEL=debug --env-rm TRACE --memory 512 --count 5",
        "synod service update worker -- ./worker --quiet",
        "synod service update web --image shop:2 --before './manage migrate' --canary 10",
        "synod service update web --force         pull the same tag again",
    )
)
@existing
@click.argument("command", nargs=-1)
@option("--image", help="Container image.")
@service_options.common
@service_options.updating
@workload_options
def update(target: AnyTarget, name: str, detach: bool, cluster_name: str, **given: Any) -> None:
    """Change a service in a rolling deployment.

    Whatever is not named stays as it is, however the service was created. Waits until all new tasks are
    healthy. Exit code 1 if they keep failing; the old ones then keep running.
    """
    if not (changes := service_options.to_update(given)):
        raise misuse("nothing to update: give an option such as --image, or --force")
    params = {"cluster": cluster_name, "name": name, "wait": not detach, **changes}
    result = call(target, "synod", "EditService", params, waits=not detach)
    _deployed(target, result, detach)


def _deployed(target: AnyTarget, result: Json, detach: bool) -> None:
    row, url = result["service"], result.get("url", "")
    if result["failure"]:
        if result.get("log") and not target.as_json:
            warn("\n  | ".join(["the last lines of a task that failed:", *map(printable, result["log"])]))
        raise CommandFailed(result["failure"], hint=result.get("hint", ""))
    line = f"service {row['service']}: {row['running']} of {row['desired']} tasks run {row['definition']}"
    if detach:
        line = f"service {row['service']}: deploying {row['definition']}"
    if row.get("awaits"):
        line = f"service {row['service']}: {row['awaits']}"
    urls = result["urls"] if url else []
    emit(target.as_json, row | ({"url": url, "urls": urls} if url else {}), line, *urls)


@service.command("list", epilog=examples("synod service list --json | jq -r '.services[] | .service'"))
@workload_options
@option("--all", "-a", "everything", is_flag=True, help="Include deleted services.")
def list_(target: AnyTarget, everything: bool, cluster_name: str) -> None:
    """List services, with their running and desired counts."""
    result = call(target, "synod", "ListServices", {"cluster": cluster_name, "include_inactive": everything})
    _show(target, result, result["services"])


@service.command(epilog=examples("synod service show web", "synod service show web --json | jq '.events'"))
@workload_options
@existing
def show(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Show a service's deployments, tasks and recent events."""
    result = call(target, "synod", "DescribeService", {"cluster": cluster_name, "name": name})
    _show(target, result, [result])
    if target.as_json:
        return
    columns = ("deployment", "definition", "state", "running", "pending", "failed", "created", "reason")
    rows = [each | {"created": clock(each["created_at"])} for each in result["deployments"]]
    next_table(columns, map(itemgetter(*columns), rows), right=("running", "pending", "failed"))
    if result["tasks"]:
        click.echo(
            f"\nTasks (`synod ps` has more): {' '.join(task[:SHOWN_TASK] for task in result['tasks'])}"
        )
    if scaling := result.get("scaling"):
        click.echo(f"\nIt {autoscale.summary(scaling)}.")
        autoscale.show_policies(scaling)
    if events := result["events"][:EVENTS_SHOWN]:
        next_table(("time", "event"), [(clock(event["at"]), event["message"]) for event in events])
    for warning in result.get("warnings", ()):
        warn(printable(f"warning: {warning}"))


@service.command(epilog=examples("synod service scale web 5", "synod service scale web 0 --wait"))
@workload_options
@existing
@click.argument("count", type=click.IntRange(0))
@wait_option
def scale(target: AnyTarget, name: str, count: int, wait: bool, cluster_name: str) -> int:
    """Set a service's desired count."""
    return _update(target, "UpdateService", cluster_name, name, wait, changes={"desiredCount": count})


@service.command(epilog=examples("synod service restart web --wait"))
@workload_options
@existing
@wait_option
def restart(target: AnyTarget, name: str, wait: bool, cluster_name: str) -> int:
    """Replace a service's tasks in a rolling deployment."""
    return _update(target, "UpdateService", cluster_name, name, wait, changes={"forceNewDeployment": True})


@service.command(
    epilog=examples("synod service rollback web --wait", "synod service rollback web --to web:3")
)
@workload_options
@existing
@option(
    "--to",
    "definition",
    metavar="FAMILY:REVISION",
    help="The task definition to run.  [default: that of the newest deployment whose tasks became healthy]",
)
@wait_option
def rollback(target: AnyTarget, name: str, definition: str | None, wait: bool, cluster_name: str) -> int:
    """Roll back a service.

    The previous task definition and its image digests come from the journal's history. If that is
    compacted, name the definition with --to.
    """
    return _update(target, "RollBackService", cluster_name, name, wait, to=definition)


@service.command(epilog=examples("synod service promote web --wait"))
@workload_options
@existing
@wait_option
def promote(target: AnyTarget, name: str, wait: bool, cluster_name: str) -> int:
    """Give a canary all requests, and stop the old release."""
    return _update(target, "PromoteService", cluster_name, name, wait)


@service.command(epilog=examples("synod service rm web --force --wait"))
@workload_options
@click.argument("names", nargs=-1, required=True, metavar="NAME…", shell_complete=completing.services)
@option("--force", is_flag=True, help="Delete even if the desired count is not 0; tasks are stopped.")
@wait_option
def rm(target: AnyTarget, names: tuple[str, ...], force: bool, wait: bool, cluster_name: str) -> None:
    """Delete services, and the routes that were created with them.

    A route with a --host stays reserved, and so does a port that only `synod expose` has routed. Exit code 2
    if a desired count is not 0.
    """
    params = {"cluster": cluster_name, "names": names, "force": force, "wait": wait}
    result = call(target, "synod", "DeleteServices", params, waits=wait)
    _show(target, result, result["services"])


def _update(target: AnyTarget, operation: str, cluster: str, name: str, wait: bool, **more: object) -> int:
    """Change a service and show it. Exit code 1 if the deployment that was waited for fails."""
    params = {"cluster": cluster, "name": name, "wait": wait, "quiet": target.as_json, **more}
    result = call(target, "synod", operation, params, waits=wait)
    _show(target, result["service"], [result["service"]])
    if result["failure"]:
        warn(result["failure"])
    return FAILED if result["failure"] else DONE


def _show(target: AnyTarget, document: Json, services: Sequence[Json]) -> None:
    columns = ("service", "status", "definition", "running", "desired", "pending", "deployment", "created")
    emit_table(
        target.as_json, document, (*columns, "health", "reason"), map(_cells, services), right=columns[3:6]
    )


def _cells(row: Json) -> tuple[object, ...]:
    state = row["deployments"][0]["state"] if row["deployments"] else "-"
    first = itemgetter("service", "status", "definition", "running", "desired", "pending")(row)
    reason = dated(row["health_reason"], row["health_since"])
    return (*first, state, clock(row["created_at"]), row["health"], reason)
