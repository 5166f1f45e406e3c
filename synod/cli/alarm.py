"""``synod alarm``: CloudWatch's alarms on metrics."""

import click

from cluster.records.alarms import BUILT_IN
from synod.cli.api_client import target_or_key_options
from synod.cli.client import AnyTarget, Json, call
from synod.cli.options import examples
from synod.cli.output import clock, emit_table, shortened

COLUMNS = ("alarm", "state", "since", "condition", "periods", "actions")


@click.group(epilog=examples("synod alarm list"))
def alarm() -> None:
    """List CloudWatch alarms on metrics.

    Create them with CloudWatch's PutMetricAlarm. For the alarms of journal nodes, see `synod status`.
    """


@alarm.command("list", epilog=examples("synod alarm list --json | jq '.alarms[].reason'"))
@target_or_key_options
def list_alarms(target: AnyTarget) -> None:
    """List alarms on metrics, with their states."""
    result = call(target, "synod", "ListAlarms", {})
    emit_table(target.as_json, result, COLUMNS, map(_cells, result["alarms"]))


def _cells(row: Json) -> tuple[object, ...]:
    if row["name"].startswith(BUILT_IN):
        condition, periods = shortened(row["reason"]), "-"
    elif "rule" in row:
        condition, periods = shortened(" ".join(row["rule"].split())), "-"
    else:
        condition = f"{shortened(row['metric'])} {row['comparison']} {row['threshold']:g}"
        periods = f"{row['datapoints_to_alarm']} of {row['evaluation_periods']} x {row['period_s']} s"
    actions = len(row["actions"]) if row["actions_enabled"] else "disabled"
    return row["name"], row["state"], clock(row["since"]), condition, periods, actions
