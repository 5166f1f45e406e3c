"""``synod project``: the Compose projects that ``synod apply`` has made."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import validating
from synod.cli.options import examples, option
from synod.cli.output import clock, emit, emit_table, next_table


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
    """List Compose projects, and take them down."""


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
    """Show a project's services, and what each is doing.

    Without NAME: the project of this folder's Compose file.
    """
    name = _named(name)
    [found] = call(target, "synod", "ListProjects", {"cluster": cluster_name, "name": name})["projects"]
    _show(target, found, [found])
    if not target.as_json:
        columns = ("name", "service", "definition", "running", "desired", "health")
        rows = map(itemgetter(*columns, "health_reason"), found["members"])
        next_table((*columns, "reason"), rows, right=("running", "desired"))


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


def _named(name: str | None) -> str:
    if name == "":
        raise click.UsageError("NAME is empty")
    if name is not None:
        return name
    from synod.cli.compose import usual_project

    with validating(hint="Name the project; `synod project list` lists them."):
        return usual_project()


def _show(target: AnyTarget, document: Json, projects: Sequence[Json]) -> None:
    columns = ("project", "state", "up", "services", "team", "updated", "reason")
    emit_table(target.as_json, document, columns, map(_cells, projects), right=("up", "services"))


def _cells(row: Json) -> tuple[object, ...]:
    counts = sum(each["is_up"] for each in row["members"]), len(row["members"])
    return row["project"], row["state"], *counts, row["team"] or "-", clock(row["updated_at"]), row["failure"]
