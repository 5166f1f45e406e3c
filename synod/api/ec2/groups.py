"""Security groups."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from cluster.kinds import Kind
from cluster.records.vpcs import DEFAULT_GROUP_NAME, DEFAULT_VPC, EVERYWHERE, SecurityGroup, SecurityGroupRule
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, in_use, new_fields, new_id
from synod.api.ec2.listings import LISTING, OWNED, chosen, listing, owned
from synod.api.ec2.network import GROUP, RULE_PREFIX, VPC, Answer, Network
from synod.api.ec2.permissions import read_text, shown_permissions
from synod.api.ec2.users import check_readable, check_unused

_OF_PERMISSION = {
    "protocol": "IpProtocol",
    "from-port": "FromPort",
    "to-port": "ToPort",
    "cidr": "IpRanges.CidrIp",
    "ipv6-cidr": "Ipv6Ranges.CidrIpv6",
    "group-id": "UserIdGroupPairs.GroupId",
    "user-id": "UserIdGroupPairs.UserId",
}
_FILTERS = {
    **OWNED,
    "group-id": "GroupId",
    "group-name": "GroupName",
    "description": "Description",
    "vpc-id": "VpcId",
    **{f"ip-permission.{name}": f"IpPermissions.{path}" for name, path in _OF_PERMISSION.items()},
    **{
        f"egress.ip-permission.{name}": f"IpPermissionsEgress.{path}" for name, path in _OF_PERMISSION.items()
    },
}


@acts_on(f"GroupName Description VpcId DryRun {TAG_SPECIFICATIONS}", refused="MaxRules")
@changes
def create_security_group(call: Call[Any], network: Network) -> Change:
    """A new group lets nothing in and everything out."""
    vpc, name = network.get(VPC, call.get("VpcId") or DEFAULT_VPC), read_text(call.params, "GroupName")
    if not name.strip() or name.startswith("sg-"):
        raise invalid("GroupName cannot be empty or begin with sg-.")
    if name.lower() == DEFAULT_GROUP_NAME:
        raise ApiError("InvalidGroup.Reserved", f"The name '{name}' is reserved")
    if network.group_named(name, vpc.id):
        raise ApiError("InvalidGroup.Duplicate", f"The security group '{name}' already exists in {vpc.id}")
    group = SecurityGroup(
        **new_fields(call, GROUP),
        name=name,
        vpc_id=vpc.id,
        description=read_text(call.params, "Description"),
        rules=(SecurityGroupRule(id=new_id(call, RULE_PREFIX), egress=True, cidr_ipv4=EVERYWHERE),),
    )
    return Change([group], _shown(call, network, group))


@acts_on("GroupId GroupName DryRun")
@changes
def delete_security_group(call: Call[Any], network: Network) -> Change:
    group = network.group(call.params)
    if group.name == DEFAULT_GROUP_NAME:
        raise ApiError("CannotDelete", f"{group.id} is the default group of {group.vpc_id}")
    check_readable(call.state, group, Kind.SECURITY_GROUP)
    others = list(_without_rules_on(group, network))
    return Change(others, {"Return": True, "GroupId": group.id}, [group], check_unused(call, group))


def _without_rules_on(group: SecurityGroup, network: Network) -> Iterator[SecurityGroup]:
    """One team cannot hold another's group. Its rules go with the group: they would match nothing."""
    for other in network.all(GROUP).values():
        kept = tuple(rule for rule in other.rules if rule.group_id != group.id)
        if other.id != group.id and kept != other.rules:
            if not group.team or other.team in ("", group.team):
                raise in_use(group, f"a rule of {other.id}")
            yield replace(other, rules=kept)


@acts_on(f"GroupIds GroupNames {LISTING}")
async def describe_security_groups(call: Call[Any]) -> Answer:
    network = Network(call)
    names = call.limited("GroupNames", GROUP.count_max, least=0)
    asked = {it: it for it in call.get("GroupIds", [])}
    asked |= {network.group({"GroupName": name}).id: name for name in names}
    groups = chosen(network.visible(GROUP), asked, lambda it: GROUP.missing(asked[it]))
    return listing(call, "SecurityGroups", groups, partial(_shown, call, network), _FILTERS)


def _shown(call: Call[Any], network: Network, group: SecurityGroup) -> Answer:
    return {
        **owned(call, group),
        "GroupId": group.id,
        "SecurityGroupArn": network.arn(group),
        "GroupName": group.name,
        "Description": group.description,
        "VpcId": group.vpc_id,
        "IpPermissions": shown_permissions(call, (rule for rule in group.rules if not rule.egress)),
        "IpPermissionsEgress": shown_permissions(call, (rule for rule in group.rules if rule.egress)),
    }
