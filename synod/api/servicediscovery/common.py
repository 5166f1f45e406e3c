"""Code shared by namespaces and services: lookups, filters, operations and tags."""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import keys
from cluster.arn import Arn
from cluster.records.names import Named, Namespace, Registry, namespace_id
from cluster.state import At, ClusterState
from journal.offers import Offer, Put
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call, commits
from synod.api.ecs.names import arn_of


def id_of(given: str) -> str:
    """Return an id that may have come as an ARN."""
    return given.rpartition("/")[2]


def namespace_named(given: str) -> str:
    """Return the id of a namespace that is given by its name or its ARN."""
    return id_of(given) if Arn.parse(given) else namespace_id(given)


def namespace_of(state: ClusterState, given: str) -> At[Namespace]:
    if at := state.names.namespaces.get(id_of(given)):
        return at
    raise ApiError("NamespaceNotFound", f"There is no namespace {given!r}.")


def registry_of(state: ClusterState, given: str) -> At[Registry]:
    if at := state.names.registries.get(id_of(given)):
        return at
    raise ApiError("ServiceNotFound", f"There is no service {given!r}.")


def is_ours(call: Call[Arns]) -> bool:
    """Say whether ``OwnerAccount``, if it is given, is the only account there is."""
    return bool(call.get("OwnerAccount", call.arns.account) == call.arns.account)


def creation(call: Call[Arns]) -> dict[str, Any]:
    """Return the fields of ``Named`` for what a call creates."""
    return {
        "name": call.get("Name"),
        "description": call.get("Description", ""),
        "creator_request_id": call.get("CreatorRequestId", ""),
        "created_at": call.now(),
        "tags": tags.merge((), call.get("Tags", ()), allow_duplicates=False),
    }


def repeats(wanted: Named, present: Named) -> bool:
    """Say whether a call to create something is the one that did, sent again."""
    return bool(wanted.creator_request_id) and replace(wanted, created_at=present.created_at) == present


def shown_named(call: Call[Arns], record: Namespace | Registry) -> dict[str, Any]:
    return {
        "Id": record.id,
        "Arn": arn_of(call.arns, record.id),
        "ResourceOwner": call.arns.account,
        "Name": record.name,
        "Description": record.description or None,
        "CreateDate": record.created_at,
        "CreatorRequestId": record.creator_request_id or None,
    }


def write(state: ClusterState, record: Namespace | Registry, *also_read: bytes) -> Offer:
    """Return the offer that puts a record, if it is as ``state`` has it. Raises ``ApiError``."""
    if problem := record.problem():
        raise invalid(f"{problem}.")
    key = keys.namespace(record.id) if isinstance(record, Namespace) else keys.registry(record.id)
    return Offer((Put(key, record.pack()),), (key, *also_read), at=state.revision, label=f"put {record.id}")


def filtered(call: Call[Arns], **facts: str) -> bool:
    """Say whether something passes the call's ``Filters``."""
    for each in call.get("Filters", []):
        fact, condition = {**facts, "RESOURCE_OWNER": "SELF"}[each["Name"]], each.get("Condition") or "EQ"
        values = tuple(map(id_of, each["Values"]) if each["Name"] == "NAMESPACE_ID" else each["Values"])
        if condition == "BETWEEN":
            raise invalid(f"Filters: {each['Name']} takes EQ, IN or BEGINS_WITH.")
        if not (fact.startswith(values) if condition == "BEGINS_WITH" else fact in values):
            return False
    return True


# -- operations: each is over when its id is given out. The id says all of it, and nothing is kept ---

_ID = re.compile(
    r"(?P<type>(?:create|update|delete)_namespace|update_service|(?:de)?register_instance)"
    r"\.(?P<ms>[0-9]{1,13})\.(?P<NAMESPACE>ns-\w+)(?:\.(?P<SERVICE>srv-\w+)(?:\.(?P<INSTANCE>.+))?)?"
)


def done(call: Call[Arns], kind: str, *targets: str) -> Mapping[str, Any]:
    """Return the answer of a call that has done its work. ``targets``: namespace, service, instance."""
    return {"OperationId": ".".join((kind.lower(), str(int(call.now() * 1000)), *targets))}


@acts_on("OperationId OwnerAccount")
async def get_operation(call: Call[Arns]) -> Mapping[str, Any]:
    found = _ID.fullmatch(call.get("OperationId"))
    if not found or not is_ours(call):
        raise ApiError("OperationNotFound", f"There is no operation {call.get('OperationId')!r}.")
    at = int(found["ms"]) / 1000
    return {
        "Operation": {
            "Id": found[0],
            "OwnerAccount": call.arns.account,
            "Type": found["type"].upper(),
            "Status": "SUCCESS",
            "CreateDate": at,
            "UpdateDate": at,
            "Targets": {name: found[name] for name in ("NAMESPACE", "SERVICE", "INSTANCE") if found[name]},
        }
    }


# -- tags -----------------------------------------------------------------------------


@acts_on("ResourceARN Tags(Key Value) TagKeys", serves="TagResource UntagResource")
@commits
def change_tags(call: Call[Arns], state: ClusterState) -> Offer:
    return write(state, tags.tagged(_find(call), call.params, allow_duplicates=False))


@acts_on("ResourceARN")
async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": tags.as_list(_find(call).tags)}


def _find(call: Call[Arns]) -> Namespace | Registry:
    names, arn = call.state.names, call.get("ResourceARN")
    if at := names.namespaces.get(id_of(arn)) or names.registries.get(id_of(arn)):
        return at.record
    raise ApiError("ResourceNotFoundException", f"There is no namespace or service {arn!r}.")
