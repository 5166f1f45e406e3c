"""``synod framework``: the Mesos frameworks of a cluster."""

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.options import examples
from synod.cli.output import emit, emit_table

NUMBERS = ("tasks", "executors", "offers", "offered cpu", "offered memory")
COLUMNS = ("framework", "name", "state", "role", *NUMBERS)


@click.group(epilog=examples("synod framework list", "synod framework teardown toil"))
def framework() -> None:
    """List and tear down Mesos frameworks."""


@framework.command("list", epilog=examples("synod framework list --json | jq '.frameworks[].offered'"))
@workload_options
def list_frameworks(target: AnyTarget, cluster_name: str) -> None:
    """List frameworks, with their tasks and resource offers.

    A suppressed framework is connected and wants no offers. A removed one is listed until its tasks have
    stopped.
    """
    result = call(target, "synod", "ListFrameworks", {"cluster": cluster_name})
    emit_table(target.as_json, result, COLUMNS, map(_cells, result["frameworks"]), right=NUMBERS)


@framework.command(epilog=examples("synod framework teardown toil"))
@workload_options
@click.argument("name", metavar="FRAMEWORK")
def teardown(target: AnyTarget, name: str, cluster_name: str) -> None:
    """Remove a framework and stop its tasks.

    FRAMEWORK is its name, its id or a prefix of that. It cannot subscribe again with the same id.
    """
    result = call(target, "synod", "TearDownFramework", {"cluster": cluster_name, "framework": name})
    emit(target.as_json, result, f"framework {result['removed']} is removed, and its tasks are stopping")


def _cells(row: Json) -> tuple[object, ...]:
    own = (row[name] for name in ("id", "name", "state", "role", "tasks", "executors", "offers"))
    return (*own, row["offered"]["cpu"], row["offered"]["memory"])
