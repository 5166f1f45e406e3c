"""NAT gateways and elastic IPs. They are only names: every task has outbound access through its machine.

An elastic IP shows no address. One that was made up would end in somebody's allowlist, and match nothing.
"""

from functools import partial
from typing import Any

from cluster.records.protections import Protection
from cluster.records.vpcs import Address, NatGateway, derived_id
from synod.api.aws.errors import ApiError, unsupported
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, new_fields
from synod.api.ec2.gateways import without_routes_to
from synod.api.ec2.listings import chosen, listing, owned
from synod.api.ec2.network import ADDRESS, NAT, SUBNET, Answer, Network, required
from synod.api.ec2.users import check_readable

_ADDRESS_FILTERS = {"allocation-id": "AllocationId", "domain": "Domain"}
_FILTERS = {"nat-gateway-id": "NatGatewayId", "state": "State", "subnet-id": "SubnetId", "vpc-id": "VpcId"}
_ONE_GROUP = {"NetworkBorderGroup": "there is one network"}


def _require_default(call: Call[Any], name: str, usual: str) -> None:
    if call.get(name, usual) != usual:
        raise unsupported(
            f"{call.operation} is supported only with the {name} {usual}; see docs/reference/networking.md."
        )


@acts_on(
    f"Domain DryRun {TAG_SPECIFICATIONS}",
    ignored=_ONE_GROUP,
    refused="Address PublicIpv4Pool CustomerOwnedIpv4Pool IpamPoolId",
)
@changes
def allocate_address(call: Call[Any], _network: Network) -> Change:
    _require_default(call, "Domain", "vpc")
    call.warnings["An elastic IP"] = "has no address here: tasks go out with that of their machine"
    address = Address(**new_fields(call, ADDRESS))
    return Change([address], {"AllocationId": address.id, "Domain": "vpc"})


@acts_on("AllocationId DryRun", ignored=_ONE_GROUP, refused="PublicIp")
@changes
def release_address(call: Call[Any], network: Network) -> Change:
    return Change(delete=[_unused_address(call, network, "InvalidIPAddress.InUse")])


def _unused_address(call: Call[Any], network: Network, code: str) -> Address:
    address = network.get(ADDRESS, required(call.params, "AllocationId"))
    check_readable(call.state, address, NAT.kind)
    for gateway in network.all(NAT).values():
        if gateway.allocation_id == address.id:
            raise ApiError(code, f"The elastic IP {address.id} is in use by {gateway.id}")
    return address


@acts_on(
    "AllocationIds Filters(Name Values) Attribute DryRun MaxResults NextToken PublicIps",
    serves="DescribeAddresses DescribeAddressesAttribute",
)
async def describe_addresses(call: Call[Any]) -> Answer:
    if call.get("PublicIps"):
        raise ApiError("InvalidAddress.NotFound", "An elastic IP has no address here; give its AllocationId")

    def show(address: Address) -> Answer:
        return {**owned(call, address), "AllocationId": address.id, "Domain": "vpc"}

    addresses = chosen(Network(call).visible(ADDRESS), call.get("AllocationIds", []), ADDRESS.missing)
    return listing(call, "Addresses", addresses, show, _ADDRESS_FILTERS)


@acts_on(
    f"SubnetId AllocationId AvailabilityMode ConnectivityType ClientToken DryRun {TAG_SPECIFICATIONS}",
    refused="""VpcId AvailabilityZoneAddresses PrivateIpAddress SecondaryAllocationIds
    SecondaryPrivateIpAddresses SecondaryPrivateIpAddressCount""",
)
@changes
def create_nat_gateway(call: Call[Any], network: Network) -> Change:
    _require_default(call, "ConnectivityType", "public")
    _require_default(call, "AvailabilityMode", "zonal")
    subnet, token = network.get(SUBNET, required(call.params, "SubnetId")), call.get("ClientToken")
    name = derived_id(NAT.prefix, f"{subnet.id}/{call.who.name}/{token or call.new_id()}")
    gateway = network.all(NAT).get(name) or NatGateway(
        **{**new_fields(call, NAT), "id": name},
        vpc_id=subnet.vpc_id,
        subnet_id=subnet.id,
        allocation_id=_unused_address(call, network, "Resource.AlreadyAssociated").id,
    )
    return Change([gateway], {"NatGateway": _shown(call, gateway), "ClientToken": token})


@acts_on("NatGatewayId DryRun")
@changes
def delete_nat_gateway(call: Call[Any], network: Network) -> Change:
    gateway = network.get(NAT, call.get("NatGatewayId"))
    call.unenforced(Protection.VPC_ISOLATION, "Deleting a gateway")
    return Change(without_routes_to(network, gateway.id), {"NatGatewayId": gateway.id}, delete=[gateway])


@acts_on("NatGatewayIds Filter(Name Values) DryRun MaxResults NextToken")
async def describe_nat_gateways(call: Call[Any]) -> Answer:
    gateways = chosen(Network(call).visible(NAT), call.get("NatGatewayIds", []), NAT.missing)
    return listing(call, "NatGateways", gateways, partial(_shown, call), _FILTERS)


def _shown(call: Call[Any], gateway: NatGateway) -> Answer:
    return {
        **owned(call, gateway),
        "NatGatewayId": gateway.id,
        "VpcId": gateway.vpc_id,
        "SubnetId": gateway.subnet_id,
        "State": "available",
        "ConnectivityType": "public",
        "AvailabilityMode": "zonal",
        "NatGatewayAddresses": [
            {"AllocationId": gateway.allocation_id, "IsPrimary": True, "Status": "succeeded"}
        ],
    }
