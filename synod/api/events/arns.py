"""The ARNs of rules and of their targets. PURE."""

import re
from enum import Enum

from cluster.arn import name_in
from cluster.records.events import DEFAULT_BUS, TargetPayer
from synod.api.aws.arns import Arns

NAME = r"[A-Za-z0-9._-]{1,64}"
"""Of a bus, a rule, a target and a webhook."""


class Sink(Enum):
    """What a target can be: the service of its ARN, the prefix of the resource, and the form of the name."""

    TASK = "ecs", "cluster/", r"[A-Za-z0-9_-]{1,255}"
    QUEUE = "sqs", "", r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo"
    WEBHOOK = "events", "api-destination/", rf"{NAME}(/[0-9a-f-]{{36}})?"
    TEMPLATE = "synod", "job-template/", r"[A-Za-z0-9_-]{1,255}/[A-Za-z0-9_-]{1,255}"
    JOB_QUEUE = "batch", "job-queue/", r"[A-Za-z0-9_-]{1,128}"


def sink_of(arn: str) -> tuple[Sink | None, str]:
    """Return the kind of target that an ARN names, and its name; None if it is not a target."""
    for sink in Sink:
        service, prefix, form = sink.value
        if (name := name_in(arn, service, prefix)) and re.fullmatch(form, name):
            return sink, name
    return None, ""


def cluster_of_target(arn: str, payer: TargetPayer) -> str:
    """Return the cluster in which a target starts tasks; "" if it starts none."""
    sink, name = sink_of(arn)
    return name.partition("/")[0] if sink in (Sink.TASK, Sink.TEMPLATE) else payer.cluster


def rule_arn(arns: Arns, name: str) -> str:
    return arns.arn("events", f"rule/{name}")


def webhook_arn(arns: Arns, name: str) -> str:
    return arns.arn("events", f"api-destination/{name}")


def template_arn(arns: Arns, cluster: str, name: str) -> str:
    return arns.arn("synod", f"job-template/{cluster}/{name}")


def connection_arn(arns: Arns, name: str) -> str:
    return arns.arn("events", f"connection/{name}")


def bus_arn(arns: Arns, name: str) -> str:
    return arns.arn("events", f"event-bus/{name}")


def bus_in(arn: str) -> str | None:
    return name_in(arn, "events", "event-bus/")


def bus_named(name_or_arn: str | None) -> str:
    return (bus_in(name_or_arn) or name_or_arn) if name_or_arn else DEFAULT_BUS
