"""``DescribeNetworkInterfaces``: where the running tasks in network mode awsvpc are reached.

An interface whose task the caller may not describe does not exist for it.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from cluster.network.targets import address_of
from cluster.records import LastStatus, NetworkInterface, NetworkMode
from cluster.state import ClusterState, TaskView
from synod.api.auth.policy.charging import on_work
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.listings import listing
from synod.api.ec2.network import GROUP, Network
from synod.api.ecs.network import attachment_id, interface_id, subnet_of, vpc_of
from synod.api.ecs.present import ZONE

_FILTERS = {
    "owner-id": "OwnerId",
    "network-interface-id": "NetworkInterfaceId",
    "private-ip-address": "PrivateIpAddress",
    "addresses.private-ip-address": "PrivateIpAddress",
    "association.public-ip": "Association.PublicIp",
    "mac-address": "MacAddress",
    "vpc-id": "VpcId",
    "subnet-id": "SubnetId",
    "group-id": "Groups.GroupId",
    "group-name": "Groups.GroupName",
    "availability-zone": "AvailabilityZone",
    "description": "Description",
    "status": "Status",
    "interface-type": "InterfaceType",
    "requester-id": "RequesterId",
    "requester-managed": "RequesterManaged",
    "attachment.instance-id": "Attachment.InstanceId",
    "attachment.instance-owner-id": "Attachment.InstanceOwnerId",
    "attachment.status": "Attachment.Status",
}


@acts_on(
    "NetworkInterfaceIds Filters(Name Values) DryRun MaxResults NextToken",
    ignored={"IncludeManagedResources": "no interface is managed by AWS, so none is hidden"},
)
async def describe_network_interfaces(call: Call[Arns]) -> Mapping[str, Any]:
    named = set(call.get("NetworkInterfaceIds", []))
    tasks = {
        name: view
        for view in _attached(call.state)
        if ((name := interface_id(view.id)) in named or not named)
        and call.who.may(on_work(call.arns, "ecs:DescribeTasks", view.cluster, view.task.team, view.id))
    }
    if unknown := named - tasks.keys():
        what = f"The networkInterface ID {min(unknown)[:60]!r} does not exist"
        raise ApiError("InvalidNetworkInterfaceID.NotFound", what)
    return listing(call, "NetworkInterfaces", tasks, partial(_shown, call, Network(call)), _FILTERS)


def _attached(state: ClusterState) -> Iterator[TaskView]:
    for cluster in state.cluster_names():
        for view in state.tasks(cluster, last=LastStatus.RUNNING):
            at = state.definition(view.task.task_definition)
            if at is not None and at.record.network_mode is NetworkMode.AWSVPC:
                yield view


def _shown(call: Call[Arns], network: Network, view: TaskView) -> dict[str, Any]:
    """A task whose agent gives it no network of its own is reached at its machine's address."""
    machine, vpc = call.state.instance(view.cluster, view.instance), vpc_of(call.state, view)
    containers = view.status.containers if view.status else ()
    own = next((each for it in containers for each in it.network_interfaces), NetworkInterface())
    address = own.private_ipv4_address or address_of(machine)
    # Nothing translates addresses here, so the public one is the same.
    public = {"PublicIp": address} if vpc.get("assignPublicIp") == "ENABLED" else None
    groups, managed = network.all(GROUP), {"aws:ecs:clusterName": view.cluster}
    if view.task.service:
        managed["aws:ecs:serviceName"] = view.task.service
    return {
        "NetworkInterfaceId": interface_id(view.id),
        "Description": call.arns.arn("ecs", f"attachment/{attachment_id(view.id)}"),
        "InterfaceType": "interface",
        "Status": "in-use",
        "OwnerId": call.arns.account,
        "RequesterManaged": True,
        "AvailabilityZone": machine.attributes.get(ZONE) if machine else None,
        "Attachment": {
            "InstanceId": machine.record.ec2_instance_id if machine else None,
            "InstanceOwnerId": call.arns.account,
            "Status": "attached",
        },
        "VpcId": network.vpc_of([subnet_of(call.state, view)]),
        "SubnetId": subnet_of(call.state, view) or None,
        "Groups": [
            {"GroupId": group, "GroupName": groups[group].name if group in groups else None}
            for group in vpc.get("securityGroups") or ()
            if group in view.task.security_groups or group not in groups
        ],
        "MacAddress": own.mac_address or None,
        "PrivateIpAddress": address,
        "PrivateIpAddresses": [{"PrivateIpAddress": address, "Primary": True, "Association": public}],
        "Association": public,
        "TagSet": tags.as_list(managed),
    }
