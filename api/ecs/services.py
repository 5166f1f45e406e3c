"""Services: what people want of one is written here, and done by the service scheduler."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from api.aws.parameters import acts_on
from api.ecs import present_services as present
from api.ecs.balancing import check_groups
from api.ecs.calls import Call
from api.ecs.errors import ApiError, invalid, service_not_found, unsupported
from api.ecs.expressions import CONSTRAINTS_MAX, check_constraint
from api.ecs.find import (
    cluster_of,
    definition_of,
    missing,
    require_cluster,
    require_service,
    service_of,
    tags_of,
)
from api.ecs.names import check_names
from api.ecs.network import check_launch, launch_of
from api.ecs.present import ZONE
from api.ecs.run_task import LAUNCH_TYPES, NO_VPC, PLACEMENT, strategy_of
from cluster import offers
from cluster.codec import RecordInvalid
from cluster.keys import NameInvalid, check_name
from cluster.records import (
    Deployment,
    SchedulingStrategy,
    Service,
    ServiceStatus,
    TaskDefinition,
    deployment_id,
)
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer
from schedulers.service.view import still_needed

DESCRIBED_MAX = 10
LISTED = 10
COUNT_MAX = 5_000

KEPT = (
    "loadBalancers",
    "serviceRegistries",
    "networkConfiguration",
    "platformVersion",
    "healthCheckGracePeriodSeconds",
    "availabilityZoneRebalancing",
    "enableExecuteCommand",
    "enableECSManagedTags",
    "serviceConnectConfiguration",
    "capacityProviderStrategy",
)
"""Parameters that are kept as they come; what nothing here acts on is shown again by DescribeServices."""
BROUGHT = (
    "networkConfiguration",
    "serviceConnectConfiguration",
    "platformVersion",
    "capacityProviderStrategy",
)
"""Of these, what each deployment shows as it had it."""
DEPLOYED = (*BROUGHT, "loadBalancers", "serviceRegistries")
"""Of these, what a change of makes a new deployment."""

_service_parameters = acts_on(
    f"""cluster service serviceName taskDefinition desiredCount schedulingStrategy {PLACEMENT} clientToken
    forceNewDeployment healthCheckGracePeriodSeconds tags(key value) propagateTags enableECSManagedTags
    deploymentController.type
    deploymentConfiguration(strategy maximumPercent minimumHealthyPercent
        deploymentCircuitBreaker(enable rollback resetOnHealthyTask thresholdConfiguration(type value)))
    loadBalancers(targetGroupArn containerName containerPort)
    serviceRegistries(registryArn port containerName containerPort)
    serviceConnectConfiguration(enabled namespace
        services(portName discoveryName clientAliases(port dnsName)))""",
    stored="""availabilityZoneRebalancing platformVersion role enableExecuteCommand
    deploymentConfiguration.bakeTimeInMinutes loadBalancers.advancedConfiguration
    serviceConnectConfiguration(logConfiguration accessLogConfiguration containerConfigurations
        services(ingressPortOverride timeout clientAliases.testTrafficRules))""",
    ignored={
        **NO_VPC,
        "gatewayConnectors": "there are no gateways",
        "monitoring": "there are no CloudWatch metrics",
    },
    refused="""volumeConfigurations vpcLatticeConfigurations loadBalancers.loadBalancerName
    serviceConnectConfiguration.services.tls
    deploymentConfiguration(alarms lifecycleHooks linearConfiguration canaryConfiguration
        earlySuccessCriteria)""",
)


@_service_parameters
async def create_service(call: Call) -> Mapping[str, Any]:
    """Create a service, or find that it was created by the same call before."""
    cluster = cluster_of(call)
    name = call.get("serviceName", "")
    try:
        check_name(name, "service")
    except NameInvalid as error:
        raise invalid(str(error)) from None
    deployment = deployment_id(call.api.rng.getrandbits(63))

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        require_cluster(state, cluster)
        wanted = _new(call, state, deployment)
        _refuse_unsupported(call)
        check_names(state, cluster, wanted)
        view = state.service(cluster, name)
        if view is None or view.desired is None:
            return offers.create_service(cluster, wanted, at=state.revision), None
        before = view.service
        if before.status is ServiceStatus.ACTIVE:
            if _is_same(before, wanted):
                return None, None
            raise invalid("Creation of service was not idempotent.")
        if before.status is ServiceStatus.DRAINING:
            raise invalid("Unable to Start a service that is still Draining.")
        return offers.create_service(
            cluster, wanted, at=state.revision, before=before, revision=view.desired.revision
        ), None

    await call.change(decide)
    return _shown(call, cluster, name)


def _new(call: Call, state: ClusterState, deployment: str) -> Service:
    """Return the record of the service that the call wants. Raises ``ApiError``."""
    if call.get("taskDefinition") is None:
        raise invalid("TaskDefinition cannot be empty.")
    definition = definition_of(state, call.arns, call.get("taskDefinition"))
    strategy = SchedulingStrategy(call.get("schedulingStrategy", "REPLICA"))
    count = call.get("desiredCount")
    if strategy is SchedulingStrategy.REPLICA and count is None:
        raise invalid("desiredCount is required for a service of the scheduling strategy REPLICA.")
    if strategy is SchedulingStrategy.DAEMON and (count or call.get("placementStrategy")):
        what = "desiredCount" if count else "placementStrategy"
        raise invalid(f"The daemon scheduling strategy does not support {what}.")
    now, launch_type = call.now(), launch_of(call.params)[0]
    check_launch(definition, launch_type, call.get("networkConfiguration"))
    fields = {
        "serviceName": call.get("serviceName"),
        "taskDefinition": definition.name,
        "schedulingStrategy": strategy,
        "desiredCount": _count(count or 0),
        "launchType": launch_type,
        "roleArn": call.get("role", ""),
        "propagateTags": call.get("propagateTags", "NONE"),
        "clientToken": call.get("clientToken", ""),
        "createdAt": now,
        "createdBy": call.principal,
        "placementConstraints": _constraints(call),
        "placementStrategy": present.maps(strategy_of(call)),
        "deploymentConfiguration": _configuration(call),
        "availabilityZoneRebalancing": _rebalancing(call, strategy),
        **{name: call.get(name) for name in KEPT if call.get(name) is not None},
    }
    _check_targets(fields, definition)
    record = _record(fields)
    check_groups(state, record.load_balancers, definition)
    first = Deployment(
        id=deployment,
        task_definition=definition.name,
        created_at=now,
        updated_at=now,
        launch_type=launch_type,
        load_balancers=record.load_balancers,
        extra=_brought(fields),
    )
    return replace(record, deployments=(first,), tags=tags_of(call))


def _record(fields: Mapping[str, Any]) -> Service:
    try:
        return Service.from_map(dict(fields))
    except RecordInvalid as error:
        raise invalid(str(error)) from None


def _is_same(before: Service, wanted: Service) -> bool:
    """Say whether a service is what a repeated call to create it would create."""
    if wanted.client_token != before.client_token:
        return False
    if not before.is_replica:
        wanted = replace(wanted, desired_count=before.desired_count)  # the scheduler counts a daemon's tasks
    return replace(wanted, created_at=before.created_at, deployments=before.deployments) == before


# -- changing -------------------------------------------------------------------------


@_service_parameters
async def update_service(call: Call, *, image_digests: Mapping[str, str] | None = None) -> Mapping[str, Any]:
    """Change what is wanted of a service; another definition, or force, makes a new deployment.

    ``image_digests``: of an earlier deployment, for a rollback. Else a new one resolves its tags again.
    """
    cluster = cluster_of(call)
    view = require_service(call, cluster, call.get("service", ""))
    deployment = deployment_id(call.api.rng.getrandbits(63))

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        now = state.service(cluster, view.name)
        if now is None or now.desired is None:
            raise service_not_found()
        if now.service.status is not ServiceStatus.ACTIVE:
            raise ApiError("ServiceNotActiveException", "Service was not ACTIVE.")
        new = _changed(call, state, now, deployment, image_digests or {})
        _refuse_unsupported(call)
        check_names(state, cluster, new, now.service)
        if new == now.service:
            return None, None
        return offers.change_service(cluster, now.service, new, now.desired.revision), None

    await call.change(decide)
    return _shown(call, cluster, view.name)


def _changed(
    call: Call, state: ClusterState, view: ServiceView, deployment: str, digests: Mapping[str, str]
) -> Service:
    """Return a service's record with what the call says of it. Raises ``ApiError``."""
    before = view.service
    fields = before.to_map()
    fields.update({name: call.get(name) for name in KEPT if call.get(name) is not None})
    if call.get("propagateTags") is not None:
        fields["propagateTags"] = call.get("propagateTags")
    if call.get("desiredCount") is not None:
        if not before.is_replica:
            raise invalid("The daemon scheduling strategy does not support desiredCount.")
        fields["desiredCount"] = _count(call.get("desiredCount"))
    if call.get("placementConstraints") is not None:
        fields["placementConstraints"] = _constraints(call)
    if call.get("placementStrategy") is not None:
        if not before.is_replica and call.get("placementStrategy"):
            raise invalid("The daemon scheduling strategy does not support placementStrategy.")
        fields["placementStrategy"] = present.maps(strategy_of(call))
    if call.get("deploymentConfiguration") is not None:
        fields["deploymentConfiguration"] = {
            **fields.get("deploymentConfiguration", {}),
            **_configuration(call),
        }
    definition = before.task_definition
    if call.get("taskDefinition") is not None:
        found = definition_of(state, call.arns, call.get("taskDefinition"))
        definition = fields["taskDefinition"] = found.name
        _check_targets(fields, found)
    elif call.get("loadBalancers") and (known := state.definition(definition)):
        _check_targets(fields, known.record)
    if call.get("capacityProviderStrategy"):
        launch_of({"capacityProviderStrategy": call.get("capacityProviderStrategy")})
    if (call.get("taskDefinition") or call.get("networkConfiguration")) and (
        at := state.definition(definition)
    ):
        check_launch(at.record, before.launch_type, fields.get("networkConfiguration"))
    new = _record(fields)
    if new.load_balancers != before.load_balancers and (at := state.definition(definition)):
        check_groups(state, new.load_balancers, at.record, before.load_balancers)
    deploys = (
        definition != before.task_definition
        or call.get("forceNewDeployment", False)
        or any(_member(new, name) != _member(before, name) for name in DEPLOYED)
    )
    if deploys:
        now = call.now()
        latest = Deployment(
            id=deployment,
            task_definition=definition,
            created_at=now,
            updated_at=now,
            launch_type=before.launch_type,
            load_balancers=new.load_balancers,
            image_digests=digests,
            extra=_brought(fields),
        )
        return replace(new, deployments=(latest, *still_needed(state, view)))
    if new != before and before.deployments:
        primary = replace(before.deployments[0], updated_at=call.now())
        return replace(new, deployments=(primary, *before.deployments[1:]))
    return new


