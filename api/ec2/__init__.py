"""EC2, as far as ``DescribeInstances`` goes: tools that discover tasks ask it where machines are."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from api.auth.policy.builtin import Permissions
from api.auth.policy.needs import by_action
from api.aws import errors, tags
from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.parameters import acts_on
from api.core.calls import Call, Service
from api.ecs.present import ZONE
from cluster.query.automaton import Budget, BudgetSpent, Program, wildcards
from cluster.records import InstanceStatus
from cluster.state import InstanceView
from cluster.targets import address_of

PAGE_MAX = 1_000
FILTER_VALUES_MAX = 200
FILTER_VALUE_CHARS_MAX = 255
FILTER_STEPS_MAX = FILTER_VALUES_MAX * (3 * FILTER_VALUE_CHARS_MAX + 2)
"""What the longest values come to, if they are all stars."""

_FACTS: Mapping[str, Callable[[InstanceView], str]] = {
    "instance-id": lambda view: view.record.ec2_instance_id,
    # Also while its agent is away: its tasks run on, and a proxy drops those of a machine that does not.
    "instance-state-name": lambda view: "terminated" if view.status is InstanceStatus.INACTIVE else "running",
    "instance-type": lambda view: view.attributes.get("ecs.instance-type", ""),
    "availability-zone": lambda view: view.attributes.get(ZONE, ""),
    "private-ip-address": address_of,
    "private-dns-name": lambda view: view.record.host,
}
_STATE_CODES = {"running": 16, "terminated": 48}


@acts_on(
    "InstanceIds Filters(Name Values) DryRun MaxResults NextToken",
    ignored={"IncludeManagedResources": "no machine is managed by AWS, so none is hidden"},
)
async def describe_instances(call: Call[Arns]) -> Mapping[str, Any]:
    """Describe the machines of all clusters' container instances, by their ``ec2InstanceId``."""
    filters, budget = _filters(call), Budget()
    if call.get("DryRun"):
        raise ApiError("DryRunOperation", "The request would have succeeded, but DryRun is set.", status=412)
    views = [view for cluster in call.state.cluster_names() for view in call.state.instances(cluster)]
    views.sort(key=lambda view: view.status is not InstanceStatus.INACTIVE)  # of one id, a live one counts
    machines = {view.record.ec2_instance_id: view for view in views if view.record.ec2_instance_id}
    named = set(call.get("InstanceIds", [])) - {""}  # that is the id of one that was registered without
    if unknown := named - machines.keys():
        raise ApiError("InvalidInstanceID.NotFound", f"The instance ID {min(unknown)[:60]!r} does not exist")
    found, more = call.paginate(
        named if call.get("InstanceIds") else machines,
        keep=lambda name: all(_passes(machines[name], *each, budget) for each in filters),
        most=PAGE_MAX,
    )
    return {"Reservations": [_reservation(call, machines[name]) for name in found], **more}


def _filters(call: Call[Arns]) -> list[tuple[str, Program | None]]:
    """Return each filter's name, and what matches its values; None: it has none."""
    given = [(each.get("Name") or "", each.get("Values") or []) for each in call.get("Filters", [])]
    texts = [value for _, values in given for value in values]
    if len(texts) > FILTER_VALUES_MAX or any(len(text) > FILTER_VALUE_CHARS_MAX for text in texts):
        raise invalid(f"Filters can have {FILTER_VALUES_MAX} values of {FILTER_VALUE_CHARS_MAX} characters.")
    for name, _ in given:
        if name not in _FACTS and name != "tag-key" and not name.startswith("tag:"):
            raise invalid(f"The filter {name[:60]!r} is not one of {', '.join(_FACTS)}, tag-key and tag:KEY.")
    return [
        (name, Program(wildcards(values), FILTER_STEPS_MAX) if values else None) for name, values in given
    ]


def _passes(view: InstanceView, name: str, values: Program | None, budget: Budget) -> bool:
    if name in _FACTS:
        facts = [_FACTS[name](view)]
    elif name == "tag-key":
        facts = list(_tags(view))
    else:
        facts = [value for key, value in _tags(view).items() if name == f"tag:{key}"]
    try:
        return values is not None and any(values.matches(fact, budget) for fact in facts)
    except BudgetSpent as error:
        raise invalid(f"Filters: {error}.") from None


def _tags(view: InstanceView) -> dict[str, str]:
    own = tags.as_map(view.settings.record.tags) if view.settings else {}
    return {**own, "aws:ecs:clusterName": view.cluster}


def _reservation(call: Call[Arns], view: InstanceView) -> dict[str, Any]:
    facts = {name: fact(view) for name, fact in _FACTS.items()}
    state = facts["instance-state-name"]
    instance = {
        "InstanceId": facts["instance-id"],
        "State": {"Code": _STATE_CODES[state], "Name": state},
        "InstanceType": facts["instance-type"] or None,
        "Placement": {"AvailabilityZone": facts["availability-zone"]},
        "PrivateIpAddress": facts["private-ip-address"] or None,
        "PrivateDnsName": facts["private-dns-name"],
        "Architecture": view.attributes.get("ecs.cpu-architecture"),
        "LaunchTime": view.record.registered_at,
        "Tags": tags.as_list(_tags(view)),
    }
    number = facts["instance-id"].removeprefix("i-")
    return {"ReservationId": f"r-{number}", "OwnerId": call.arns.account, "Instances": [instance]}


SERVICE = Service(
    name="ec2",
    version="2016-11-15",
    handlers={"DescribeInstances": describe_instances},
    arns=Arns,
    permissions=Permissions(read=["ec2:DescribeInstances"]),
    rights={"DescribeInstances": by_action("ec2")},
    errors={errors.DENIED: "UnauthorizedOperation"},
)
