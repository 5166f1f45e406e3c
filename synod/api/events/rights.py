"""Permissions for each EventBridge operation. Putting a target requires those of the target's action."""

from collections.abc import Iterator, Mapping

from cluster.records.events import DEFAULT_BUS, bus_of
from synod.api.auth.policy.needs import Need, by_action
from synod.api.batch import as_target as batch
from synod.api.core.calls import Needs
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.as_target import needs_of
from synod.api.ecs.calls import Call
from synod.api.events import buses
from synod.api.events.arns import (
    Sink,
    bus_arn,
    bus_in,
    bus_named,
    connection_arn,
    rule_arn,
    sink_of,
    webhook_arn,
)
from synod.api.events.store import rule_name
from synod.api.events.targets import dead_letter_arn
from synod.api.events.templates import needs_of_template
from synod.api.stream.route import to_read_bus


def on_rule(call: Call) -> Iterator[Need]:
    yield Need(f"events:{call.operation}", rule_arn(call.arns, rule_name(call)))


def on_matching(call: Call) -> Iterator[Need]:
    """A rule shows its author the events of its bus. For the default bus, see ``store.confined``."""
    yield from on_rule(call)
    if (bus := bus_of(rule_name(call))) != DEFAULT_BUS:
        yield to_read_bus(call.arns, bus)


def on_targets(call: Call) -> Iterator[Need]:
    yield from on_matching(call)
    for target in call.get("Targets"):
        sink, name = sink_of(target["Arn"])
        if sink is Sink.TASK:
            yield from needs_of(call, target)
        elif sink is Sink.TEMPLATE:
            yield from needs_of_template(call, name)
        elif sink is Sink.JOB_QUEUE:
            yield from batch.needs_of(call, target)
        for sink, name in map(sink_of, (target["Arn"], dead_letter_arn(target))):
            if sink is Sink.QUEUE:
                yield Need("sqs:SendMessage", call.arns.arn("sqs", name))
            elif sink is Sink.WEBHOOK:
                yield Need("events:InvokeApiDestination", webhook_arn(call.arns, name))


def on_bus(call: Call) -> Iterator[Need]:
    yield Need(f"events:{call.operation}", bus_arn(call.arns, buses.name_of(call)))


def on_entries(call: Call) -> Iterator[Need]:
    for bus in sorted({bus_named(entry.get("EventBusName")) for entry in call.get("Entries")}):
        yield Need("events:PutEvents", bus_arn(call.arns, bus))


def on_tagged(call: Call) -> Iterator[Need]:
    return on_bus(call) if bus_in(call.get("ResourceARN")) else on_rule(call)


def on_connection(call: Call) -> Iterator[Need]:
    yield Need(f"events:{call.operation}", connection_arn(call.arns, call.get("Name")))


def as_administrator(call: Call) -> Iterator[Need]:
    """These calls decide where the API's machines send requests, and with whose credentials."""
    yield from on_connection(call) if call.operation.endswith("Connection") else on_webhook(call)
    yield Need("*")


def on_webhook(call: Call) -> Iterator[Need]:
    yield Need(f"events:{call.operation}", webhook_arn(call.arns, call.get("Name")))


RIGHTS: Mapping[str, Needs[EcsArns]] = {
    "PutRule": on_matching,
    **dict.fromkeys(("DeleteRule", "DescribeRule", "EnableRule", "DisableRule"), on_rule),
    **dict.fromkeys(("TagResource", "UntagResource", "ListTagsForResource"), on_tagged),
    **dict.fromkeys(("RemoveTargets", "ListTargetsByRule"), on_rule),
    "PutTargets": on_targets,
    "PutEvents": on_entries,
    **dict.fromkeys(("CreateEventBus", "DescribeEventBus", "UpdateEventBus", "DeleteEventBus"), on_bus),
    "DescribeConnection": on_connection,
    "DescribeApiDestination": on_webhook,
    **dict.fromkeys(("ListRules", "ListRuleNamesByTarget", "TestEventPattern"), by_action("events")),
    **dict.fromkeys(("ListEventBuses", "ListApiDestinations", "ListConnections"), by_action("events")),
    **{
        verb + noun: as_administrator
        for verb in ("Create", "Update", "Delete")
        for noun in ("ApiDestination", "Connection")
    },
}
