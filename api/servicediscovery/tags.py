"""Tags of namespaces and services."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from api.aws import tags
from api.aws.arns import Arns
from api.aws.errors import ApiError
from api.aws.parameters import acts_on
from api.core.calls import Call
from api.servicediscovery.lookup import id_of, write
from cluster.records.names import (
    Namespace,
    Registry,
)
from cluster.state import ClusterState
from journal.offers import Offer


@acts_on("ResourceARN Tags(Key Value) TagKeys", serves="TagResource UntagResource")
async def change_tags(call: Call[Arns]) -> Mapping[str, Any]:
    """Add the call's ``Tags``, or take away its ``TagKeys``."""

    def decide(state: ClusterState) -> tuple[Offer, None]:
        record = _tagged(call)
        merged = tags.merge(
            record.tags, call.get("Tags", ()), call.get("TagKeys", ()), allow_duplicates=False
        )
        return write(state, replace(record, tags=merged)), None

    await call.change(decide)
    return {}


@acts_on("ResourceARN")
async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": tags.as_list(_tagged(call).tags)}


def _tagged(call: Call[Arns]) -> Namespace | Registry:
    names, arn = call.state.names, call.get("ResourceARN")
    if at := names.namespaces.get(id_of(arn)) or names.registries.get(id_of(arn)):
        return at.record
    raise ApiError("ResourceNotFoundException", f"There is no namespace or service {arn!r}.")
