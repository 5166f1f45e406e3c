"""The ARNs of rules and of their targets. PURE."""

from __future__ import annotations

import re
from enum import Enum

from api.aws.arns import Arns

NAME = r"[A-Za-z0-9._-]{1,64}"
"""Of a rule, a target and a webhook."""


class Sink(Enum):
    """What a target can be, and the form of its ARN."""

    TASK = r"ecs:[^:]*:\d*:cluster/([A-Za-z0-9_-]{1,255})"
    QUEUE = r"sqs:[^:]*:\d*:([A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo)"
    WEBHOOK = rf"events:[^:]*:\d*:api-destination/({NAME})"


def sink_of(arn: str) -> tuple[Sink | None, str]:
    """Return what an ARN names, and its name; None if it can be no target."""
    for sink in Sink:
        if found := re.fullmatch(f"arn:aws:{sink.value}", arn):
            return sink, found[1]
    return None, ""


def rule_arn(arns: Arns, name: str) -> str:
    return arns.arn("events", f"rule/{name}")


def webhook_arn(arns: Arns, name: str) -> str:
    return arns.arn("events", f"api-destination/{name}")


def bus_arn(arns: Arns) -> str:
    return arns.arn("events", "event-bus/default")
