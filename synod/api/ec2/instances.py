"""``DescribeInstances``: tools that discover tasks ask it where machines are."""

from collections.abc import Callable, Mapping
from typing import Any

from cluster.network.targets import address_of
from cluster.records import InstanceStatus
from cluster.state import InstanceView
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.filters import PAGE_MAX, Filters, refuse_dry_run
from synod.api.ecs.present import ZONE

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
    filters = Filters(call, _FACTS)
    refuse_dry_run(call)
    views = [view for cluster in call.state.cluster_names() for view in call.state.instances(cluster)]
    views.sort(key=lambda view: view.status is not InstanceStatus.INACTIVE)  # of one id, a live one counts
    machines = {view.record.ec2_instance_id: view for view in views if view.record.ec2_instance_id}
    named = set(call.get("InstanceIds", [])) - {""}  # that is the id of one that was registered without
    if unknown := named - machines.keys():
        raise ApiError("InvalidInstanceID.NotFound", f"The instance ID {min(unknown)[:60]!r} does not exist")
    found, more = call.paginate(
        named if call.get("InstanceIds") else machines,
        keep=lambda name: filters.keep(_facts(machines[name]), _tags(machines[name])),
        most=PAGE_MAX,
    )
    return {"Reservations": [_reservation(call, machines[name]) for name in found], **more}


def _facts(view: InstanceView) -> dict[str, str]:
    return {name: fact(view) for name, fact in _FACTS.items()}


def _tags(view: InstanceView) -> dict[str, str]:
    own = tags.as_map(view.settings.record.tags) if view.settings else {}
    return {**own, "aws:ecs:clusterName": view.cluster}


def _reservation(call: Call[Arns], view: InstanceView) -> dict[str, Any]:
    facts = _facts(view)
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
