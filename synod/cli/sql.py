"""``synod sql``: SQL queries on the cluster's state."""

import click

from cluster.reports.sql import TABLES, SqlInvalid, query
from synod.cli.common import Target, load_state, target_options
from synod.cli.failures import validating
from synod.cli.options import examples
from synod.cli.output import Listing, emit_table


@click.command(
    epilog=examples(
        "synod sql                                       list the tables and columns",
        "synod sql 'select zone, sum(cpu_left) from instances group by zone'",
        "synod sql \"select id, reason from tasks where last_status = 'STOPPED' and exit_code <> 0\"",
        "synod sql --json 'select name, desired, running from services where running < desired'",
    )
)
@target_options
@click.argument("statement", required=False)
def sql(target: Target, statement: str | None) -> None:
    """Query the cluster's state with SQL.

    Runs one SELECT on a read-only SQLite copy of one revision. Times are seconds since the epoch:
    datetime(created_at, 'unixepoch').
    """
    if statement is None:
        rows = [(name, ", ".join(columns)) for name, columns in TABLES.items()]
        emit_table(
            target.as_json, {name: dict(it) for name, it in TABLES.items()}, ("table", "columns"), rows
        )
        return
    state = load_state(target)
    with validating(only=SqlInvalid):
        answer = query(state, statement)
    listing = Listing[list[object]](
        "rows", list, answer.columns, lambda row: ["" if it is None else it for it in row]
    )
    with listing.open(target.as_json, {"revision": answer.at, "columns": list(answer.columns)}) as add:
        add([_shown(value) for value in row] for row in answer.rows)


def _shown(value: object) -> object:
    """Return a value that JSON has: SQL can make bytes."""
    return value.hex() if isinstance(value, bytes) else value
