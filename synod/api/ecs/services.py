"""Services: these calls write the desired state, and the service scheduler acts on it."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from cluster import offers
from cluster.alarms.composites import with_descendants
from cluster.codec import RecordInvalid
from cluster.deployments.before import unfinished_command
from cluster.fit.strategies import allowed_pools
from cluster.keys import NameInvalid, check_name
from cluster.records import (
    Deployment,
    DeploymentConfiguration,
    SchedulingStrategy,
    Service,
    ServiceStatus,
    TaskDefinition,
    deployment_id,
)
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.records.protections import Protection
from cluster.records.services import COUNT_MAX as COUNT_MAX
from cluster.records.staging import Staging
from cluster.state import ClusterState, ServiceView
from cluster.state.stages import is_apart, present_step
from cluster.storage.handover import takes_back
from journal.offers import Offer
from schedulers.service.view import still_needed
from synod.api.auth.policy.charging import check_service_change, stored_payer
from synod.api.aws.errors import ApiError, translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs import present_services as present
from synod.api.ecs.balancing import check_groups
from synod.api.ecs.before import with_command
from synod.api.ecs.calls import Call
from synod.api.ecs.definitions import without_nulls
from synod.api.ecs.errors import invalid, service_not_found, unsupported
from synod.api.ecs.find import SERVICES, cluster_of, definition_of, only_teams, require_cluster, tags_of
from synod.api.ecs.names import CONNECT, check_names
from synod.api.ecs.network import check_launch, has_port, launch_type_of
from synod.api.ecs.present import ZONE, maps
from synod.api.ecs.run_task import (
    NETWORK,
    NO_PUBLIC_IP,
    PLACEMENT,
    constraints_of,
    payer_for,
    refuse_unsupported,
    strategy_of,
    warn_of_image,
)
from synod.api.ecs.security_groups import check_network, membership_for
from synod.api.ecs.staging import check_given, check_stageable, has_old_release, staging_of
from synod.api.ecs.strategies import check_strategy

Amend = Callable[[Service, Service], Service]
"""Gets a service as it is and as a call would leave it, and returns what is to be written."""

DESCRIBED_MAX = 10
LISTED = 10
ALARMS_MAX = 100
BAKE_MINUTES_MAX = 1_440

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
)
"""Of these, what each deployment shows as it had it."""
_NO_CONNECT = {"enabled": False}
"""In UpdateService, this removes the configuration: Terraform sends it when the block is deleted."""


async def _present(call: Call) -> Mapping[str, Any]:
    view = SERVICES.get(call, cluster_of(call), call.get("service", call.get("serviceName", "")))
    return view.service.to_map() if view and view.service.status is ServiceStatus.ACTIVE else {}


_service_parameters = acts_on(
    f"""cluster service serviceName taskDefinition desiredCount schedulingStrategy {PLACEMENT} clientToken
    forceNewDeployment healthCheckGracePeriodSeconds tags(key value) propagateTags enableECSManagedTags
    deploymentController.type availabilityZoneRebalancing enableExecuteCommand {NETWORK}
    deploymentConfiguration(strategy maximumPercent minimumHealthyPercent
        alarms(alarmNames enable rollback) bakeTimeInMinutes
        canaryConfiguration(canaryPercent canaryBakeTimeInMinutes)
        linearConfiguration(stepPercent stepBakeTimeInMinutes)
        lifecycleHooks(targetType lifecycleStages timeoutConfiguration(timeoutInMinutes action))
        deploymentCircuitBreaker(enable rollback resetOnHealthyTask thresholdConfiguration(type value)))
    loadBalancers(targetGroupArn containerName containerPort
        advancedConfiguration(alternateTargetGroupArn productionListenerRule testListenerRule))
    serviceRegistries(registryArn port containerName containerPort)
    serviceConnectConfiguration(enabled namespace
        services(portName discoveryName clientAliases(port dnsName)))""",
    stored="""platformVersion role loadBalancers.advancedConfiguration.roleArn
    serviceConnectConfiguration(logConfiguration containerConfigurations)""",
    unenforced={
        f"{CONNECT}.accessLogConfiguration": Protection.ACCESS_LOGS,
        f"{CONNECT}.services.tls": Protection.SERVICE_CONNECT_TLS,
        f"{CONNECT}.services(ingressPortOverride timeout clientAliases.testTrafficRules)": (
            Protection.SERVICE_CONNECT_OPTIONS
        ),
    },
    present=_present,
    ignored={
        **NO_PUBLIC_IP,
        "gatewayConnectors": "there are no gateways",
        "monitoring": "every service has metrics at high resolution",
    },
    refused="""volumeConfigurations vpcLatticeConfigurations loadBalancers.loadBalancerName
    deploymentConfiguration(earlySuccessCriteria lifecycleHooks(hookTargetArn roleArn hookDetails))""",
)


@_service_parameters
async def create_service(
    call: Call, *, amend: Callable[[Service], Service] | None = None
) -> Mapping[str, Any]:
    """Create a service, or find that it was created by the same call before."""
    cluster = cluster_of(call)
    name = call.get("serviceName", "")
    with translate(NameInvalid, invalid):
        check_name(name, "service")
    deployment = deployment_id(call.api.rng.getrandbits(63))

    def decide(state: ClusterState) -> Offer | None:
        wanted = created(call, state, cluster, deployment)
        wanted = amend(wanted) if amend else wanted
        view = state.service(cluster, name)
        if view is None or view.desired is None:
            return offers.create_service(cluster, wanted, at=state.revision)
        before = view.service
        if before.status is ServiceStatus.ACTIVE:
            if _is_same(before, wanted):
                return None
            raise invalid("Creation of service was not idempotent.")
        if before.status is ServiceStatus.DRAINING:
            raise invalid("Unable to Start a service that is still Draining.")
        return offers.create_service(
            cluster, wanted, at=state.revision, before=before, revision=view.desired.revision
        )

    await call.commit(decide)
    return _shown(call, cluster, name)


def created(call: Call, state: ClusterState, cluster: str, deployment: str) -> Service:
    """Return the record that a call of CreateService asks for, checked. Raises ``ApiError``."""
    require_cluster(state, cluster)
    wanted = _new(call, state, deployment)
    refuse_unsupported(call)
    check_names(state, cluster, wanted)
    return wanted


def _new(call: Call, state: ClusterState, deployment: str) -> Service:
    """Return the record of the service that the call wants. Raises ``ApiError``."""
    if call.get("taskDefinition") is None:
        raise invalid("TaskDefinition cannot be empty.")
    definition = definition_of(state, call.arns, call.get("taskDefinition"))
    strategy = SchedulingStrategy(call.get("schedulingStrategy", "REPLICA"))
    count = call.get("desiredCount")
    if strategy is SchedulingStrategy.REPLICA and count is None:
        raise invalid("desiredCount is required for a REPLICA service.")
    launch_type = launch_type_of(call.params)
    check_launch(definition, launch_type, call.get("networkConfiguration"))
    check_network(call, state)
    payer = payer_for(call, state)
    payer.check(definition)
    warn_of_image(call, state, definition)
    payer.check_name("service", call.get("serviceName"))
    fields = {
        "serviceName": call.get("serviceName"),
        "taskDefinition": definition.name,
        "schedulingStrategy": strategy,
        "launchType": launch_type,
        "roleArn": call.get("role", ""),
        "propagateTags": "NONE",
        "clientToken": call.get("clientToken", ""),
        "createdAt": call.now(),
        "createdBy": call.principal,
        "availabilityZoneRebalancing": _rebalancing(call, strategy),
        "team": payer.team,
        "confined": payer.confined,
    }
    record = _updated(call, fields)
    _check_pools(call, state, record)
    check_targets(call.get("loadBalancers", []), definition)
    check_groups(state, cluster_of(call), record.load_balancers, definition)
    if record.deployment_configuration.is_staged:
        check_stageable(state, cluster_of(call), record)
    return replace(record, deployments=(_deployment(call, record, deployment),), tags=tags_of(call))


def _updated(call: Call, before: Mapping[str, Any]) -> Service:
    """Return the record of these fields, with what CreateService and UpdateService can both set."""
    fields = {**before, **call.given(*KEPT, "propagateTags", "desiredCount")}
    if fields.get("schedulingStrategy") == SchedulingStrategy.DAEMON:
        for name in ("desiredCount", "placementStrategy"):
            if call.get(name):
                raise invalid(f"The daemon scheduling strategy does not support {name}.")
    if not 0 <= call.get("desiredCount", 0) <= COUNT_MAX:
        raise invalid(f"desiredCount must be between 0 and {COUNT_MAX}.")
    if call.get("enableExecuteCommand") is not None:
        fields["refusesExec"] = not call.get("enableExecuteCommand") or None
    if call.get("placementConstraints") is not None:
        fields["placementConstraints"] = maps(constraints_of(call))
    if call.get("placementStrategy") is not None:
        fields["placementStrategy"] = maps(strategy_of(call))
    fields["deploymentConfiguration"] = fields.get("deploymentConfiguration", {}) | _configuration(call)
    with translate(RecordInvalid, invalid):
        service = Service.from_map(fields)
    check_given(_configuration(call), service.deployment_configuration.strategy)
    staging_of(service)
    _check_alarms(call, service, before.get("deploymentConfiguration", {}))
    return service


def _check_alarms(call: Call, service: Service, stored: Mapping[str, Any]) -> None:
    known = DeploymentConfiguration.from_map(dict(stored)).watched_alarms
    new = [name for name in service.deployment_configuration.watched_alarms if name not in known]
    alarms = with_descendants(call.state, new)
    for name in (name for name in new if alarms[name] is None):
        call.unenforced(Protection.UNKNOWN_ALARMS, f"The alarm {name!r}")


def _check_pools(call: Call, state: ClusterState, service: Service) -> None:
    check_strategy(state, cluster_of(call), service.capacity_provider_strategy)
    if not service.is_replica and allowed_pools(service.capacity_provider_strategy):
        how = f"Use the constraint attribute:{POOL_ATTRIBUTE} == NAME."
        raise invalid(f"The daemon scheduling strategy does not support capacityProviderStrategy. {how}")


def _deployment(call: Call, service: Service, deployment: str) -> Deployment:
    now, fields = call.now(), service.to_map() | call.given(*BROUGHT)
    at, earlier = (
        call.state.definition(service.task_definition),
        [it.membership for it in service.deployments],
    )
    membership = membership_for(
        call, call.state, at.record if at else None, fields.get("networkConfiguration"), earlier
    )
    return Deployment(
        id=deployment,
        task_definition=service.task_definition,
        created_at=now,
        updated_at=now,
        launch_type=service.launch_type,
        capacity_provider_strategy=service.capacity_provider_strategy,
        load_balancers=service.load_balancers,
        project_files=service.primary.project_files if service.primary else None,
        membership=membership,
        extra={name: fields[name] for name in BROUGHT if fields.get(name)},
    )


def _is_same(before: Service, wanted: Service) -> bool:
    """Say whether a service is what a repeated call to create it would create."""
    if wanted.client_token != before.client_token:
        return False
    if not before.is_replica:
        wanted = replace(wanted, desired_count=before.desired_count)  # the scheduler counts a daemon's tasks
    return replace(wanted, created_at=before.created_at, deployments=before.deployments) == before


# -- changing -------------------------------------------------------------------------


@_service_parameters
async def update_service(call: Call, *, amend: Amend | None = None) -> Mapping[str, Any]:
    """Change what is wanted of a service; another definition, or force, makes a new deployment."""
    cluster = cluster_of(call)
    view = SERVICES.require(call, cluster, call.get("service", ""))
    deployment = deployment_id(call.api.rng.getrandbits(63))

    def decide(state: ClusterState) -> Offer | None:
        now = SERVICES.require(call, cluster, view.name)
        if now.desired is None or now.service.status is not ServiceStatus.ACTIVE:
            raise ApiError("ServiceNotActiveException", "Service was not ACTIVE.")
        new = updated(call, state, now, deployment)
        new, registered = (amend(now.service, new), []) if amend else with_command(state, now, new)
        if why := takes_back(state, now, new.task_definition):
            raise invalid(f"Task definition {new.task_definition} {why}. Change the Compose file instead.")
        if new == now.service:
            return None
        changed = offers.change_service(cluster, now.service, new, now.desired.revision)
        return offers.together(changed, *registered) if registered else changed

    await call.commit(decide)
    return _shown(call, cluster, view.name)


def updated(call: Call, state: ClusterState, view: ServiceView, deployment: str) -> Service:
    """Return the record that a call of UpdateService asks for, checked. Raises ``ApiError``."""
    new = _changed(call, state, view, deployment)
    refuse_unsupported(call)
    check_names(state, view.cluster, new, view.service)
    return new


def _changed(call: Call, state: ClusterState, view: ServiceView, deployment: str) -> Service:
    """Return a service's record with the call's changes. Raises ``ApiError``."""
    before, given = view.service, call.get("taskDefinition")
    if call.get("desiredCount") is not None and not before.is_replica:
        raise invalid("The daemon scheduling strategy does not support desiredCount.")
    name = before.task_definition if given is None else definition_of(state, call.arns, given).name
    new = _updated(call, {**before.to_map(), "taskDefinition": name})
    if call.get(CONNECT) == _NO_CONNECT:
        new = replace(new, extra={key: value for key, value in new.extra.items() if key != CONNECT})
    if new.capacity_provider_strategy != before.capacity_provider_strategy:
        _check_pools(call, state, new)
        if new.capacity_provider_strategy:
            new = replace(new, launch_type=launch_type_of(call.params))
    if new.extra.get("networkConfiguration") != before.extra.get("networkConfiguration"):
        check_network(call, state, before.extra.get("networkConfiguration"))
    is_deployed = _deployed(new) != _deployed(before)
    if is_deployed and new.team in call.who.tenant_of(view.cluster):
        new = replace(new, confined=True)  # even if an operator created it
    scaled_down = replace(before, desired_count=min(new.desired_count, before.desired_count))
    if call.get("forceNewDeployment") or new != scaled_down:
        check_service_change(call.who, view.cluster, new)
    if at := state.definition(name):
        fields = new.to_map()
        if is_deployed:
            stored_payer(state, view.cluster, new.team, new.confined).check(at.record)
            warn_of_image(call, state, at.record)
        if given or call.get("loadBalancers"):
            check_targets(fields.get("loadBalancers", []), at.record)
        if given or call.get("networkConfiguration") or new.launch_type != before.launch_type:
            check_launch(at.record, new.launch_type, fields.get("networkConfiguration"))
        if new.load_balancers != before.load_balancers:
            check_groups(state, view.cluster, new.load_balancers, at.record, before.load_balancers)
    is_deployed = is_deployed or bool(call.get("forceNewDeployment"))
    if new.deployment_configuration.is_staged and (is_deployed or call.get("deploymentConfiguration")):
        check_stageable(state, view.cluster, new)
    if is_deployed:
        latest = replace(_deployment(call, new, deployment), before=unfinished_command(state, view, name))
        # A group that the old tasks are not in would have none for its share of the requests.
        if has_old_release(state, view) and _groups(new) <= _groups(before):
            latest = replace(latest, staging=staging_of(new) or _on_trial(view))
        elif _on_trial(view) and has_old_release(state, view):
            raise invalid("A staged release is under way: promote it or roll it back first.")
        if latest.staging:
            check_stageable(state, view.cluster, new)
        return replace(new, deployments=(latest, *still_needed(state, view)))
    if new != before and before.deployments:
        primary = replace(before.deployments[0], updated_at=call.now())
        return replace(new, deployments=(primary, *before.deployments[1:]))
    return new


def _on_trial(view: ServiceView) -> Staging | None:
    """What replaces a canary is one too, or a restart would promote it."""
    primary = view.service.primary
    is_on_trial = primary and present_step(view) and is_apart(primary, view.rollout.deployment(primary.id))
    return primary.staging if primary and is_on_trial else None


def _groups(service: Service) -> set[str]:
    return {entry.target_group_arn for entry in service.load_balancers}


def _deployed(service: Service) -> list[Any]:
    """Return what cannot change without a new deployment."""
    fields = service.to_map()
    fields["networkConfiguration"] = present.network(fields.get("networkConfiguration"))
    fields.setdefault(CONNECT, _NO_CONNECT)
    names = "taskDefinition", "loadBalancers", "serviceRegistries", "capacityProviderStrategy", *BROUGHT
    return [fields.get(name) for name in names]


def check_targets(balancers: list[Mapping[str, Any]], definition: TaskDefinition) -> None:
    """Raise ``ApiError`` where a load balancer is to have a container or port that is not there."""
    containers = {container.name: container for container in definition.container_definitions}
    for balancer in balancers:
        name, port = balancer.get("containerName") or "", balancer.get("containerPort")
        if name not in containers:
            raise invalid(f"The container {name} does not exist in the task definition.")
        if not has_port(containers[name], port):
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
    view = SERVICES.require(call, cluster, call.get("service", ""))

    def decide(state: ClusterState) -> Offer | None:
        now = SERVICES.require(call, cluster, view.name)
        before = now.service
        if now.desired is None or before.status is ServiceStatus.INACTIVE:
            raise service_not_found()
        if before.status is ServiceStatus.DRAINING:
            return None
        if before.is_replica and before.desired_count > 0 and not call.get("force", False):
            raise invalid("The service cannot be stopped while it is scaled above 0.")
        has_tasks = bool(state.service_index(cluster, view.name))
        return offers.delete_service(
            cluster, before, now.desired.revision, has_tasks=has_tasks, at=state.revision
        )

    await call.commit(decide)
    return _shown(call, cluster, view.name)


# -- looking --------------------------------------------------------------------------


@acts_on("cluster services include")
async def describe_services(call: Call) -> Mapping[str, Any]:
    views, failures = SERVICES.each(call, cluster_of(call), call.limited("services", DESCRIBED_MAX))
    services = [present.service(call, view, with_tags=call.includes("TAGS")) for view in views]
    return {"services": services, "failures": failures}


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
        teams=only_teams(call, cluster),
        after=wanted.after or None,
        limit=wanted.size,
    )
    return {
        "serviceArns": [call.arns.service(cluster, view.name) for view in found.items],
        "nextToken": wanted.next(found.more, found.items[-1].name if found.items else ""),
    }


# -- what calls have in common --------------------------------------------------------


def _configuration(call: Call) -> dict[str, Any]:
    """Return ``deploymentConfiguration``, checked. Raises ``ApiError``."""
    given = without_nulls(call.get("deploymentConfiguration", {}))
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
    if given.get("earlySuccessCriteria", {}).get("enable"):
        raise unsupported(
            "deploymentConfiguration.earlySuccessCriteria is not supported here, unless it is off."
        )
    if not 0 <= given.get("bakeTimeInMinutes", 0) <= BAKE_MINUTES_MAX:
        raise invalid(f"bakeTimeInMinutes must be between 0 and {BAKE_MINUTES_MAX}.")
    if given.get("alarms", {}).get("enable"):
        names = given["alarms"]["alarmNames"]
        if not 1 <= len(names) <= ALARMS_MAX or not all(0 < len(name) <= 255 for name in names):
            raise invalid(f"alarms.alarmNames must be 1 to {ALARMS_MAX} names of 1 to 255 characters.")
    return given


def _shown(call: Call, cluster: str, name: str) -> Mapping[str, Any]:
    return {"service": present.service(call, SERVICES.require(call, cluster, name), with_tags=True)}
