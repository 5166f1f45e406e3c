"""``synod queue`` and ``unqueue``: what waits for capacity."""

import re

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.failures import DONE, FAILED
from synod.cli.options import examples
from synod.cli.output import clock, emit, emit_table, next_table, warn
from synod.cli.tasks import SHOWN_INSTANCE


@click.command(epilog=examples("synod queue", "synod queue --json | jq -r '.runs[] | .run'"))
@workload_options
def queue(target: AnyTarget, cluster_name: str) -> None:
    """List the runs, jobs and services that are waiting, and why.

    They are in the order in which their next tasks will be placed. Room that is held for them follows.
    """
    result = call(target, "synod", "ListQueue", {"cluster": cluster_name})
    rows = [
        (
            *(row[name] for name in ("name", "priority", "team", "owner", "definition")),
            f"{row['begun']} of {row['total']}",
            clock(row["submitted_at"]) if row["submitted_at"] else "",
            row["reason"],
        )
        for row in result["waiting"]
    ]
    columns = ("run", "priority", "team", "owner", "definition", "placed", "since", "reason")
    emit_table(target.as_json, {"cluster": cluster_name, **result}, columns, rows, right=("priority",))
    if result["holds"] and not target.as_json:
        held = ("held on", "for", "tasks", "cpu", "memory", "until")
        next_table(held, map(_hold_cells, result["holds"]), right=("tasks", "cpu", "memory"))


def _hold_cells(hold: Json) -> tuple[object, ...]:
    tasks, until = hold["tasks"], "preempted tasks stop" if hold.get("preempts") else "tasks there finish"
    if re.fullmatch("framework/[^/]+", hold["claimant"]):
        until = "it answers the resource offer"
    sizes = tasks * hold["cpu"], tasks * hold["memory"]
    return hold["instance"][:SHOWN_INSTANCE], hold["claimant"], tasks, *sizes, until


@click.command(epilog=examples("synod unqueue 3f2a91aa         tasks already placed keep running"))
@workload_options
@click.argument("runs", nargs=-1, required=True, metavar="RUN…")
def unqueue(target: AnyTarget, runs: tuple[str, ...], cluster_name: str) -> int:
    """Remove runs or jobs from the queue.

    RUN is a run or a job that `synod queue` shows (without /STEP), or the end of its name.
    Exit code 1 if one is not queued.
    """
    result = call(target, "synod", "DequeueRuns", {"cluster": cluster_name, "runs": runs})
    lines = [f"{name} was removed from the queue" for name in result["taken"].values()]
    emit(target.as_json, {"taken": list(result["taken"]), "missing": list(result["missing"])}, *lines)
    for why in () if target.as_json else result["missing"].values():
        warn(why)
    return FAILED if result["missing"] else DONE
