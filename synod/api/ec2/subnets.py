"""Subnets: a default one for each zone, and those that were created."""

from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network
from typing import Any

from cluster.records.vpcs import Subnet
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, in_use, new_fields, permanent
from synod.api.ec2.listings import LISTING, OWNED, chosen, listing, owned
from synod.api.ec2.network import NAT, SUBNET, TABLE, VPC, Answer, Network
from synod.api.ec2.users import check_readable, check_unused
from synod.api.ec2.vpcs import CIDR_FILTERS, IPAM_AND_IPV6, read_block, read_flags
from synod.api.ec2.zones import filter_values, missing_zone

_FILTERS = {
    **OWNED,
    **CIDR_FILTERS,
    **dict.fromkeys(("availability-zone", "availabilityZone"), "AvailabilityZone"),
    **dict.fromkeys(("availability-zone-id", "availabilityZoneId"), "AvailabilityZoneId"),
    **dict.fromkeys(("default-for-az", "defaultForAz"), "DefaultForAz"),
    "subnet-id": "SubnetId",
    "subnet-arn": "SubnetArn",
    "vpc-id": "VpcId",
    "state": "State",
    "map-public-ip-on-launch": "MapPublicIpOnLaunch",
    "ipv6-native": "Ipv6Native",
}


@acts_on(
    f"VpcId CidrBlock DryRun {TAG_SPECIFICATIONS}",
    stored="AvailabilityZone AvailabilityZoneId",
    refused=f"{IPAM_AND_IPV6} Ipv6Native OutpostArn",
)
@changes
def create_subnet(call: Call[Any], network: Network) -> Change:
    vpc, zones = network.get(VPC, call.get("VpcId")), network.zones
    block, outer = read_block(call, "InvalidSubnet.Range"), network.blocks(vpc.id)
    if not any(block.subnet_of(IPv4Network(each)) for each in outer):
        raise ApiError(
            "InvalidSubnet.Range", f"The CIDR block {block} is outside the VPC's {', '.join(outer)}"
        )
    for other in network.all(SUBNET).values():
        if other.vpc_id == vpc.id and other.cidr_block and block.overlaps(IPv4Network(other.cidr_block)):
            raise ApiError("InvalidSubnet.Conflict", f"The CIDR block {block} overlaps that of {other.id}")
    largest = max(zones.listed, key=lambda zone: len(zones.machines[zone]))
    zone = call.get("AvailabilityZone") or call.get("AvailabilityZoneId") or largest
    if zone not in zones.machines:
        raise missing_zone(zones.listed, zone)
    subnet = Subnet(**new_fields(call, SUBNET), vpc_id=vpc.id, zone=zone, cidr_block=str(block))
    return Change([subnet], {"Subnet": _shown(call, network, subnet)})


@acts_on("SubnetId DryRun")
@changes
def delete_subnet(call: Call[Any], network: Network) -> Change:
    subnet = network.get(SUBNET, call.get("SubnetId"))
    if not subnet.cidr_block:
        raise permanent(subnet)
    check_readable(call.state, subnet, NAT.kind)
    for gateway in network.all(NAT).values():
        if gateway.subnet_id == subnet.id:
            raise in_use(subnet, gateway.id)
    tables = [it.without(subnet.id) for it in network.all(TABLE).values() if subnet.id in it.subnets.values()]
    return Change(tables, delete=[subnet], unchanged=check_unused(call, subnet))


@acts_on(
    "SubnetId",
    stored="MapPublicIpOnLaunch",
    refused="""AssignIpv6AddressOnCreation MapCustomerOwnedIpOnLaunch CustomerOwnedIpv4Pool EnableDns64
    PrivateDnsHostnameTypeOnLaunch EnableResourceNameDnsARecordOnLaunch
    EnableResourceNameDnsAAAARecordOnLaunch EnableLniAtDeviceIndex DisableLniAtDeviceIndex""",
)
@changes
def modify_subnet_attribute(call: Call[Any], network: Network) -> Change:
    old = network.get(SUBNET, call.get("SubnetId"))
    return Change([replace(old, attributes={**old.attributes, **read_flags(call, "MapPublicIpOnLaunch")})])


@acts_on(f"SubnetIds {LISTING}")
async def describe_subnets(call: Call[Any]) -> Answer:
    network, ids = Network(call), call.get("SubnetIds", [])
    named = {*network.zones.listed, *ids, *filter_values(call)}
    subnets = {
        name: it
        for name, it in network.visible(SUBNET).items()
        if it.cidr_block or not named.isdisjoint((name, it.zone, *it.tags.values()))
    }
    return listing(
        call, "Subnets", chosen(subnets, ids, SUBNET.missing), partial(_shown, call, network), _FILTERS
    )


def _shown(call: Call[Any], network: Network, subnet: Subnet) -> Answer:
    return {
        **owned(call, subnet),
        **dict.fromkeys(("AvailabilityZone", "AvailabilityZoneId"), subnet.zone),
        **dict.fromkeys(("AssignIpv6AddressOnCreation", "EnableDns64", "Ipv6Native"), False),
        "SubnetId": subnet.id,
        "SubnetArn": network.arn(subnet),
        "VpcId": subnet.vpc_id,
        "State": "available",
        "CidrBlock": subnet.cidr_block or network.zones.block_of(subnet.zone),
        "DefaultForAz": not subnet.cidr_block,
        "MapPublicIpOnLaunch": subnet.attributes.get("MapPublicIpOnLaunch", False),
        "PrivateDnsNameOptionsOnLaunch": {
            "HostnameType": "ip-name",
            "EnableResourceNameDnsARecord": False,
            "EnableResourceNameDnsAAAARecord": False,
        },
    }
