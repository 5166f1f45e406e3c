"""The rule of ``synod webhook add --alarms``: built-in alarms as messages in Slack's format. PURE."""

import html
import json

from cluster.kinds import digest
from cluster.records.alarms import BUILT_IN
from cluster.records.events import Rule

RULE_PREFIX = "synod.alarms."
_PATTERN = {
    "source": ["aws.cloudwatch"],
    "detail": {
        "alarmName": [{"prefix": BUILT_IN}],
        "$or": [{"state": {"value": ["ALARM"]}}, {"previousState": {"value": ["ALARM"]}}],
    },
}
_MESSAGE = {
    "InputPathsMap": {
        "name": "$.detail.alarmName",
        "state": "$.detail.state.value",
        "why": "$.detail.state.reason",
    },
    "InputTemplate": '{"text": "<state> <name>: <why>"}',
}


def rule_name(webhook: str) -> str:
    name = RULE_PREFIX + webhook
    return name if len(name) <= 64 else f"{name[:47]}-{digest(name)[:16]}"


def rule_for(webhook: str, arn: str, now: float) -> Rule:
    return Rule(
        name=rule_name(webhook),
        pattern=json.dumps(_PATTERN),
        description=f"Sends built-in alarms to webhook {webhook}",
        targets={"chat": {"Id": "chat", "Arn": arn, "InputTransformer": _MESSAGE}},
        created_at=now,
    )


def escaped(message: str) -> str:
    """Keep a task's error from becoming a link or a mention. JSON's own syntax has no &, < or >."""
    return html.escape(message, quote=False)
