"""VPCs: scopes for subnets and security groups."""

import re
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network, IPv6Network
from typing import Any

from cluster.records.protections import Protection
from cluster.records.vpcs import DEFAULT_VPC, Vpc, default_group, derived_id
from synod.api.aws.errors import ApiError, invalid, shortened, unsupported
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, in_use, new_fields, permanent
from synod.api.ec2.defaults import default_acl, main_table
from synod.api.ec2.filters import refuse_dry_run
from synod.api.ec2.listings import LISTING, OWNED, chosen, listing, owned
from synod.api.ec2.network import IN_VPC, TYPES, VPC, Answer, Network, required
from synod.api.ec2.users import check_readable, check_unused

BITS_MIN, BITS_MAX = 16, 28
IPAM_AND_IPV6 = "Ipv4IpamPoolId Ipv4NetmaskLength Ipv6CidrBlock Ipv6IpamPoolId Ipv6NetmaskLength"
_ATTRIBUTES = ("EnableDnsSupport", "EnableDnsHostnames", "EnableNetworkAddressUsageMetrics")
CIDR_FILTERS = dict.fromkeys(("cidr", "cidr-block", "cidrBlock"), "CidrBlock")
_FILTERS = {
    **OWNED,
    **CIDR_FILTERS,
    **dict.fromkeys(("is-default", "isDefault"), "IsDefault"),
    "vpc-id": "VpcId",
    "state": "State",
    "dhcp-options-id": "DhcpOptionsId",
    "cidr-block-association.cidr-block": "CidrBlockAssociationSet.CidrBlock",
    "cidr-block-association.association-id": "CidrBlockAssociationSet.AssociationId",
    "cidr-block-association.state": "CidrBlockAssociationSet.CidrBlockState.State",
}


@acts_on(
    f"CidrBlock InstanceTenancy DryRun {TAG_SPECIFICATIONS}",
    refused=f"""{IPAM_AND_IPV6} Ipv6Pool Ipv6CidrBlockNetworkBorderGroup AmazonProvidedIpv6CidrBlock
    VpcEncryptionControl""",
)
@changes
def create_vpc(call: Call[Any], network: Network) -> Change:
    call.unenforced(Protection.VPC_ISOLATION, "A VPC's isolation")
    if call.get("InstanceTenancy", "default") != "default":
        raise unsupported("An InstanceTenancy other than default is not supported.")
    block = str(read_block(call, "InvalidVpc.Range"))
    vpc = Vpc(**new_fields(call, VPC), cidr_block=block, attributes={"EnableDnsSupport": True})
    return Change(
        [vpc, default_group(vpc.id, vpc.team), main_table(vpc.id, vpc.team)],
        {"Vpc": _shown(call, network, vpc)},
    )


def read_block(call: Call[Any], code: str) -> IPv4Network:
    block = IPv4Network(read_cidr(required(call.params, "CidrBlock"), IPv4Network))
    if not BITS_MIN <= block.prefixlen <= BITS_MAX:
        raise ApiError(code, f"The CIDR block {block} is not between /{BITS_MIN} and /{BITS_MAX}")
    return block


def read_cidr(text: str, family: type[IPv4Network | IPv6Network]) -> str:
    """Return a block in canonical form: as in EC2, its host bits are cleared."""
    try:
        if re.fullmatch(r"[0-9A-Fa-f.:]+/[0-9]{1,3}", text):
            return str(family(text, strict=False))
    except ValueError:
        pass
    example = "10.0.0.0/16" if family is IPv4Network else "fd00::/64"
    raise invalid(f"The CIDR block '{shortened(text)}' is invalid; example: {example}")


@acts_on("VpcId DryRun")
@changes
def delete_vpc(call: Call[Any], network: Network) -> Change:
    vpc = network.get(VPC, call.get("VpcId"))
    if vpc.id == DEFAULT_VPC:
        raise permanent(vpc)
    check_readable(call.state, vpc, *(of.kind for of in TYPES))
    group, table = default_group(vpc.id), replace(main_table(vpc.id), id=network.main_table_id(vpc.id))
    acl = default_acl(vpc)
    for inner in (it for of in IN_VPC for it in network.all(of).values()):
        if inner.vpc_id == vpc.id and inner.id not in (group.id, table.id, acl.id):
            raise in_use(vpc, inner.id)
    return Change(delete=[vpc, group, table, acl], unchanged=check_unused(call, group))


@acts_on(f"VpcIds {LISTING}")
async def describe_vpcs(call: Call[Any]) -> Answer:
    network = Network(call)
    vpcs = chosen(network.visible(VPC), call.get("VpcIds", []), VPC.missing)
    return listing(call, "Vpcs", vpcs, partial(_shown, call, network), _FILTERS)


@acts_on("VpcId Attribute DryRun")
async def describe_vpc_attribute(call: Call[Any]) -> Answer:
    [vpc] = chosen(Network(call).visible(VPC), [call.get("VpcId")], VPC.missing).values()
    refuse_dry_run(call)
    asked = (name for name in _ATTRIBUTES if name.lower() == call.get("Attribute").lower())
    return {"VpcId": vpc.id, **{name: {"Value": vpc.attributes.get(name, False)} for name in asked}}


@acts_on("VpcId", stored=" ".join(_ATTRIBUTES))
@changes
def modify_vpc_attribute(call: Call[Any], network: Network) -> Change:
    vpc = network.get(VPC, call.get("VpcId"))
    return Change([replace(vpc, attributes={**vpc.attributes, **read_flags(call, *_ATTRIBUTES)})])


def read_flags(call: Call[Any], *names: str) -> dict[str, bool]:
    return {name: bool(flag.get("Value")) for name, flag in call.given(*names).items()}


def _shown(call: Call[Any], network: Network, vpc: Vpc) -> Answer:
    blocks = [vpc.cidr_block] if vpc.cidr_block else network.zones.blocks
    return {
        **owned(call, vpc),
        "VpcId": vpc.id,
        "State": "available",
        "IsDefault": vpc.id == DEFAULT_VPC,
        "InstanceTenancy": "default",
        "DhcpOptionsId": "default",  # EC2's word for none
        "CidrBlock": blocks[0],
        "CidrBlockAssociationSet": [
            {
                "AssociationId": derived_id("vpc-cidr-assoc", vpc.id + block),
                "CidrBlock": block,
                "CidrBlockState": {"State": "associated"},
            }
            for block in blocks
        ],
    }
