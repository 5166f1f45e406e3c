"""``synod project``: the Compose projects that ``synod apply`` has made."""

from collections.abc import Sequence
from operator import itemgetter

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import CommandFailed, validating
from synod.cli.options import examples, option
from synod.cli.output import clock, emit, emit_table, next_table
lazy from synod.cli.apply_report import Report, show_log, steps_in
lazy from synod.cli.compose import usual_project


@click.group(
    epilog=examples(
        "synod project list",
        "synod project show shop",
        "synod project down shop       its volumes stay",
        "",
        "Create and update projects with `synod apply`.",
    )
)
def project() -> None:
    """List, roll back and take down Compose projects."""


@project.command("list", epilog=examples("synod project list --json | jq -r '.projects[] | .project'"))
@workload_options
def list_(target: AnyTarget, cluster_name: str) -> None:
    """List projects, and whether each is up."""
    result = call(target, "synod", "ListProjects", {"cluster": cluster_name})
    _show(target, result, result["projects"])


@project.command(epilog=examples("synod project show shop"))
@workload_options
@click.argument("name", required=False)
def show(target: AnyTarget, name: str | None, cluster_name: str) -> None:
    """Show a project's services, what each is doing, and its releases.

    Without NAME: the project of this folder's Compose file.
    """
    name = _named(name)
    [found] = call(target, "synod", "ListProjects", {"cluster": cluster_name, "name": name})["projects"]
    _show(target, found, [found])
    if not target.as_json:
        columns = ("name", "service", "definition", "running", "desired", "health")
        rows = map(itemgetter(*columns, "health_reason"), (*found["members"], *found["outgoing"]))
        next_table((*columns, "reason"), rows, right=("running", "desired"))
        if releases := found["releases"]:
            next_table(("release", "state", "applied", "definitions"), map(_release_cells, releases))


@project.command(epilog=examples("synod project down shop"))
@workload_options
@click.argument("name", required=False)
@option("--wait/--no-wait", default=True, help="Wait until its tasks have stopped.")
def down(target: AnyTarget, name: str | None, wait: bool, cluster_name: str) -> None:
    """Delete a project and its services.

    Its volumes stay: applying the file again finds the data. Without NAME: the project of this folder's
    Compose file.
    """
    name = _named(name)
    params = {"cluster": cluster_name, "name": name, "wait": wait}
    result = call(target, "synod", "DeleteProject", params, waits=wait)
    removed = [f"service {each}: removed" for each in result["services"]]
    emit(target.as_json, result, "\n".join([*removed, f"project {name}: removed; its volumes stay"]))


@project.command(
    epilog=examples("synod project rollback shop --wait", "synod project rollback --to 3 --dry-run")
)
@workload_options
@click.argument("name", required=False)
@option(
    "--to",
    type=click.IntRange(1),
    metavar="RELEASE",
    help="Its number in `synod project show`.  [default: the previous release]",
)
@option("--dry-run", is_flag=True, help="Show what would change, without changing it.")
@option("--wait", is_flag=True, help="Wait until all is up; exit code 1 if one fails.")
def rollback(
    target: AnyTarget, name: str | None, to: int | None, dry_run: bool, wait: bool, cluster_name: str
) -> None:
    """Return all services to an earlier release.

    They get the images and files that they ran then. Data is not rolled back. A second rollback goes further
    back. Without NAME: the project of this folder's Compose file.
    """
    params, report = {"cluster": cluster_name, "name": _named(name)}, Report(dry_run, target.as_json)
    asked = {**params, "dry_run": dry_run} | ({} if to is None else {"to": to})
    result = call(target, "synod", "RollBackProject", asked, waits=not dry_run)
    report.note(result["notes"])
    for step in steps_in(result, ""):
        report.add(step, step.name)
    if release := result.get("release"):
        report.document["release"] = release
        if not target.as_json:
            click.echo(
                f"project {params['name']}: {'to return to' if dry_run else 'back at'} release {release}"
            )
    outcome = call(target, "synod", "WaitProject", params, waits=True) if wait and not dry_run else {}
    emit(target.as_json, report.document)
    if failure := outcome.get("failure"):
        show_log(outcome, target.as_json)
        raise CommandFailed(f"project {params['name']} is not up: {failure}")


def _named(name: str | None) -> str:
    if name == "":
        raise click.UsageError("NAME is empty")
    if name is not None:
        return name

    with validating(hint="Name the project; `synod project list` lists them."):
        return usual_project()


def _show(target: AnyTarget, document: Json, projects: Sequence[Json]) -> None:
    columns = ("project", "state", "up", "services", "team", "updated", "reason")
    emit_table(target.as_json, document, columns, map(_cells, projects), right=("up", "services"))


def _release_cells(row: Json) -> tuple[object, ...]:
    applied = clock(row["applied_at"]) if row["applied_at"] else "-"
    return row["release"], row["state"] or "-", applied, " ".join(row["definitions"].values())


def _cells(row: Json) -> tuple[object, ...]:
    counts = sum(each["is_up"] for each in row["members"]), len(row["members"])
    return row["project"], row["state"], *counts, row["team"] or "-", clock(row["updated_at"]), row["failure"]
