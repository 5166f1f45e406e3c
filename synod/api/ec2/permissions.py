"""Rules in the two forms that EC2 has for them: ``IpPermissions``, and ``SecurityGroupRule``."""

import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network
from typing import Any

from cluster.records.vpcs import ALL_PROTOCOLS, ANY, PROTOCOL_NUMBERS, SecurityGroup, SecurityGroupRule
from synod.api.aws import tags
from synod.api.aws.errors import ApiError, invalid, unsupported
from synod.api.core.calls import Call
from synod.api.ec2.network import RULE_TYPE, Answer, Network, required
from synod.api.ec2.vpcs import read_cidr

TEXT_CHARS_MAX = 255
_TEXT = re.compile(rf"[ -~]{{0,{TEXT_CHARS_MAX}}}")
_PROTOCOL_NAMES = {"all": ALL_PROTOCOLS} | {str(number): name for name, number in PROTOCOL_NUMBERS.items()}
_SHORT_FORM = ("IpProtocol", "FromPort", "ToPort", "CidrIp", "SourceSecurityGroupName")


def read_text(params: Answer, name: str) -> str:
    text: str = params.get(name) or ""
    if not _TEXT.fullmatch(text):
        raise invalid(f"{name} can have at most {TEXT_CHARS_MAX} printable ASCII characters.")
    return text


def read_rule(given: Answer, *, egress: bool) -> SecurityGroupRule:
    """Return a rule without an id."""
    if given.get("PrefixListId"):
        raise unsupported("A rule with a prefix list is not supported; list its CIDR blocks instead.")
    protocol = required(given, "IpProtocol").lower()
    protocol = _PROTOCOL_NAMES.get(protocol, protocol)
    ports = given if protocol in PROTOCOL_NUMBERS else {}  # as in EC2, other protocols' ports mean nothing
    rule = SecurityGroupRule(
        id="",
        egress=egress,
        protocol=protocol,
        from_port=ports.get("FromPort", ANY),
        to_port=ports.get("ToPort", ANY),
        cidr_ipv4=read_cidr(given["CidrIpv4"], IPv4Network) if given.get("CidrIpv4") else "",
        cidr_ipv6=read_cidr(given["CidrIpv6"], IPv6Network) if given.get("CidrIpv6") else "",
        group_id=given.get("ReferencedGroupId", ""),
        description=read_text(given, "Description"),
    )
    if problem := rule.problem():
        raise invalid(f"The rule is invalid: {problem}.")
    return rule


def read_permissions(call: Call[Any], network: Network, vpc_id: str) -> Iterator[SecurityGroupRule]:
    """Yield one rule, without an id, for each peer of each permission in a call."""
    for permission in _permissions(call):
        peers = [
            *({**it, "CidrIpv4": it.get("CidrIp")} for it in permission.get("IpRanges", [])),
            *permission.get("Ipv6Ranges", []),
            *permission.get("PrefixListIds", []),
        ]
        for pair in permission.get("UserIdGroupPairs", []):
            is_foreign = (pair.get("UserId") or call.arns.account) != call.arns.account
            if is_foreign or pair.get("VpcPeeringConnectionId") or pair.get("PeeringStatus"):
                raise unsupported("A rule with a group of another account or a peered VPC is not supported.")
            peer = pair.get("GroupId") or network.group(pair, pair.get("VpcId") or vpc_id).id
            peers.append({**pair, "ReferencedGroupId": peer})
        for each in peers or [{}]:
            yield read_rule({**permission, **each}, egress=is_egress(call))


def is_egress(call: Call[Any]) -> bool:
    return call.operation.endswith("Egress")


def _permissions(call: Call[Any]) -> Sequence[Answer]:
    short, listed = call.given(*_SHORT_FORM), list(call.get("IpPermissions", []))
    if not short:
        return listed
    if listed:
        raise ApiError("InvalidParameterCombination", f"{min(short)} cannot be combined with IpPermissions")
    if name := short.get("SourceSecurityGroupName"):
        pair = {"GroupName": name, "UserId": call.get("SourceSecurityGroupOwnerId")}
        short = {**(short if len(short) > 1 else {"IpProtocol": ALL_PROTOCOLS}), "UserIdGroupPairs": [pair]}
    return [{**short, "IpRanges": [call.given("CidrIp")] if "CidrIp" in short else []}]


def shown_permissions(call: Call[Any], rules: Iterable[SecurityGroupRule]) -> list[Answer]:
    """Rules with the same protocol and ports are one permission."""
    merged: dict[tuple[str, int, int], dict[str, Any]] = {}
    for rule in rules:
        new: dict[str, Any] = {
            name: [] for name in ("IpRanges", "Ipv6Ranges", "UserIdGroupPairs", "PrefixListIds")
        }
        if rule.protocol in PROTOCOL_NUMBERS:
            new |= {"FromPort": rule.from_port, "ToPort": rule.to_port}
        permission = merged.setdefault(
            (rule.protocol, rule.from_port, rule.to_port), {"IpProtocol": rule.protocol, **new}
        )
        if rule.group_id:
            member, peer = "UserIdGroupPairs", {"GroupId": rule.group_id, "UserId": call.arns.account}
        elif rule.cidr_ipv6:
            member, peer = "Ipv6Ranges", {"CidrIpv6": rule.cidr_ipv6}
        else:
            member, peer = "IpRanges", {"CidrIp": rule.cidr_ipv4}
        permission[member].append({**peer, "Description": rule.description or None})
    return list(merged.values())


def shown_rule(call: Call[Any], group: SecurityGroup, rule: SecurityGroupRule) -> Answer:
    peer = {"GroupId": rule.group_id, "UserId": call.arns.account}
    return {
        "SecurityGroupRuleId": rule.id,
        "SecurityGroupRuleArn": call.arns.arn("ec2", f"{RULE_TYPE}/{rule.id}"),
        "GroupId": group.id,
        "GroupOwnerId": call.arns.account,
        "IsEgress": rule.egress,
        "IpProtocol": rule.protocol,
        "FromPort": rule.from_port,
        "ToPort": rule.to_port,
        "CidrIpv4": rule.cidr_ipv4 or None,
        "CidrIpv6": rule.cidr_ipv6 or None,
        "ReferencedGroupInfo": peer if rule.group_id else None,
        "ReferencedGroupId": rule.group_id or None,
        "Description": rule.description or None,
        "Tags": tags.as_list(rule.tags),
    }
