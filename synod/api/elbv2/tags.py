"""Tags of balancers, listeners, rules and target groups."""

from dataclasses import replace

from cluster.records import Listener, Rule, Tag
from synod.api.aws import tags
from synod.api.aws.parameters import acts_on
from synod.api.elbv2 import lookup
from synod.api.elbv2.lookup import Answer, Call, Decision, Resource

RESOURCES_MAX = 20


def tags_of(call: Call, before: tuple[Tag, ...] = ()) -> tuple[Tag, ...]:
    """Return tags with the call's ``Tags`` added and its ``TagKeys`` removed."""
    return tags.merge(before, call.get("Tags", ()), call.get("TagKeys", ()), allow_duplicates=False)


def _tagged(call: Call, arn: str) -> tuple[Resource, Rule | None]:
    match lookup.resource_of(arn).partition("/")[0]:
        case "listener-rule":
            return lookup.rule_of(call, arn)
        case "listener":
            return lookup.listener_of(call, arn), None
        case "targetgroup":
            return lookup.group_of(call, arn), None
    return lookup.balancer_of(call, arn), None


@acts_on("ResourceArns Tags(Key Value) TagKeys", serves="AddTags RemoveTags")
@lookup.changes
def change_tags(call: Call) -> Decision:
    changed: dict[str, Resource] = {}
    for arn in call.limited("ResourceArns", RESOURCES_MAX):
        record, rule = _tagged(call, arn)
        record = changed.get(record.id, record)  # a listener and its rules are one record
        if rule is not None and isinstance(record, Listener):
            changed[record.id] = lookup.with_rule(
                record, rule.id, replace(rule, tags=tags_of(call, rule.tags))
            )
        else:
            changed[record.id] = replace(record, tags=tags_of(call, record.tags))
    return [lookup.put(record) for record in changed.values()], {}


@acts_on("ResourceArns")
async def describe_tags(call: Call) -> Answer:
    found = []
    for arn in call.limited("ResourceArns", RESOURCES_MAX):
        record, rule = _tagged(call, arn)
        found.append({"ResourceArn": arn, "Tags": tags.as_list((rule or record).tags)})
    return {"TagDescriptions": found}
