"""Tags of namespaces and services."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from api.aws.arns import Arns
from api.aws.errors import ApiError
from api.core.calls import Call, Handler
from api.ecs.find import TAGS_MAX
from api.servicediscovery.lookup import given_tags, id_of, write
from cluster.records.names import (
    Namespace,
    Registry,
)
from cluster.state import ClusterState
from journal.offers import Offer


async def change_tags(call: Call[Arns]) -> Mapping[str, Any]:
    """Add the call's ``Tags``, or take away its ``TagKeys``."""
    added = given_tags(call)
    dropped = {*call.get("TagKeys", []), *(tag.key for tag in added)}

    def decide(state: ClusterState) -> tuple[Offer, None]:
        record = _tagged(call)
        tags = (*(tag for tag in record.tags if tag.key not in dropped), *added)
        if len(tags) > TAGS_MAX:
            raise ApiError("TooManyTagsException", f"A resource can have at most {TAGS_MAX} tags.")
        return write(state, replace(record, tags=tags)), None

    await call.change(decide)
    return {}


async def list_tags(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": [{"Key": tag.key, "Value": tag.value} for tag in _tagged(call).tags]}


def _tagged(call: Call[Arns]) -> Namespace | Registry:
    names, arn = call.state.names, call.get("ResourceARN")
    if at := names.namespaces.get(id_of(arn)) or names.registries.get(id_of(arn)):
        return at.record
    raise ApiError("ResourceNotFoundException", f"There is no namespace or service {arn!r}.")


HANDLERS: Mapping[str, Handler[Arns]] = {
    "TagResource": change_tags,
    "UntagResource": change_tags,
    "ListTagsForResource": list_tags,
}
