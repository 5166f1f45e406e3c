"""Route tables. They hold only the two routes that every task has: the local one and the outbound one."""

from dataclasses import replace
from functools import partial
from typing import Any

from cluster.records.protections import Protection
from cluster.records.vpcs import DEFAULT_VPC, EVERYWHERE, RouteTable, derived_id
from synod.api.aws.errors import ApiError, invalid, shortened, unsupported
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, in_use, new_fields, permanent
from synod.api.ec2.defaults import main_table
from synod.api.ec2.listings import LISTING, OWNED, chosen, listing, owned
from synod.api.ec2.network import GATEWAY, NAT, SUBNET, TABLE, VPC, Answer, Network, required

_FILTERS = {
    **OWNED,
    "route-table-id": "RouteTableId",
    "vpc-id": "VpcId",
    "association.main": "Associations.Main",
    "association.subnet-id": "Associations.SubnetId",
    "association.gateway-id": "Associations.GatewayId",
    "association.route-table-id": "Associations.RouteTableId",
    "association.route-table-association-id": "Associations.RouteTableAssociationId",
    "route.destination-cidr-block": "Routes.DestinationCidrBlock",
    "route.gateway-id": "Routes.GatewayId",
    "route.nat-gateway-id": "Routes.NatGatewayId",
    "route.origin": "Routes.Origin",
    "route.state": "Routes.State",
}
_OTHER_DESTINATIONS = "DestinationPrefixListId DestinationIpv6CidrBlock"
_ASSOCIATED = {"AssociationState": {"State": "associated"}}


@acts_on(f"VpcId ClientToken DryRun {TAG_SPECIFICATIONS}")
@changes
def create_route_table(call: Call[Any], network: Network) -> Change:
    vpc, token = network.get(VPC, call.get("VpcId")), call.get("ClientToken")
    name = derived_id(TABLE.prefix, f"{vpc.id}/{call.who.name}/{token or call.new_id()}")
    table = network.all(TABLE).get(name) or RouteTable(
        **{**new_fields(call, TABLE), "id": name}, vpc_id=vpc.id
    )
    return Change([table], {"RouteTable": _shown(call, network, table), "ClientToken": token})


@acts_on("RouteTableId DryRun")
@changes
def delete_route_table(call: Call[Any], network: Network) -> Change:
    table = network.get(TABLE, call.get("RouteTableId"))
    if network.associations(table):
        raise in_use(table, min(table.subnets.values(), default=table.vpc_id))
    if table.id == main_table(DEFAULT_VPC).id:
        raise permanent(table)
    return Change(delete=[table])


@acts_on(
    "RouteTableId DestinationCidrBlock GatewayId NatGatewayId DryRun",
    refused=f"""{_OTHER_DESTINATIONS} VpcEndpointId TransitGatewayId LocalGatewayId CarrierGatewayId
    CoreNetworkArn OdbNetworkArn EgressOnlyInternetGatewayId InstanceId NetworkInterfaceId
    VpcPeeringConnectionId LocalTarget""",
    serves="CreateRoute ReplaceRoute",
)
@changes
def put_route(call: Call[Any], network: Network) -> Change:
    table = network.get(TABLE, call.get("RouteTableId"))
    if (destination := required(call.params, "DestinationCidrBlock")) != EVERYWHERE:
        raise unsupported(f"A route to {shortened(destination)} is not supported, only one to {EVERYWHERE}.")
    if call.get("GatewayId") and call.get("NatGatewayId"):
        raise invalid("A route has one target: give GatewayId or NatGatewayId.")
    gateway = (
        network.get(NAT, call.get("NatGatewayId"))
        if call.get("NatGatewayId")
        else network.get(GATEWAY, required(call.params, "GatewayId"))
    )
    if gateway.vpc_id != table.vpc_id:
        raise invalid(f"{gateway.id} is not attached to {table.vpc_id}, the VPC of {table.id}.")
    return Change([replace(table, gateway_id=gateway.id)])


