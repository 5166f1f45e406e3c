"""``synod queue`` and ``unqueue``: the runs that wait for capacity."""

from __future__ import annotations

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, call
from synod.cli.failures import DONE, FAILED
from synod.cli.options import examples
from synod.cli.output import clock, emit, emit_table, warn


@click.command(epilog=examples("synod queue", "synod queue --json | jq -r '.runs[] | .run'"))
@workload_options
def queue(target: AnyTarget, cluster_name: str) -> None:
    """List the runs that are waiting for capacity.

    They are in the order in which their next tasks will be placed.
    """
    result = call(target, "synod", "ListQueue", {"cluster": cluster_name})
    rows = []
    for run, owner in zip(result["runs"], result["owners"], strict=True):
        placed = len(run.get("placed", ()))
        what = run["run"].rpartition("-")[2], run["priority"], owner, run["taskDefinition"]
        rows.append(
            (*what, f"{placed} of {placed + run['count']}", clock(run["submittedAt"]), run.get("reason", ""))
        )
    document = {"cluster": cluster_name, "revision": result["revision"], "runs": result["runs"]}
    columns = ("run", "priority", "owner", "definition", "placed", "since", "reason")
    emit_table(target.as_json, document, columns, rows, right=("priority",))


@click.command(epilog=examples("synod unqueue 3f2a91aa         tasks already placed keep running"))
@workload_options
@click.argument("runs", nargs=-1, required=True, metavar="RUN…")
def unqueue(target: AnyTarget, runs: tuple[str, ...], cluster_name: str) -> int:
    """Remove runs from the queue.

    Exit code 1 if one is not queued.
    """
    result = call(target, "synod", "DequeueRuns", {"cluster": cluster_name, "runs": runs})
    lines = [f"{name.rpartition('-')[2]} was removed from the queue" for name in result["taken"]]
    emit(target.as_json, {"taken": result["taken"], "missing": list(result["missing"])}, *lines)
    for why in () if target.as_json else result["missing"].values():
        warn(why)
    return FAILED if result["missing"] else DONE
