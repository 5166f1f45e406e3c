"""The rules of security groups. A call changes all the rules that it names, or none."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from typing import Any

from cluster.records.vpcs import SecurityGroup, SecurityGroupRule
from synod.api.aws.errors import ApiError, shortened
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import TAG_SPECIFICATIONS, Change, changes, new_id, new_tags
from synod.api.ec2.listings import LISTING, chosen, listing
from synod.api.ec2.network import GROUP, RULE_PREFIX, RULE_TYPE, Answer, Network, missing_rule, required
from synod.api.ec2.permissions import is_egress, read_permissions, read_rule, read_text, shown_rule

RULES_MAX = 120
"""Of a group in each direction: EC2 allows 60 for IPv4 and 60 for IPv6."""
_PERMISSIONS = """GroupId GroupName DryRun IpPermissions(IpProtocol FromPort ToPort
    IpRanges(CidrIp Description) Ipv6Ranges(CidrIpv6 Description)
    UserIdGroupPairs(GroupId GroupName UserId VpcId Description))"""
_SHORT_FORM = "IpProtocol FromPort ToPort CidrIp SourceSecurityGroupName SourceSecurityGroupOwnerId"
_REFUSED = "IpPermissions(PrefixListIds UserIdGroupPairs(VpcPeeringConnectionId PeeringStatus))"
_FILTERS = {"group-id": "GroupId", "security-group-rule-id": "SecurityGroupRuleId"}


@acts_on(
    f"{_PERMISSIONS} {_SHORT_FORM} {TAG_SPECIFICATIONS}",
    refused=_REFUSED,
    serves="AuthorizeSecurityGroupIngress AuthorizeSecurityGroupEgress",
)
@changes
def authorize(call: Call[Any], network: Network) -> Change:
    group, tagged = network.group(call.params), new_tags(call, RULE_TYPE)
    added = [replace(it, id=new_id(call, RULE_PREFIX), tags=tagged) for it in _given(call, network, group)]
    shown = [shown_rule(call, group, rule) for rule in added]
    return Change([_with_rules(network, group, added)], {"Return": True, "SecurityGroupRules": shown})


@acts_on(
    f"{_PERMISSIONS} {_SHORT_FORM} SecurityGroupRuleIds",
    refused=_REFUSED,
    serves="RevokeSecurityGroupIngress RevokeSecurityGroupEgress",
)
@changes
def revoke(call: Call[Any], network: Network) -> Change:
    group, ids = network.group(call.params), call.get("SecurityGroupRuleIds", [])
    gone = {_by_id(group, name, is_egress(call)).id for name in ids}
    gone |= {_matching(group, rule).id for rule in _given(call, network, group, optional=bool(ids))}
    shown = [shown_rule(call, group, rule) for rule in group.rules if rule.id in gone]
    kept = tuple(rule for rule in group.rules if rule.id not in gone)
    return Change([replace(group, rules=kept)], {"Return": True, "RevokedSecurityGroupRules": shown})


@acts_on(
    f"{_PERMISSIONS} SecurityGroupRuleDescriptions(SecurityGroupRuleId Description)",
    refused=_REFUSED,
    serves="UpdateSecurityGroupRuleDescriptionsIngress UpdateSecurityGroupRuleDescriptionsEgress",
)
@changes
def update_descriptions(call: Call[Any], network: Network) -> Change:
    group, changed = network.group(call.params), []
    for each in call.get("SecurityGroupRuleDescriptions", []):
        old = _by_id(group, required(each, "SecurityGroupRuleId"), is_egress(call))
        changed.append(replace(old, description=read_text(each, "Description")))
    given = _given(call, network, group, optional=bool(changed))
    changed += (replace(_matching(group, rule), description=rule.description) for rule in given)
    return Change([_with_rules(network, group, changed)])


@acts_on(
    """GroupId DryRun SecurityGroupRules(SecurityGroupRuleId
    SecurityGroupRule(IpProtocol FromPort ToPort CidrIpv4 CidrIpv6 ReferencedGroupId Description))""",
    refused="SecurityGroupRules.SecurityGroupRule.PrefixListId",
)
@changes
def modify_security_group_rules(call: Call[Any], network: Network) -> Change:
    group, changed = network.group(call.params), []
    for each in call.limited("SecurityGroupRules", 2 * RULES_MAX):
        old = _by_id(group, each["SecurityGroupRuleId"])
        new = read_rule(required(each, "SecurityGroupRule"), egress=old.egress)
        changed.append(replace(new, id=old.id, tags=old.tags))
    return Change([_with_rules(network, group, changed)])


@acts_on(f"SecurityGroupRuleIds {LISTING}")
async def describe_security_group_rules(call: Call[Any]) -> Answer:
    every = {rule.id: (it, rule) for it in Network(call).visible(GROUP).values() for rule in it.rules}
    rules = chosen(every, call.get("SecurityGroupRuleIds", []), missing_rule)
    return listing(call, "SecurityGroupRules", rules, lambda pair: shown_rule(call, *pair), _FILTERS)


def _given(
    call: Call[Any], network: Network, group: SecurityGroup, *, optional: bool = False
) -> list[SecurityGroupRule]:
    rules = list(islice(read_permissions(call, network, group.vpc_id), RULES_MAX + 1))
    _check_count(len(rules))
    if not rules and not optional:
        required(call.params, "IpPermissions")
    return rules


def _check_count(count: int) -> None:
    if count > RULES_MAX:
        raise ApiError(
            "RulesPerSecurityGroupLimitExceeded", f"A group can have {RULES_MAX} rules in each direction"
        )


def _with_rules(
    network: Network, group: SecurityGroup, changed: Sequence[SecurityGroupRule]
) -> SecurityGroup:
    """Return a group with rules added or, by their ids, replaced."""
    for rule in changed:
        if rule.group_id and network.get(GROUP, rule.group_id).vpc_id != group.vpc_id:
            raise ApiError(GROUP.not_found, f"{group.id} and {rule.group_id} belong to different VPCs")
    rules, seen = tuple({rule.id: rule for rule in (*group.rules, *changed)}.values()), set()
    for effect in map(_effect, rules):
        if effect in seen:
            raise ApiError("InvalidPermission.Duplicate", f"The rule '{effect}' already exists in {group.id}")
        seen.add(effect)
    for egress in (False, True):
        _check_count(sum(rule.egress == egress for rule in rules))
    return replace(group, rules=rules)


def _effect(rule: SecurityGroupRule) -> str:
    """Two rules are the same if this is."""
    peer = f"{'to' if rule.egress else 'from'} {rule.cidr_ipv4 or rule.cidr_ipv6 or rule.group_id}"
    return f"{peer}, protocol {rule.protocol}, ports {rule.from_port} to {rule.to_port}"


def _matching(group: SecurityGroup, wanted: SecurityGroupRule) -> SecurityGroupRule:
    effect = _effect(wanted)
    for rule in group.rules:
        if _effect(rule) == effect:
            return rule
    raise ApiError(
        "InvalidPermission.NotFound", f"The rule '{shortened(effect)}' does not exist in {group.id}"
    )


def _by_id(group: SecurityGroup, name: str, egress: bool | None = None) -> SecurityGroupRule:
    for rule in group.rules:
        if rule.id == name and egress in (None, rule.egress):
            return rule
    raise missing_rule(name)
