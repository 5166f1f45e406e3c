"""Tags of the network's resources and of rules."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.records.vpcs import NetworkResource, SecurityGroup
from synod.api.aws import tags
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ec2.changes import Change, changes
from synod.api.ec2.listings import LISTING, listing
from synod.api.ec2.network import GROUP, RULE_TYPE, TYPES, Answer, Network

RESOURCES_MAX = 100
_FILTERS = {"key": "Key", "value": "Value", "resource-id": "ResourceId", "resource-type": "ResourceType"}


@acts_on("Resources Tags(Key Value) DryRun", serves="CreateTags DeleteTags")
@changes
def change_tags(call: Call[Any], network: Network) -> Change:
    changed: dict[str, NetworkResource] = {}
    for name in call.limited("Resources", RESOURCES_MAX):
        holder = network.holder(name)
        old = changed.get(holder.id, holder)
        if isinstance(old, SecurityGroup) and name != old.id:
            rules = (replace(it, tags=_merged(call, it.tags)) if it.id == name else it for it in old.rules)
            changed[old.id] = replace(old, rules=tuple(rules))
        else:
            changed[old.id] = replace(old, tags=_merged(call, old.tags))
    return Change(list(changed.values()))


def _merged(call: Call[Any], old: Mapping[str, str]) -> Mapping[str, str]:
    """DeleteTags deletes a tag only if it has the value given, and all tags if it names none."""
    given = call.get("Tags", [])
    if call.operation == "CreateTags":
        return tags.merge(old, given)
    gone = [tag.get("Key") for tag in given if tag.get("Value") in (None, old.get(tag.get("Key")))]
    return tags.merge(old, removed=gone) if given else {}


@acts_on(LISTING)
async def describe_tags(call: Call[Any]) -> Answer:
    network = Network(call)
    tagged = [(of.name, it) for of in TYPES for it in network.visible(of).values()]
    tagged += [(RULE_TYPE, rule) for group in network.visible(GROUP).values() for rule in group.rules]

    def show(item: tuple[str, Any, str]) -> Answer:
        of, record, key = item
        tag = {"Key": key, "Value": record.tags[key]}
        return {"ResourceType": of, "ResourceId": record.id, **tag, "Tags": [tag]}  # the last is for filters

    return listing(
        call,
        "Tags",
        {f"{it.id}/{key}": (of, it, key) for of, it in tagged for key in it.tags},
        show,
        _FILTERS,
    )
