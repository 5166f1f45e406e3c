"""``synod queue`` and ``unqueue``: the runs that wait for capacity."""

from __future__ import annotations

import click

from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, call
from synod.cli.common import examples
from synod.cli.failures import DONE, FAILED
from synod.cli.output import emit_json, table
from synod.cli.tasks import clock, cluster_name_option


@click.command(epilog=examples("synod queue", "synod queue --json | jq -r '.runs[] | .run'"))
@target_or_key_options
@cluster_name_option
def queue(target: AnyTarget, cluster_name: str) -> None:
    """List the runs that are waiting for capacity.

    They are in the order in which their next tasks will be placed.
    """
    result = call(target, "synod", "ListQueue", {"cluster": cluster_name})
    if target.as_json:
        emit_json({"cluster": cluster_name, "revision": result["revision"], "runs": result["runs"]})
        return
    rows = []
    for run, owner in zip(result["runs"], result["owners"], strict=True):
        placed = len(run.get("placed", ()))
        what = run["run"].rpartition("-")[2], run["priority"], owner, run["taskDefinition"]
        rows.append(
            (*what, f"{placed} of {placed + run['count']}", clock(run["submittedAt"]), run.get("reason", ""))
        )
    table(
        ("run", "priority", "owner", "definition", "placed", "since", "why it waits"),
        rows,
        right=("priority",),
    )


@click.command(epilog=examples("synod unqueue 3f2a91aa         tasks already placed keep running"))
@target_or_key_options
@click.argument("runs", nargs=-1, required=True, metavar="RUN…")
@cluster_name_option
def unqueue(target: AnyTarget, runs: tuple[str, ...], cluster_name: str) -> int:
    """Remove runs from the queue.

    Exit code 1 if one is not queued.
    """
    result = call(target, "synod", "DequeueRuns", {"cluster": cluster_name, "runs": runs})
    if target.as_json:
        emit_json({"taken": result["taken"], "missing": list(result["missing"])})
    else:
        for name in result["taken"]:
            click.echo(f"{name.rpartition('-')[2]} is out of the queue")
        for why in result["missing"].values():
            click.echo(f"synod: {why}", err=True)
    return FAILED if result["missing"] else DONE
