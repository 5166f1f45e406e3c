"""Cloud Map's namespaces. There is one network, so ``Vpc`` is ignored and names are unique."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import keys
from cluster.records.names import Namespace
from cluster.state import ClusterState
from journal.offers import Delete, Offer, prefix_range
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.core.quotas import share_refusal
from synod.api.servicediscovery.common import (
    creation,
    done,
    filtered,
    namespace_of,
    repeats,
    shown_named,
    write,
)

NAMESPACES_MAX = 1_000


@acts_on(
    "Name CreatorRequestId Description Tags(Key Value) Properties.DnsProperties.SOA.TTL",
    ignored={"Vpc": "there is one network"},
    serves="CreateHttpNamespace CreatePrivateDnsNamespace",
)
async def create_namespace(call: Call[Arns]) -> Mapping[str, Any]:
    wanted = _with_ttl(
        Namespace(**creation(call), in_dns=call.operation != "CreateHttpNamespace"), call.params
    )

    def decide(state: ClusterState) -> Offer | None:
        if at := state.names.namespaces.get(wanted.id):
            if repeats(wanted, at.record):
                return None
            why = f"The namespace {at.record.name} already exists."
            raise ApiError("NamespaceAlreadyExists", why, fields={"NamespaceId": wanted.id})
        owner = call.api.teams.namespace_owner
        owners = (owner(at.record.name) for at in state.names.namespaces.values())
        if why := share_refusal(owner(wanted.name), owners, NAMESPACES_MAX, "namespaces"):
            raise ApiError("ResourceLimitExceeded", why)
        return write(state, wanted)

    await call.commit(decide)
    return done(call, "CREATE_NAMESPACE", wanted.id)


@acts_on(
    "Id Namespace(Description Properties.DnsProperties.SOA.TTL)",
    ignored={"UpdaterRequestId": "the call is idempotent"},
    serves="UpdateHttpNamespace UpdatePrivateDnsNamespace",
)
async def update_namespace(call: Call[Arns]) -> Mapping[str, Any]:
    given = call.get("Namespace")

    def decide(state: ClusterState) -> tuple[Offer, str]:
        record = _with_ttl(namespace_of(state, call.get("Id")).record, given)
        if given.get("Description") is not None:
            record = replace(record, description=given["Description"])
        return write(state, record), record.id

    return done(call, "UPDATE_NAMESPACE", await call.change(decide))


@acts_on("Id")
async def delete_namespace(call: Call[Arns]) -> Mapping[str, Any]:
    def decide(state: ClusterState) -> tuple[Offer, str]:
        record = namespace_of(state, call.get("Id")).record
        if count := _service_count(state, record):
            raise ApiError(
                "ResourceInUse", f"The namespace {record.name} has {count} services: delete them first."
            )
        key, inside = keys.namespace(record.id), prefix_range(keys.REGISTRIES)
        return Offer(
            (Delete(key),), (key,), (inside,), at=state.revision, label=f"delete {record.id}"
        ), record.id

    return done(call, "DELETE_NAMESPACE", await call.change(decide))


@acts_on("Id")
async def get_namespace(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Namespace": _shown(call, namespace_of(call.state, call.get("Id")).record)}


@acts_on("Filters(Name Values Condition) MaxResults NextToken")
async def list_namespaces(call: Call[Arns]) -> Mapping[str, Any]:
    records = (at.record for at in call.state.names.namespaces.values())
    fitting = (one for one in records if filtered(call, TYPE=_type(one), NAME=one.name, HTTP_NAME=one.name))
    found, more = call.paginate(fitting, lambda namespace: namespace.name)
    return {"Namespaces": [_shown(call, each) for each in found], **more}


def _with_ttl(record: Namespace, given: Mapping[str, Any]) -> Namespace:
    properties = given.get("Properties")
    return replace(record, negative_ttl=properties["DnsProperties"]["SOA"]["TTL"]) if properties else record


def _type(record: Namespace) -> str:
    return "DNS_PRIVATE" if record.in_dns else "HTTP"


def _service_count(state: ClusterState, record: Namespace) -> int:
    return [at.record.namespace for at in state.names.registries.values()].count(record.id)


def _shown(call: Call[Arns], record: Namespace) -> dict[str, Any]:
    zone = {"HostedZoneId": record.id.replace("ns-", "Z").upper(), "SOA": {"TTL": record.negative_ttl}}
    return {
        **shown_named(call, record),
        "Type": _type(record),
        "ServiceCount": _service_count(call.state, record),
        "Properties": {
            "DnsProperties": zone if record.in_dns else {},
            "HttpProperties": {"HttpName": record.name},
        },
    }
