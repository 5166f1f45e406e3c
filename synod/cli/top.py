"""``synod top``: what tasks, services, teams and machines use, now or in the past day."""

import click

from synod.cli.api_client import workload_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.options import examples, option, parse_since, since_option
from synod.cli.output import emit_table, warn
from synod.cli.tasks import SHOWN_INSTANCE, SHOWN_TASK

MISSING_SHOWN = 5
USE = ("cpu", "cpu %", "memory", "memory %")
PEAKS = ("cpu peak", "memory peak")
NUMBERS = ("tasks", *USE, *PEAKS, "cpu reserved", "memory reserved")
COLUMNS = {
    "tasks": ("task", "of", "team", "instance", *USE, *PEAKS),
    "services": ("service", "team", "tasks", *USE),
    "teams": ("team", "tasks", *USE, "cpu reserved", "memory reserved"),
    "machines": ("instance", "tasks", *USE, "cpu reserved", "memory reserved"),
}


@click.command(
    epilog=examples(
        "synod top                        tasks, in the last 10 seconds",
        "synod top services --since 1h    averages over the last hour",
        "synod top --at 2026-01-31T03:15  what ran then, even if it has ended since",
    )
)
@workload_options
@click.argument("view", type=click.Choice(list(COLUMNS), case_sensitive=False), default="tasks")
@since_option("Shows averages from then on.")
@option("--at", "at_ms", type=parse_since, metavar="TIME", help="A past time; with --since, the end.")
@option("--limit", type=click.IntRange(1, 10_000), default=100, metavar="N", help="Most rows to show.")
def top(target: AnyTarget, cluster_name: str, view: str, **given: int | None) -> None:
    """Show the CPU and memory that tasks, services, teams or machines use.

    CPU is in units (1024 is one core) and memory in MiB. Percentages are of what is reserved; for a machine,
    of what it offers. Agents keep a day. If one does not answer, a warning says so.
    """
    params = {name: value for name, value in given.items() if value is not None}
    result = call(target, "synod", "GetUsage", {"cluster": cluster_name, "view": view, **params})
    rows = [[cells[name] for name in COLUMNS[view]] for cells in map(_cells, result[view])]
    emit_table(target.as_json, result, COLUMNS[view], rows, right=NUMBERS)
    missing = sorted(result["missing"].items())
    for instance, why in missing[:MISSING_SHOWN]:
        warn(f"incomplete: instance {instance[:SHOWN_INSTANCE]} is left out: {why}")
    if missing[MISSING_SHOWN:]:
        warn(f"incomplete: so are {len(missing) - MISSING_SHOWN} more")
    if result["omitted"] and not target.as_json:
        warn(f"{result['omitted']} more use less CPU: raise --limit to see them")


def _cells(row: Json) -> dict[str, str]:
    cells = {
        "task": row["name"][:SHOWN_TASK],
        "of": row["service"] or row["family"],
        "service": row["name"],
        "team": row["team"] or "(operator)",
        "instance": row["instance"][:SHOWN_INSTANCE],
        "tasks": f"{row['tasks']:.1f}".removesuffix(".0"),
    }
    for name in ("cpu", "memory"):
        whole = row[f"{name}_offered"] or row[f"{name}_reserved"]
        cells[name] = f"{row[name]:.0f}"
        cells[f"{name} %"] = f"{100 * row[name] / whole:.0f}" if whole else ""
        cells[f"{name} peak"] = f"{row[f'{name}_max'] or 0:.0f}"
        cells[f"{name} reserved"] = f"{row[f'{name}_reserved']:.0f}"
    return cells
