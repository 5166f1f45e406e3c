"""Tags of namespaces and services."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from api.aws import tags
from api.aws.arns import Arns
from api.aws.errors import ApiError
from api.aws.parameters import acts_on
from api.core.calls import Call
from api.servicediscovery.lookup import id_of, write
from cluster.records.names import Namespace, Registry


@acts_on("ResourceARN Tags(Key Value) TagKeys", serves="TagResource UntagResource")
async def change_tags(call: Call[Arns]) -> Mapping[str, Any]:
    await call.commit(
        lambda state: write(state, tags.tagged(_find(call), call.params, allow_duplicates=False))
    )
    return {}


@acts_on("ResourceARN")
async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": tags.as_list(_find(call).tags)}


def _find(call: Call[Arns]) -> Namespace | Registry:
    names, arn = call.state.names, call.get("ResourceARN")
    if at := names.namespaces.get(id_of(arn)) or names.registries.get(id_of(arn)):
        return at.record
    raise ApiError("ResourceNotFoundException", f"There is no namespace or service {arn!r}.")