def _member(service: Service, name: str) -> Any:
    value = service.to_map().get(name)
    return present.network(value) if name == "networkConfiguration" else value


def _brought(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a deployment shows of its own, beside its definition."""
    return {name: fields[name] for name in BROUGHT if fields.get(name)}


def _check_targets(fields: Mapping[str, Any], definition: TaskDefinition) -> None:
    """Raise ``ApiError`` where a load balancer is to have a container or port that is not there."""
    containers = {container.name: container for container in definition.container_definitions}
    for balancer in fields.get("loadBalancers", []):
        name, port = balancer.get("containerName") or "", balancer.get("containerPort")
        if name not in containers:
            raise invalid(f"The container {name} does not exist in the task definition.")
        mappings = containers[name].port_mappings
        ranges = [each.container_ports() for each in mappings if each.container_port_range]
        if port not in {each.container_port for each in mappings} and not any(
            first <= (port or 0) <= last for first, last in ranges
        ):
            raise invalid(f"The container {name} did not have a container port {port} defined.")


def _rebalancing(call: Call, strategy: SchedulingStrategy) -> str:
    """Return whether ECS would rebalance a new service across zones where nothing is said of it: it does
    wherever it can."""
    first = next(iter(call.get("placementStrategy", [])), None)
    most = (call.get("deploymentConfiguration") or {}).get("maximumPercent")
    can = (
        strategy is SchedulingStrategy.REPLICA
        and (first is None or first.get("field") == f"attribute:{ZONE}")
        and (most is None or most > 100)
        and call.get("launchType") != "EXTERNAL"
        and not any(balancer.get("loadBalancerName") for balancer in call.get("loadBalancers", []))
    )
    return "ENABLED" if can else "DISABLED"


@acts_on("cluster service force")
async def delete_service(call: Call) -> Mapping[str, Any]:
    """Let a service end: its tasks are stopped, and then it is INACTIVE. It stays describable."""
    cluster = cluster_of(call)
    view = require_service(call, cluster, call.get("service", ""))

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        now = state.service(cluster, view.name)
        if now is None or now.desired is None:
            raise service_not_found()
        before = now.service
        if before.status is ServiceStatus.INACTIVE:
            raise service_not_found()
        if before.status is ServiceStatus.DRAINING:
            return None, None
        if before.is_replica and before.desired_count > 0 and not call.get("force", False):
            raise invalid("The service cannot be stopped while it is scaled above 0.")
        draining = replace(before, status=ServiceStatus.DRAINING, desired_count=0)
        if state.service_index(cluster, view.name):
            return offers.change_service(cluster, before, draining, now.desired.revision), None
        closed = replace(draining, status=ServiceStatus.INACTIVE, deployments=())
        offer = offers.close_service(cluster, before, closed, now.desired.revision, at=state.revision)
        return offer, None

    await call.change(decide)
    return _shown(call, cluster, view.name)


# -- looking --------------------------------------------------------------------------


@acts_on("cluster services include")
async def describe_services(call: Call) -> Mapping[str, Any]:
    cluster = cluster_of(call)
    found, failures = [], []
    for given in call.limited("services", DESCRIBED_MAX):
        view = service_of(call, cluster, given)
        if view is None:
            failures.append(missing(call.arns.service(cluster, given.rpartition("/")[2])))
        else:
            found.append(present.service(call, view, with_tags=call.includes("TAGS")))
    return {"services": found, "failures": failures}


@acts_on("cluster launchType schedulingStrategy resourceManagementType maxResults nextToken")
async def list_services(call: Call) -> Mapping[str, Any]:
    """List the services that are ACTIVE, by name: one that is DRAINING is deleted already."""
    cluster = cluster_of(call)
    wanted = call.page(usual=LISTED)
    if call.get("resourceManagementType") == "ECS":
        return {"serviceArns": []}  # those are Express services, and there are none here
    strategy = call.get("schedulingStrategy")
    found = call.state.list_services(
        cluster,
        status=ServiceStatus.ACTIVE,
        strategy=SchedulingStrategy(strategy) if strategy else None,
        launch_type=call.get("launchType"),
        after=wanted.after or None,
        limit=wanted.size,
    )
    return {
        "serviceArns": [call.arns.service(cluster, view.name) for view in found.items],
        "nextToken": wanted.next(found.more, found.items[-1].name if found.items else ""),
    }


# -- what calls have in common --------------------------------------------------------


def _count(count: int) -> int:
    if not 0 <= count <= COUNT_MAX:
        raise invalid(f"desiredCount must be between 0 and {COUNT_MAX}.")
    return count


def _constraints(call: Call) -> list[Mapping[str, Any]]:
    given = call.limited("placementConstraints", CONSTRAINTS_MAX, least=0)
    for constraint in given:
        check_constraint(constraint, invalid)
    return given


def _configuration(call: Call) -> dict[str, Any]:
    """Return ``deploymentConfiguration``, checked. Raises ``ApiError``."""
    given = {
        name: value
        for name, value in (call.get("deploymentConfiguration") or {}).items()
        if value is not None
    }
    threshold = (given.get("deploymentCircuitBreaker") or {}).get("thresholdConfiguration")
    if threshold and threshold["value"] < 1:
        raise invalid("deploymentCircuitBreaker.thresholdConfiguration: value must be at least 1.")
    least, most = given.get("minimumHealthyPercent"), given.get("maximumPercent")
    if least is not None and not 0 <= least <= 100:
        raise invalid("minimumHealthyPercent must be between 0 and 100.")
    if most is not None and not 0 < most <= 20_000:
        raise invalid("maximumPercent must be between 1 and 20000.")
    if (most if most is not None else 200) == 100 and least == 100:
        raise invalid("maximumPercent 100 and minimumHealthyPercent 100 would block every deployment.")
    if given.get("strategy", "ROLLING") != "ROLLING":
        raise unsupported("deploymentConfiguration.strategy: only ROLLING is supported here.")
    for name in ("lifecycleHooks", "linearConfiguration", "canaryConfiguration"):
        if given.get(name):
            raise unsupported(f"deploymentConfiguration.{name} is not supported here.")
    for name in ("alarms", "earlySuccessCriteria"):
        if (given.get(name) or {}).get("enable"):
            raise unsupported(f"deploymentConfiguration.{name} is not supported here, unless it is off.")
    return given


def _refuse_unsupported(call: Call) -> None:
    controller = (call.get("deploymentController") or {}).get("type", "ECS")
    if controller != "ECS":
        raise unsupported(f"deploymentController {controller} is not supported here.")
    launch_type = call.get("launchType", "EC2")
    if launch_type not in LAUNCH_TYPES:
        raise unsupported(f"launchType {launch_type}: tasks run on container instances of your own here.")
    for name in ("volumeConfigurations", "vpcLatticeConfigurations"):
        if call.get(name):
            raise unsupported(f"{name} is not supported here.")


def _shown(call: Call, cluster: str, name: str) -> Mapping[str, Any]:
    view: ServiceView | None = call.state.service(cluster, name)
    if view is None:
        raise service_not_found()
    return {"service": present.service(call, view, with_tags=True)}
