"""``DescribeNetworkInterfaces``: where the running tasks in network mode awsvpc are reached.

An interface whose task the caller may not describe does not exist for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from api.auth.policy.charging import on_work
from api.aws.arns import Arns
from api.aws.errors import ApiError
from api.aws.parameters import acts_on
from api.core.calls import Call
from api.ec2.filters import PAGE_MAX, Filters, refuse_dry_run
from api.ecs.network import attachment_id, interface_id, subnet_of, vpc_of
from api.ecs.present import ZONE
from cluster.records import LastStatus, NetworkInterface, NetworkMode
from cluster.state import ClusterState, TaskView
from cluster.targets import address_of

_FACTS: Mapping[str, Callable[[Mapping[str, Any]], str | Sequence[str]]] = {
    "network-interface-id": lambda it: it["NetworkInterfaceId"],
    "private-ip-address": lambda it: it["PrivateIpAddress"],
    "addresses.private-ip-address": lambda it: it["PrivateIpAddress"],
    "mac-address": lambda it: it["MacAddress"] or "",
    "subnet-id": lambda it: it["SubnetId"] or "",
    "group-id": lambda it: [group["GroupId"] for group in it["Groups"]],
    "availability-zone": lambda it: it["AvailabilityZone"] or "",
    "description": lambda it: it["Description"],
    "status": lambda it: it["Status"],
}


@acts_on(
    "NetworkInterfaceIds Filters(Name Values) DryRun MaxResults NextToken",
    ignored={"IncludeManagedResources": "no interface is managed by AWS, so none is hidden"},
)
async def describe_network_interfaces(call: Call[Arns]) -> Mapping[str, Any]:
    filters, named = Filters(call, _FACTS), set(call.get("NetworkInterfaceIds", []))
    refuse_dry_run(call)
    tasks = {
        name: view
        for view in _attached(call.state)
        if ((name := interface_id(view.id)) in named or not named)
        and call.who.may(on_work(call.arns, "ecs:DescribeTasks", view.cluster, view.task.team, view.id))
    }
    if unknown := named - tasks.keys():
        what = f"The networkInterface ID {min(unknown)[:60]!r} does not exist"
        raise ApiError("InvalidNetworkInterfaceID.NotFound", what)

    def passes(name: str) -> bool:
        shown = _shown(call, tasks[name])
        return filters.keep({fact: of(shown) for fact, of in _FACTS.items()}, {})

    found, more = call.paginate(tasks, keep=passes, most=PAGE_MAX)
    return {"NetworkInterfaces": [_shown(call, tasks[name]) for name in found], **more}


def _attached(state: ClusterState) -> Iterator[TaskView]:
    for cluster in state.cluster_names():
        for view in state.tasks(cluster, last=LastStatus.RUNNING):
            at = state.definition(view.task.task_definition)
            if at is not None and at.record.network_mode is NetworkMode.AWSVPC:
                yield view


def _shown(call: Call[Arns], view: TaskView) -> dict[str, Any]:
    """A task whose agent gives it no network of its own is reached at its machine's address."""
    machine, vpc = call.state.instance(view.cluster, view.instance), vpc_of(call.state, view)
    containers = view.status.containers if view.status else ()
    own = next((each for it in containers for each in it.network_interfaces), NetworkInterface())
    address = own.private_ipv4_address or address_of(machine)
    # Nothing translates addresses here, so the public one is the same.
    public = {"PublicIp": address} if vpc.get("assignPublicIp") == "ENABLED" else None
    return {
        "NetworkInterfaceId": interface_id(view.id),
        "Description": call.arns.arn("ecs", f"attachment/{attachment_id(view.id)}"),
        "InterfaceType": "interface",
        "Status": "in-use",
        "OwnerId": call.arns.account,
        "RequesterManaged": True,
        "AvailabilityZone": machine.attributes.get(ZONE) if machine else None,
        "SubnetId": subnet_of(call.state, view) or None,
        "Groups": [{"GroupId": group} for group in vpc.get("securityGroups") or ()],
        "MacAddress": own.mac_address or None,
        "PrivateIpAddress": address,
        "PrivateIpAddresses": [{"PrivateIpAddress": address, "Primary": True, "Association": public}],
        "Association": public,
        "TagSet": [],
    }
