"""Permissions for each alarm call: its action on the alarm, whose name determines the owning team.

An alarm shows its metrics' values, and its actions change a service's count. So putting one also needs the
permission to read those metrics, and to update that service. So does making its actions run.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from cluster.alarms import alarms
from cluster.arn import name_in
from cluster.autoscaling.scaling import policy_in
from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.cloudwatch.alarm_forms import read_alarm_queries, read_composite
from synod.api.cloudwatch.rights import to_read
from synod.api.core.calls import Call, Needs
from synod.api.ecs.rights import on_service
from synod.api.stream.alarms import alarm_arn

RELATIONS = ("ChildrenOfAlarmName", "ParentsOfAlarmName")


def on_alarm(call: Call[Any], name: str, operation: str = "") -> Need:
    return Need(f"cloudwatch:{operation or call.operation}", alarm_arn(call.arns, name))


def may_describe(call: Call[Any], name: str) -> bool:
    return call.who.may(on_alarm(call, name, "DescribeAlarms"))


def names_in(call: Call[Arns]) -> list[str]:
    """Return the alarms that a call names."""
    if arn := call.get("ResourceARN"):
        return [name_in(arn, "cloudwatch", "alarm:") or arn]
    return [*call.get("AlarmNames", []), *call.given("AlarmName", *RELATIONS).values()]


def _on_named(call: Call[Arns]) -> Iterator[Need]:
    return (on_alarm(call, name) for name in names_in(call) or ["*"])


def _to_list(call: Call[Arns]) -> Iterator[Need]:
    """Without names, a team needs the action only on its own alarms: it is shown no others."""
    if names_in(call):
        yield from _on_named(call)
    else:
        needs = [on_alarm(call, name) for name in (call.get("AlarmNamePrefix", "") + "*", *call.who.teams)]
        yield next(filter(call.who.may, needs), needs[0])


def _to_put(call: Call[Arns]) -> Iterator[Need]:
    yield from _on_named(call)
    yield from (to_read(call.arns, it.metric) for it in read_alarm_queries(call.params) if it.metric)
    for actions in call.given("OKActions", "AlarmActions", "InsufficientDataActions").values():
        yield from _to_scale(call, actions)


def _to_compose(call: Call[Arns]) -> Iterator[Need]:
    """A composite alarm shows the states of its children."""
    yield from _on_named(call)
    yield from (on_alarm(call, name, "DescribeAlarms") for name in read_composite(call.params).children)


def _to_trigger(call: Call[Arns]) -> Iterator[Need]:
    yield from _on_named(call)
    for name in names_in(call):
        if view := alarms.find(call.state, name):
            yield from _to_scale(call, view.alarm.all_actions)


def _to_scale(call: Call[Arns], actions: Iterable[str]) -> Iterator[Need]:
    for cluster, service, _ in filter(None, map(policy_in, actions)):
        yield on_service(call.arns, "UpdateService", cluster, service)


_CHANGES = ("DeleteAlarms", "DisableAlarmActions")
NEEDS: Mapping[str, Needs[Arns]] = {
    "PutMetricAlarm": _to_put,
    "PutCompositeAlarm": _to_compose,
    **dict.fromkeys(("SetAlarmState", "EnableAlarmActions"), _to_trigger),
    **dict.fromkeys((*_CHANGES, "TagResource", "UntagResource", "ListTagsForResource"), _on_named),
    **dict.fromkeys(("DescribeAlarms", "DescribeAlarmsForMetric", "DescribeAlarmHistory"), _to_list),
}
