"""Network ACLs: each VPC has one, which allows everything. A rule that would restrict is refused.

Terraform adopts that ACL by deleting all its rules, and then creates its own. So an operator can accept
deletions. Traffic still passes, and a direction without a rule for IPv4 is described with one.
"""

from dataclasses import replace
from functools import partial
from itertools import count
from typing import Any

from cluster.records.protections import Protection
from cluster.records.vpcs import ALL_PROTOCOLS, EVERYWHERE, AclRule, NetworkAcl, Subnet, derived_id
from synod.api.aws.errors import ApiError, invalid, unsupported
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import Change, changes
from synod.api.ec2.listings import LISTING, OWNED, chosen, listing, owned
from synod.api.ec2.network import ACL, SUBNET, Answer, Network

RULES_MAX = 40
NUMBER_DEFAULT, NUMBER_MAX = 100, 32_766
_FILTERS = {
    **OWNED,
    "association.subnet-id": "Associations.SubnetId",
    "default": "IsDefault",
    "network-acl-id": "NetworkAclId",
    "vpc-id": "VpcId",
}
_ALL_OF_IPV4, _ALL_OF_IPV6 = {"CidrBlock": EVERYWHERE}, {"Ipv6CidrBlock": "::/0"}


@acts_on(
    "NetworkAclId RuleNumber Egress Protocol RuleAction CidrBlock Ipv6CidrBlock DryRun",
    ignored=dict.fromkeys(("PortRange", "IcmpTypeCode"), "as in EC2, a rule for all protocols has none"),
    serves="CreateNetworkAclEntry ReplaceNetworkAclEntry",
)
@changes
def put_network_acl_entry(call: Call[Any], network: Network) -> Change:
    acl, peers = network.get(ACL, call.get("NetworkAclId")), call.given("CidrBlock", "Ipv6CidrBlock")
    allows_all = (call.get("RuleAction"), call.get("Protocol")) == ("allow", ALL_PROTOCOLS)
    if not allows_all or peers not in (_ALL_OF_IPV4, _ALL_OF_IPV6):
        raise unsupported(
            "A network ACL that restricts traffic is not supported: a rule must allow all protocols for"
            " 0.0.0.0/0 or ::/0. Use a security group."
        )
    if not 1 <= (number := call.get("RuleNumber")) <= NUMBER_MAX:
        raise invalid(f"RuleNumber must be from 1 to {NUMBER_MAX}.")
    others = _others(call, acl)
    if call.operation == "ReplaceNetworkAclEntry":
        _require_rule(call, acl)
    elif others != acl.rules:
        raise ApiError("NetworkAclEntryAlreadyExists", f"{acl.id} already has the rule {number}")
    if len(others) >= RULES_MAX:
        raise ApiError("NetworkAclEntryLimitExceeded", f"A network ACL can have {RULES_MAX} rules")
    rule = AclRule(number=number, egress=call.get("Egress"), is_ipv6=peers == _ALL_OF_IPV6)
    return Change([replace(acl, rules=(*others, rule))])


@acts_on("NetworkAclId RuleNumber Egress DryRun")
@changes
def delete_network_acl_entry(call: Call[Any], network: Network) -> Change:
    acl = network.get(ACL, call.get("NetworkAclId"))
    _require_rule(call, acl)
    call.unenforced(Protection.VPC_ISOLATION, "Deleting a rule")
    return Change([replace(acl, rules=_others(call, acl))])


def _is_named(call: Call[Any], rule: AclRule) -> bool:
    return (rule.number, rule.egress) == (call.get("RuleNumber"), call.get("Egress"))


def _others(call: Call[Any], acl: NetworkAcl) -> tuple[AclRule, ...]:
    return tuple(rule for rule in acl.rules if not _is_named(call, rule))


def _require_rule(call: Call[Any], acl: NetworkAcl) -> None:
    if not any(_is_named(call, rule) for rule in _in_force(acl)):
        raise ApiError("InvalidNetworkAclEntry.NotFound", f"{acl.id} has no rule {call.get('RuleNumber')}")


def _in_force(acl: NetworkAcl) -> list[AclRule]:
    rules = list(acl.rules)
    for egress in (False, True):
        own = {rule.number: rule for rule in acl.rules if rule.egress == egress}
        if all(rule.is_ipv6 for rule in own.values()):
            free = next(number for number in count(NUMBER_DEFAULT) if number not in own)
            rules.append(AclRule(number=free, egress=egress))
    return sorted(rules, key=lambda rule: (rule.egress, rule.number))


@acts_on(f"NetworkAclIds {LISTING}")
async def describe_network_acls(call: Call[Any]) -> Answer:
    network = Network(call)
    acls = chosen(network.visible(ACL), call.get("NetworkAclIds", []), ACL.missing)
    subnets = [
        it for it in network.visible(SUBNET).values() if it.cidr_block or it.zone in network.zones.listed
    ]
    return listing(call, "NetworkAcls", acls, partial(_shown, call, subnets), _FILTERS)


def _shown(call: Call[Any], subnets: list[Subnet], acl: NetworkAcl) -> Answer:
    named = {"NetworkAclId": acl.id}
    return {
        **owned(call, acl),
        **named,
        "VpcId": acl.vpc_id,
        "IsDefault": True,
        "Entries": [
            {
                **(_ALL_OF_IPV6 if rule.is_ipv6 else _ALL_OF_IPV4),
                "RuleNumber": rule.number,
                "Egress": rule.egress,
                "RuleAction": "allow",
                "Protocol": ALL_PROTOCOLS,
            }
            for rule in _in_force(acl)
        ],
        "Associations": [
            {**named, "NetworkAclAssociationId": derived_id("aclassoc", subnet.id), "SubnetId": subnet.id}
            for subnet in subnets
            if subnet.vpc_id == acl.vpc_id
        ],
    }
