"""Cloud Map's services: one name each."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import keys
from cluster.records.names import Namespace, Registry, name_problem
from cluster.state import ClusterState
from journal.offers import Delete, Offer, prefix_range
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call, commits
from synod.api.core.quotas import share_refusal
from synod.api.servicediscovery import common

REGISTRIES_MAX = 10_000


@acts_on(
    "Name NamespaceId CreatorRequestId Description Type Tags(Key Value)"
    " DnsConfig(NamespaceId RoutingPolicy DnsRecords(Type TTL))",
    ignored={"HealthCheckCustomConfig.FailureThreshold": "it is always 1, as in AWS"},
    refused="HealthCheckConfig",
)
async def create_service(call: Call[Arns]) -> Mapping[str, Any]:
    dns = call.get("DnsConfig", {})
    given = call.get("NamespaceId") or dns.get("NamespaceId")
    if not given:
        raise invalid("NamespaceId is required.")
    ttls = _ttls(call.params)
    wanted = Registry(
        **common.creation(call),
        namespace=common.id_of(given),
        ttls=ttls,
        is_srv_first=list(ttls) == ["SRV", "A"],
        routing_policy=dns.get("RoutingPolicy") or "MULTIVALUE",
        has_custom_health=call.get("HealthCheckCustomConfig") is not None,
    )

    def decide(state: ClusterState) -> tuple[Offer | None, Registry]:
        _check(wanted, common.namespace_of(state, given).record)
        if at := state.names.registries.get(wanted.id):
            if common.repeats(wanted, at.record):
                return None, at.record
            why = f"The service {at.record.name} already exists."
            raise ApiError("ServiceAlreadyExists", why, fields={"ServiceId": wanted.id})
        teams = {
            key: call.api.teams.namespace_owner(at.record.name) for key, at in state.names.namespaces.items()
        }
        owners = (teams.get(at.record.namespace, "") for at in state.names.registries.values())
        if why := share_refusal(teams.get(wanted.namespace, ""), owners, REGISTRIES_MAX, "services"):
            raise ApiError("ResourceLimitExceeded", why)
        return common.write(state, wanted, keys.namespace(wanted.namespace)), wanted

    return {"Service": _shown(call, await call.change(decide))}


@acts_on("Id Service(Description DnsConfig.DnsRecords(Type TTL))", refused="Service.HealthCheckConfig")
async def update_service(call: Call[Arns]) -> Mapping[str, Any]:
    given = call.get("Service")

    def decide(state: ClusterState) -> tuple[Offer, Registry]:
        record = common.registry_of(state, call.get("Id")).record
        record = replace(record, ttls=_ttls(given) or record.ttls)
        if given.get("Description") is not None:
            record = replace(record, description=given["Description"])
        _check(record, common.namespace_of(state, record.namespace).record)
        return common.write(state, record), record

    record = await call.change(decide)
    return common.done(call, "UPDATE_SERVICE", record.namespace, record.id)


@acts_on("Id")
@commits
def delete_service(call: Call[Arns], state: ClusterState) -> Offer:
    record = common.registry_of(state, call.get("Id")).record
    if count := len(state.names.endpoints(record.id)):
        raise ApiError("ResourceInUse", f"The service {record.name} has {count} registered instances.")
    key, inside = keys.registry(record.id), prefix_range(keys.endpoints_of(record.id))
    return Offer((Delete(key),), (key,), (inside,), at=state.revision, label=f"delete {record.id}")


@acts_on("Id")
async def get_service(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Service": _shown(call, common.registry_of(call.state, call.get("Id")).record)}


@acts_on("Filters(Name Values Condition) MaxResults NextToken")
async def list_services(call: Call[Arns]) -> Mapping[str, Any]:
    records = (at.record for at in call.state.names.registries.values())
    fitting = (one for one in records if common.filtered(call, NAMESPACE_ID=one.namespace))
    found, more = call.paginate(fitting, lambda registry: f"{registry.name} {registry.namespace}")
    return {"Services": [_shown(call, each) for each in found], **more}


def _ttls(given: Mapping[str, Any]) -> dict[str, int]:
    """Return the TTLs of a service's records. Raises ``ApiError`` for what is not served."""
    if given.get("HealthCheckConfig"):
        raise invalid("HealthCheckConfig needs Route 53 and is not supported: use HealthCheckCustomConfig.")
    dns = given.get("DnsConfig")
    if not dns:
        return {}
    if given.get("Type") == "HTTP":
        raise invalid("DnsConfig is not allowed for a service of Type HTTP.")
    ttls = {each["Type"]: each["TTL"] for each in dns["DnsRecords"]}
    if not ttls or len(ttls) < len(dns["DnsRecords"]) or ttls.keys() - {"A", "SRV"}:
        raise invalid("DnsConfig.DnsRecords: expected one A record, one SRV record, or one of each.")
    return ttls


def _check(record: Registry, namespace: Namespace) -> None:
    if record.ttls and not namespace.in_dns:
        raise invalid(f"DnsConfig: {namespace.name} is an HTTP namespace, which is not in DNS.")
    if record.ttls and (problem := name_problem(f"{record.name}.{namespace.name}")):
        raise invalid(f"Name: {problem}.")


def _shown(call: Call[Arns], record: Registry) -> dict[str, Any]:
    ttls = sorted(record.ttls.items(), reverse=record.is_srv_first)
    dns = {
        "NamespaceId": record.namespace,
        "RoutingPolicy": record.routing_policy,
        "DnsRecords": [{"Type": kind, "TTL": ttl} for kind, ttl in ttls],
    }
    return {
        **common.shown_named(call, record),
        "NamespaceId": record.namespace,
        "InstanceCount": len(call.state.names.endpoints(record.id)),
        "Type": "DNS_HTTP" if record.ttls else "HTTP",
        "DnsConfig": dns if record.ttls else None,
        "HealthCheckCustomConfig": {"FailureThreshold": 1} if record.has_custom_health else None,
    }
