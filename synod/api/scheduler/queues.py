"""Queues as a schedule's target, and for its dead letters."""

import re
from collections.abc import Mapping
from typing import Any

from cluster.messages.records import queue_key
from cluster.records.schedules import ScheduledMessage
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.core.calls import Call
from synod.api.events.arns import Sink, sink_of
from synod.api.events.targets import dead_letter_arn
from synod.api.sqs.contents import checked_text


def named_by(target: Mapping[str, Any]) -> list[str]:
    arns = (target.get("Arn", ""), dead_letter_arn(target))
    return [name for sink, name in map(sink_of, arns) if sink is Sink.QUEUE]


async def require(call: Call[Arns]) -> None:
    """Raise ``ApiError`` unless the queues of the call's target exist."""
    for name in named_by(call.get("Target")):
        if not await call.api.journal.get(queue_key(name)):
            raise invalid(f"Target: queue {name} does not exist.")


def message_of(target: Mapping[str, Any]) -> ScheduledMessage | None:
    """Return what to send where the target is a queue. Raises ``ApiError``."""
    sink, name = sink_of(target["Arn"])
    if sink is not Sink.QUEUE:
        return None
    group = (target.get("SqsParameters") or {}).get("MessageGroupId") or ""
    if name.endswith(".fifo") and not group:
        raise invalid("Target.SqsParameters.MessageGroupId is required for a FIFO queue.")
    if not re.fullmatch(r"[!-~]*", group):
        raise invalid("Target.SqsParameters.MessageGroupId must be letters, digits and punctuation marks.")
    return ScheduledMessage(queue=name, body=_body(target), group=group)


def dead_letter_of(target: Mapping[str, Any], schedule_arn: str) -> ScheduledMessage | None:
    """Return what to send of a run that cannot be started. Raises ``ApiError``."""
    if not dead_letter_arn(target):
        return None
    sink, name = sink_of(dead_letter_arn(target))
    if sink is not Sink.QUEUE or name.endswith(".fifo"):
        raise invalid("Target.DeadLetterConfig.Arn must name a standard SQS queue.")
    attributes = {
        "SCHEDULE_ARN": schedule_arn,
        "TARGET_ARN": target["Arn"],
        "SCHEDULED_TIME": "<aws.scheduler.scheduled-time>",
        "EXECUTION_ID": "<aws.scheduler.execution-id>",
    }
    return ScheduledMessage(queue=name, body=_body(target), attributes=attributes)


def _body(target: Mapping[str, Any]) -> str:
    try:
        return checked_text(target["Input"] or "{}", "Target.Input")
    except ApiError as error:
        raise invalid(error.message) from None
