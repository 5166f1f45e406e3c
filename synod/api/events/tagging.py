"""The tags of rules and of event buses."""

from collections.abc import Mapping
from typing import Any

from synod.api.aws import tags
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.events import buses, store
from synod.api.events.arns import bus_in


@acts_on("ResourceARN Tags(Key Value) TagKeys", serves="TagResource UntagResource")
async def change_tags(call: Call) -> None:
    if bus_in(call.get("ResourceARN")):
        await buses.change(call, lambda bus: tags.tagged(bus, call.params))
    else:
        await store.change(
            call, lambda old: tags.tagged(store.existing(call, old), call.params, allow_reserved=True)
        )


@acts_on("ResourceARN")
async def list_tags_for_resource(call: Call) -> Mapping[str, Any]:
    tagged = await buses.find(call) if bus_in(call.get("ResourceARN")) else await store.find(call)
    return {"Tags": tags.as_list(tagged.tags)}
