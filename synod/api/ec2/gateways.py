"""Internet gateways. They are only names: every task has outbound access through its machine."""

from dataclasses import replace
from functools import partial
from typing import Any

from cluster.records.protections import Protection
from cluster.records.vpcs import InternetGateway, RouteTable
from synod.api.aws.errors import ApiError, shortened
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, in_use, new_fields, permanent
from synod.api.ec2.defaults import DEFAULT_GATEWAY
from synod.api.ec2.listings import LISTING, OWNED, chosen, listing, owned
from synod.api.ec2.network import GATEWAY, TABLE, VPC, Answer, Network, required

_FILTERS = {
    **OWNED,
    "internet-gateway-id": "InternetGatewayId",
    "attachment.vpc-id": "Attachments.VpcId",
    "attachment.state": "Attachments.State",
}


@acts_on(f"DryRun {TAG_SPECIFICATIONS}")
@changes
def create_internet_gateway(call: Call[Any], _network: Network) -> Change:
    gateway = InternetGateway(**new_fields(call, GATEWAY))
    return Change([gateway], {"InternetGateway": _shown(call, gateway)})


@acts_on("InternetGatewayId VpcId DryRun")
@changes
def attach_internet_gateway(call: Call[Any], network: Network) -> Change:
    gateway, vpc = network.get(GATEWAY, call.get("InternetGatewayId")), network.get(VPC, call.get("VpcId"))
    for other in network.all(GATEWAY).values():
        if other.vpc_id == vpc.id or (other.vpc_id and other.id == gateway.id):
            raise ApiError("Resource.AlreadyAssociated", f"{other.id} is already attached to {other.vpc_id}")
    return Change([replace(gateway, vpc_id=vpc.id)])


@acts_on("InternetGatewayId VpcId DryRun")
@changes
def detach_internet_gateway(call: Call[Any], network: Network) -> Change:
    gateway, vpc_id = network.get(GATEWAY, call.get("InternetGatewayId")), required(call.params, "VpcId")
    if gateway.vpc_id != vpc_id:
        raise ApiError("Gateway.NotAttached", f"{gateway.id} is not attached to {shortened(vpc_id)}")
    if gateway.id == DEFAULT_GATEWAY.id:
        raise permanent(gateway)
    call.unenforced(Protection.VPC_ISOLATION, "Detaching a gateway")
    return Change([replace(gateway, vpc_id=""), *without_routes_to(network, gateway.id)])


def without_routes_to(network: Network, gateway_id: str) -> list[RouteTable]:
    tables = network.all(TABLE).values()
    return [replace(table, gateway_id="") for table in tables if table.gateway_id == gateway_id]


@acts_on("InternetGatewayId DryRun")
@changes
def delete_internet_gateway(call: Call[Any], network: Network) -> Change:
    gateway = network.get(GATEWAY, call.get("InternetGatewayId"))
    if gateway.vpc_id:
        raise in_use(gateway, gateway.vpc_id)
    return Change(delete=[gateway])


@acts_on(f"InternetGatewayIds {LISTING}")
async def describe_internet_gateways(call: Call[Any]) -> Answer:
    gateways = chosen(Network(call).visible(GATEWAY), call.get("InternetGatewayIds", []), GATEWAY.missing)
    return listing(call, "InternetGateways", gateways, partial(_shown, call), _FILTERS)


def _shown(call: Call[Any], gateway: InternetGateway) -> Answer:
    attachments = [{"VpcId": gateway.vpc_id, "State": "available"}] if gateway.vpc_id else []
    return {**owned(call, gateway), "InternetGatewayId": gateway.id, "Attachments": attachments}