@acts_on("RouteTableId DestinationCidrBlock DryRun", refused=_OTHER_DESTINATIONS)
@changes
def delete_route(call: Call[Any], network: Network) -> Change:
    table = network.get(TABLE, call.get("RouteTableId"))
    if (destination := required(call.params, "DestinationCidrBlock")) != EVERYWHERE or not table.gateway_id:
        raise ApiError(
            "InvalidRoute.NotFound", f"No route to {shortened(destination)} was added to {table.id}"
        )
    call.unenforced(Protection.VPC_ISOLATION, "Deleting a route")
    return Change([replace(table, gateway_id="")])


@acts_on("RouteTableId SubnetId DryRun", refused="GatewayId PublicIpv4Pool")
@changes
def associate_route_table(call: Call[Any], network: Network) -> Change:
    subnet = required(call.params, "SubnetId")
    for other in network.all(TABLE).values():
        if subnet in other.subnets.values() and other.id != call.get("RouteTableId"):
            raise ApiError("Resource.AlreadyAssociated", f"{subnet} is already associated with {other.id}")
    table, association = _associated(call, network, subnet)
    return Change([table], {"AssociationId": association, **_ASSOCIATED})


@acts_on("AssociationId RouteTableId DryRun")
@changes
def replace_route_table_association(call: Call[Any], network: Network) -> Change:
    old = network.associated_table(call.get("AssociationId"))
    if not (subnet := old.subnets.get(call.get("AssociationId"))):
        return _made_main(call, network, old.vpc_id)
    new, association = _associated(call, network, subnet)
    tables = [new] if new.id == old.id else [new, old.without(subnet)]
    return Change(tables, {"NewAssociationId": association, **_ASSOCIATED})


def _made_main(call: Call[Any], network: Network, vpc_id: str) -> Change:
    table = _table_for(call, network, vpc_id)
    vpc = replace(network.get(VPC, vpc_id), main_table_id=table.id)
    return Change([vpc], {"NewAssociationId": derived_id("rtbassoc", table.id), **_ASSOCIATED})


def _table_for(call: Call[Any], network: Network, vpc_id: str) -> RouteTable:
    table = network.get(TABLE, call.get("RouteTableId"))
    if table.vpc_id != vpc_id:
        raise invalid(f"{table.id} belongs to {table.vpc_id}, not to {vpc_id}.")
    if not table.gateway_id:
        call.unenforced(Protection.VPC_ISOLATION, "A table without a default route")
    return table


def _associated(call: Call[Any], network: Network, subnet: str) -> tuple[RouteTable, str]:
    table = _table_for(call, network, network.get(SUBNET, subnet).vpc_id)
    association = derived_id("rtbassoc", table.id + subnet)
    return replace(table, subnets={**table.subnets, association: subnet}), association


@acts_on("AssociationId DryRun")
@changes
def disassociate_route_table(call: Call[Any], network: Network) -> Change:
    table = network.associated_table(call.get("AssociationId"))
    if not (subnet := table.subnets.get(call.get("AssociationId"))):
        raise invalid(f"{table.id} is the main table of {table.vpc_id}; replace that association instead.")
    return Change([table.without(subnet)])


@acts_on(f"RouteTableIds {LISTING}")
async def describe_route_tables(call: Call[Any]) -> Answer:
    network = Network(call)
    tables = chosen(network.visible(TABLE), call.get("RouteTableIds", []), TABLE.missing)
    return listing(call, "RouteTables", tables, partial(_shown, call, network), _FILTERS)


def _shown(call: Call[Any], network: Network, table: RouteTable) -> Answer:
    routes = [(block, "local", "CreateRouteTable") for block in network.blocks(table.vpc_id)]
    if table.gateway_id:
        routes.append((EVERYWHERE, table.gateway_id, "CreateRoute"))
    return {
        **owned(call, table),
        "RouteTableId": table.id,
        "VpcId": table.vpc_id,
        "Routes": [
            {
                "DestinationCidrBlock": block,
                "NatGatewayId" if gateway.startswith(NAT.prefix) else "GatewayId": gateway,
                "Origin": origin,
                "State": "active",
            }
            for block, gateway, origin in routes
        ],
        "Associations": [
            {
                "RouteTableAssociationId": name,
                "RouteTableId": table.id,
                "SubnetId": subnet or None,
                "Main": not subnet,
                **_ASSOCIATED,
            }
            for name, subnet in network.associations(table).items()
        ],
    }
