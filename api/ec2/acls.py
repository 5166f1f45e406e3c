"""Network ACLs: each VPC is described with one that allows everything, and no call changes it.

Without its id, Terraform fails on ``aws_default_network_acl`` with "Missing required argument". With it,
the provider makes a call, which is refused by name.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from api.aws.errors import ApiError, shortened
from api.aws.parameters import acts_on
from api.core.calls import Call
from api.ec2.listings import LISTING, OWNED, chosen, listing
from api.ec2.network import SUBNET, VPC, Answer, Network
from cluster.records.vpcs import EVERYWHERE, Subnet, Vpc, derived_id

_FILTERS = {
    **OWNED,
    "association.subnet-id": "Associations.SubnetId",
    "default": "IsDefault",
    "network-acl-id": "NetworkAclId",
    "vpc-id": "VpcId",
}
_ALLOW_ALL = {"RuleNumber": 100, "RuleAction": "allow", "Protocol": "-1", "CidrBlock": EVERYWHERE}


@acts_on(f"NetworkAclIds {LISTING}")
async def describe_network_acls(call: Call[Any]) -> Answer:
    network = Network(call)
    vpcs = {derived_id("acl", vpc.id): vpc for vpc in network.visible(VPC).values()}
    named = chosen(vpcs, call.get("NetworkAclIds", []), _missing)
    subnets = [
        it for it in network.visible(SUBNET).values() if it.cidr_block or it.zone in network.zones.listed
    ]
    return listing(call, "NetworkAcls", named, partial(_shown, call, subnets), _FILTERS)


def _missing(name: str) -> ApiError:
    return ApiError("InvalidNetworkAclID.NotFound", f"The network ACL '{shortened(name)}' does not exist")


def _shown(call: Call[Any], subnets: list[Subnet], vpc: Vpc) -> Answer:
    acl = {"NetworkAclId": derived_id("acl", vpc.id)}
    return {
        **acl,
        "VpcId": vpc.id,
        "OwnerId": call.arns.account,
        "IsDefault": True,
        "Entries": [{**_ALLOW_ALL, "Egress": is_egress} for is_egress in (False, True)],
        "Associations": [
            {**acl, "NetworkAclAssociationId": derived_id("aclassoc", subnet.id), "SubnetId": subnet.id}
            for subnet in subnets
            if subnet.vpc_id == vpc.id
        ],
    }
