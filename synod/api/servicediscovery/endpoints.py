"""Cloud Map's instances. These include tasks, which the scheduler registers and deregisters."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from cluster import keys
from cluster.network.names import usable
from cluster.records import HealthStatus
from cluster.records.names import PORT_MAX, Endpoint, Registry, endpoint_label, registry_id
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.ecs.present import ZONE
from synod.api.servicediscovery.common import done, is_ours, namespace_named, registry_of

ENDPOINTS_MAX = 1_000
"""Of one service, registered by hand."""
ATTRIBUTES_CHARS_MAX = 5_000
DISCOVERED = 100
ADDRESS, PORT, FIRST_HEALTH = "AWS_INSTANCE_IPV4", "AWS_INSTANCE_PORT", "AWS_INIT_HEALTH_STATUS"


@acts_on("ServiceId InstanceId Attributes", ignored={"CreatorRequestId": "the call is idempotent"})
async def register_instance(call: Call[Arns]) -> Mapping[str, Any]:
    def registered(registry: Registry, before: Endpoint | None) -> Endpoint:
        others = call.state.names.endpoints(registry.id).values()
        if before is None and sum(not at.record.cluster for at in others) >= ENDPOINTS_MAX:
            raise ApiError("ResourceLimitExceeded", f"A service can have at most {ENDPOINTS_MAX} instances.")
        wanted = _wanted(call.get("InstanceId"), call.get("Attributes"), registry)
        return replace(wanted, health=before.health) if before else wanted

    return done(call, "REGISTER_INSTANCE", *await _change(call, registered))


@acts_on("ServiceId InstanceId")
async def deregister_instance(call: Call[Arns]) -> Mapping[str, Any]:
    def deregistered(registry: Registry, _before: Endpoint | None) -> None:
        _endpoint(call, registry, call.get("InstanceId"))

    return done(call, "DEREGISTER_INSTANCE", *await _change(call, deregistered))


@acts_on("ServiceId InstanceId Status")
async def update_instance_custom_health_status(call: Call[Arns]) -> None:
    def updated(registry: Registry, _before: Endpoint | None) -> Endpoint:
        if not registry.has_custom_health:
            raise ApiError(
                "CustomHealthNotFound", f"The service {registry.name} has no HealthCheckCustomConfig."
            )
        return replace(
            _endpoint(call, registry, call.get("InstanceId")), health=HealthStatus(call.get("Status"))
        )

    await _change(call, updated)


async def _change(
    call: Call[Arns], make: Callable[[Registry, Endpoint | None], Endpoint | None]
) -> list[str]:
    """Put what ``make`` returns in place of the call's endpoint; return the operation's targets."""
    label = endpoint_label(call.get("InstanceId"))

    def decide(state: ClusterState) -> tuple[Offer, list[str]]:
        registry = registry_of(state, call.get("ServiceId")).record
        at = state.names.endpoints(registry.id).get(label)
        if at and at.record.cluster:
            raise invalid(f"The instance {at.record.id} is a task, which its ECS service registers.")
        key, made = keys.endpoints_of(registry.id) + label.encode(), make(registry, at.record if at else None)
        change = Put(key, made.pack()) if made else Delete(key)
        offer = Offer((change,), (key, keys.registry(registry.id)), at=state.revision, label=call.operation)
        return offer, [registry.namespace, registry.id, call.get("InstanceId")]

    return await call.change(decide)


def _wanted(name: str, attributes: Mapping[str, str], registry: Registry) -> Endpoint:
    if sum(len(key) + len(value) for key, value in attributes.items()) > ATTRIBUTES_CHARS_MAX:
        raise invalid(f"Attributes: at most {ATTRIBUTES_CHARS_MAX} characters in total.")
    for attribute, is_needed in ((ADDRESS, bool(registry.ttls)), (PORT, "SRV" in registry.ttls)):
        if is_needed and not attributes.get(attribute):
            raise invalid(f"Attributes: the DNS records of {registry.name} need {attribute}.")
    port, health = attributes.get(PORT, ""), attributes.get(FIRST_HEALTH, "HEALTHY")
    if port and not (port.isascii() and port.isdecimal() and 0 < int(port) <= PORT_MAX):
        raise invalid(f"Attributes: {PORT} must be between 1 and {PORT_MAX}.")
    if health not in ("HEALTHY", "UNHEALTHY"):
        raise invalid(f"Attributes: {FIRST_HEALTH} must be HEALTHY or UNHEALTHY.")
    wanted = Endpoint(
        id=name,
        address=attributes.get(ADDRESS, ""),
        port=int(port or 0),
        health=HealthStatus(health if registry.has_custom_health else "HEALTHY"),
        attributes=attributes,
    )
    if problem := wanted.problem():
        raise invalid(f"Attributes: {ADDRESS}: {problem}.")
    return wanted


# -- looking --------------------------------------------------------------------------


@acts_on("ServiceId InstanceId")
async def get_instance(call: Call[Arns]) -> Mapping[str, Any]:
    found = _endpoint(call, registry_of(call.state, call.get("ServiceId")).record, call.get("InstanceId"))
    return {"Instance": {"Id": found.id, "Attributes": _attributes(call, found)}}


@acts_on("ServiceId MaxResults NextToken")
async def list_instances(call: Call[Arns]) -> Mapping[str, Any]:
    registry = registry_of(call.state, call.get("ServiceId")).record
    endpoints = call.state.names.endpoints(registry.id)
    labels, more = call.paginate(endpoints)
    found = (endpoints[label].record for label in labels)
    return {"Instances": [{"Id": each.id, "Attributes": _attributes(call, each)} for each in found], **more}


@acts_on("ServiceId Instances MaxResults NextToken")
async def get_instances_health_status(call: Call[Arns]) -> Mapping[str, Any]:
    registry = registry_of(call.state, call.get("ServiceId")).record
    named = {name: _endpoint(call, registry, name) for name in call.limited("Instances", DISCOVERED, least=0)}
    every = named or {label: at.record for label, at in call.state.names.endpoints(registry.id).items()}
    labels, more = call.paginate(every)
    return {"Status": {every[label].id: every[label].health for label in labels}, **more}


@acts_on(
    "NamespaceName ServiceName OwnerAccount QueryParameters OptionalParameters HealthStatus MaxResults",
    serves="DiscoverInstances DiscoverInstancesRevision",
)
async def discover_instances(call: Call[Arns]) -> Mapping[str, Any]:
    names, space, name = call.state.names, call.get("NamespaceName"), call.get("ServiceName")
    namespace = namespace_named(space)
    if namespace not in names.namespaces or not is_ours(call):
        raise ApiError("NamespaceNotFound", f"There is no namespace {space!r}.")
    registry = names.registries.get(registry_id(namespace, name))
    if registry is None:
        raise ApiError("ServiceNotFound", f"There is no service {name!r} in {space}.")

    def having(parameter: str, among: list[Endpoint]) -> list[Endpoint]:
        wanted = call.get(parameter, {}).items()
        return [each for each in among if not wanted or wanted <= _attributes(call, each).items()]

    every = having("QueryParameters", [at.record for at in names.endpoints(registry.record.id).values()])
    found = {
        "HEALTHY": usable(every),
        "HEALTHY_OR_ELSE_ALL": usable(every) or every,
        "UNHEALTHY": [each for each in every if each.health is HealthStatus.UNHEALTHY],
        "ALL": every,
    }[call.get("HealthStatus", "HEALTHY")]
    found = having("OptionalParameters", found) or found
    shown = [
        {
            "InstanceId": each.id,
            "NamespaceName": names.namespaces[namespace].record.name,
            "ServiceName": registry.record.name,
            "HealthStatus": each.health,
            "Attributes": _attributes(call, each),
        }
        for each in call.api.rng.sample(found, min(len(found), call.get("MaxResults", DISCOVERED)))
    ]
    # The journal's revision: it grows with each change of these instances, as it must, and with others too.
    return {"Instances": shown, "InstancesRevision": call.state.revision}


def _endpoint(call: Call[Arns], registry: Registry, name: str) -> Endpoint:
    if at := call.state.names.endpoints(registry.id).get(endpoint_label(name)):
        return at.record
    raise ApiError("InstanceNotFound", f"The service {registry.name} has no instance {name!r}.")


def _attributes(call: Call[Arns], endpoint: Endpoint) -> Mapping[str, str]:
    if not endpoint.cluster:
        return endpoint.attributes
    task = call.state.task(endpoint.cluster, endpoint.id)
    instance = call.state.instance(task.cluster, task.instance) if task else None
    found = {
        ADDRESS: endpoint.address,
        PORT: str(endpoint.port or ""),
        "REGION": call.arns.region,
        "ECS_CLUSTER_NAME": endpoint.cluster,
        "ECS_SERVICE_NAME": task.task.service if task else "",
        "ECS_TASK_DEFINITION_FAMILY": task.task.family if task else "",
        "AVAILABILITY_ZONE": instance.attributes.get(ZONE) if instance else "",
        "EC2_INSTANCE_ID": instance.record.ec2_instance_id if instance else "",
    }
    return {name: value for name, value in found.items() if value}
