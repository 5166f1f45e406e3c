"""DescribeAlarmHistory reads the journal on demand; ``cluster.alarms.alarms`` writes the history."""

import json
from collections.abc import Mapping
from math import inf
from typing import Any

from cluster.kinds import Kind
from cluster.records.alarms import AlarmHistoryItem, AlarmState
from cluster.records.events import readable
from journal.client import Journal
from journal.offers import prefix_range
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import acts_on
from synod.api.cloudwatch.alarm_forms import type_of
from synod.api.cloudwatch.alarms import visible
from synod.api.core.calls import Call


@acts_on(
    "AlarmName AlarmTypes AlarmContributorId HistoryItemType StartDate EndDate ScanBy MaxRecords NextToken"
)
async def describe_alarm_history(call: Call[Arns]) -> Mapping[str, Any]:
    types = (
        {} if call.get("AlarmContributorId") else {view.alarm.name: type_of(view) for view in visible(call)}
    )

    def fits(item: AlarmHistoryItem) -> bool:
        is_in_time = call.get("StartDate", -inf) <= item.created_at <= call.get("EndDate", inf)
        return item.name in types and is_in_time and call.get("HistoryItemType") in (None, item.type)

    items = [item for name in types for item in await _items(call.api.journal, name) if fits(item)]
    found, more = call.paginate(
        items,
        lambda item: f"{item.created_at:020.6f} {item.number:012d} {item.name}",
        descending=call.get("ScanBy") != "TimestampAscending",
    )
    return {"AlarmHistoryItems": [_shown(item, types[item.name]) for item in found], **more}


async def _items(journal: Journal, name: str) -> list[AlarmHistoryItem]:
    reply = await journal.scan(*prefix_range(Kind.ALARM_HISTORY.key(name)))
    return [item for _, record in reply.items if (item := readable(AlarmHistoryItem, record.value))]


def _shown(item: AlarmHistoryItem, alarm_type: str) -> dict[str, Any]:
    data: dict[str, Any] = {"type": "Update" if item.number else "Create"}
    if item.old and item.new:
        data = {"oldState": _state(item.old), "newState": _state(item.new)}
    return {
        "AlarmName": item.name,
        "AlarmType": alarm_type,
        "Timestamp": item.created_at,
        "HistoryItemType": str(item.type),
        "HistorySummary": item.summary,
        "HistoryData": json.dumps({"version": "1.0", **data}, separators=(",", ":")),
    }


def _state(state: AlarmState) -> dict[str, str]:
    return {"stateValue": state.value, "stateReason": state.reason}
