"""The operations of ``synod service create`` and ``update``: a service from options, without a file.

They are made of ECS's own calls, which check permissions and tenants' limits. What can be known to fail is
refused before the first of them.
"""

from collections.abc import Mapping
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Annotated

from cluster.deployments.before import definition_before, notes_on, standing_command
from cluster.deployments.revisions import kept_digests, resumed, with_primary
from cluster.keys import check_name
from cluster.ops import find_definition, find_service
from cluster.records import RolloutState, Service, ServiceStatus, TaskDefinition
from cluster.records.pins import pinned_volumes
from cluster.records.pools import POOL_ATTRIBUTE
from cluster.records.preparations import NOT_PREPARED
from cluster.records.shares import TEAM_TAG
from cluster.records.staging import WHOLE, Staging
from cluster.secrets import store
from cluster.secrets.references import SecretMissing
from cluster.state import ServiceView
from cluster.status.lifecycle import progress_of
from synod.api.auth.policy.charging import stored_payer
from synod.api.aws import model, shapes
from synod.api.ecs import present
from synod.api.ecs.amended import create_amended, is_deployed, update_amended, with_digests
from synod.api.ecs.balancing import following
from synod.api.ecs.definitions import checked_definition, register
from synod.api.ecs.rights import RIGHTS
from synod.api.ecs.services import COUNT_MAX
from synod.api.ecs.staging import check_stageable, has_old_release, share_of
from synod.commands.expose import PORTS
from synod.commands.new_route import NewRoute, RouteOptions
from synod.commands.service_edits import Edits, edited, empty_definition
from synod.commands.services import outcome, permitted_service
from synod.commands.session import Json, Misused, Rejected, Session, validating
from synod.commands.tasks import placement_of, pools_of, require_docker

COUNTS = range(COUNT_MAX + 1)
SECONDS = range(3_601)
HEALTHY_AFTER_S = 5
"""As in Docker Swarm. ECS's 40 s would be the time of each step of an update."""


async def create_service(
    session: Session,
    *,
    cluster: str,
    name: str,
    image: str | None = None,
    command: tuple[str, ...] = (),
    ports: tuple[int, ...] = (),
    expose: Annotated[int | None, PORTS] = None,
    count: Annotated[int | None, COUNTS] = None,
    environment: Mapping[str, str] | None = None,
    edits: Edits | None = None,
    route: RouteOptions | None = None,
    more_route: tuple[RouteOptions, ...] = (),
    constraints: tuple[str, ...] = (),
    pools: tuple[str, ...] = (),
    daemon: bool = False,
    healthy_after_s: Annotated[int, SECONDS] = HEALTHY_AFTER_S,
    grace_s: Annotated[int | None, SECONDS] = None,
    lost_after_s: Annotated[int | None, SECONDS] = None,
    team: str = "",
    wait: bool = False,
) -> Json:
    """Run an image or a command as a service, and route the balancers' port ``expose`` to the first port.

    ``edits``: the rest of its container. Returns as ``services.outcome``, with the routes' ``urls``
    and the first of them as ``url``.
    """
    with validating():
        check_name(name, "service")
        required = present.maps(placement_of((), constraints)[1])
    if daemon and count is not None:
        raise Misused("--mode global runs one task on each instance: leave out --count")
    if daemon and pools:
        raise Misused(f"--mode global takes no --pool: use --constraint 'attribute:{POOL_ATTRIBUTE} == NAME'")
    if (route or more_route) and expose is None:
        raise Misused("--host, --path, --tcp, --certificate and --health-path need --expose")
    if expose is not None and not ports:
        raise Misused("--expose needs --port: the port at which the container listens")
    edits = replace(edits or Edits(), image=image, command=command or None, ports=ports)
    params = edited(empty_definition(name), replace(edits, environment=environment or edits.environment))

    state = (await session.feed()).state
    payer = session.permissions.payer(state, cluster, team)
    payer.check_name("service", name)
    await session.permissions.require("ecs:CreateService", f"service/{cluster}/{name}", cluster)
    session.find_cluster(state, cluster)
    _require_free(state.service(cluster, name))
    if image:
        require_docker(state, cluster)
    strategy = present.maps(pools_of(state, cluster, pools))
    definition = await _checked(session, params)
    payer.check(definition)
    await _require_secrets(session, edits)
    given = (route or RouteOptions(), *more_route)
    routes = [NewRoute(cluster, name, payer.team, expose, ports[0], options) for options in given if expose]
    for new in routes:
        await new.check(session)

    request: Json = {
        "cluster": cluster,
        "serviceName": name,
        "placementConstraints": required,
        **({"capacityProviderStrategy": strategy} if strategy else {}),
        **({"schedulingStrategy": "DAEMON"} if daemon else {"desiredCount": 1 if count is None else count}),
        **({"tags": [{"key": TEAM_TAG, "value": team}]} if team else {}),
        **({} if grace_s is None else {"healthCheckGracePeriodSeconds": grace_s}),
    }
    async with AsyncExitStack() as stack:
        entries = [await stack.enter_async_context(new.opened(session)) for new in routes]
        groups = {entry.target_group_arn: entry.to_map() for entry in entries}
        request["taskDefinition"] = await _register(session, params)  # only now: the port may be busy
        request |= {"loadBalancers": [*groups.values()]} if groups else {}
        shapes.check(model.load("ecs").operations["CreateService"].input, request)
        amend = partial(_with_times, healthy_after_s=healthy_after_s, lost_after_s=lost_after_s)
        await create_amended(await session.context(), request, amend, session.permissions.require_all)
    _warn_of_sharing(session, definition, count)
    state = (await session.feed()).state if routes else state
    urls = list(dict.fromkeys(new.url(state) for new in routes))
    addresses = {"url": urls[0] if urls else "", "urls": urls}
    await session.send(addresses)  # a wait that is resumed does not know them
    return await outcome(session, cluster, name, wait, quiet=True, fail_fast=True) | addresses


async def edit_service(
    session: Session,
    *,
    cluster: str,
    name: str,
    edits: Edits | None = None,
    container: str | None = None,
    count: Annotated[int | None, COUNTS] = None,
    healthy_after_s: Annotated[int | None, SECONDS] = None,
    grace_s: Annotated[int | None, SECONDS] = None,
    lost_after_s: Annotated[int | None, SECONDS] = None,
    pools: tuple[str, ...] = (),
    force: bool = False,
    canary: float | None = None,
    before: tuple[str, ...] = (),
    wait: bool = False,
) -> Json:
    """Deploy a changed copy of a service's task definition. Returns as ``services.outcome``.

    ``pools``: in place of its capacity provider strategy; one empty string removes that.
    ``canary``: the percent of the requests that it gets until it is promoted. ``before``: a job's command.
    """
    view = await permitted_service(session, cluster, name, "UpdateService")
    if view.service.status is not ServiceStatus.ACTIVE:
        raise Rejected(f"service {name} was deleted")
    if count is not None and not view.service.is_replica:
        raise Misused(f"service {name} runs one task on each instance: leave out --count")
    staging = None if canary is None else await _canary(session, view, canary)
    given = {"desiredCount": count, "healthCheckGracePeriodSeconds": grace_s}
    request: Json = {key: value for key, value in given.items() if value is not None}
    if pools:
        strategy = pools_of((await session.feed()).state, cluster, () if pools == ("",) else pools)
        request["capacityProviderStrategy"] = present.maps(strategy)
    if edits is not None and (definition := await _revised(session, view, edits, container)):
        request["taskDefinition"] = definition
    state = (await session.feed()).state
    record = find_definition(state, request.get("taskDefinition", view.service.task_definition))
    if (entries := following(view.service.load_balancers, record)) != view.service.load_balancers:
        request["loadBalancers"] = [entry.to_map() for entry in entries]
    known = progress_of(view)
    is_failing = known.failed_tasks and known.rollout_state is not RolloutState.COMPLETED
    # Try again at once, and not after the scheduler's backoff: the image may be there now.
    if force or (is_failing and (grace_s is not None or (edits is not None and edits.image is not None))):
        request["forceNewDeployment"] = True
    if (staging or before) and not request.keys() & {"taskDefinition", "forceNewDeployment"}:
        raise Misused("--canary and --before need a new release: give an option such as --image, or --force")
    job = ""
    if request.keys() & {"taskDefinition", "forceNewDeployment"}:
        command, runs_in = (before, container) if before else standing_command(state, view, record)
        if command:
            params = await _parameters(session, record)
            service = view.service if count is None else replace(view.service, desired_count=count)
            with validating():
                params = definition_before(
                    state, cluster, service, params, command, runs_in, is_stored=not before
                )
            for note in notes_on(state, cluster, service, params):
                session.note(f"synod: {note}")
            job = await _register(session, params)
    is_pulled_again = force or (edits is not None and edits.image is not None)
    digests = {} if is_pulled_again else kept_digests(state, view.service, record)

    def amend(present: Service, new: Service) -> Service:
        new = _with_times(with_digests(digests, present, new), healthy_after_s, lost_after_s)
        if staging:
            check_stageable(state, cluster, new)
        if staging or job:
            latest = new.deployments[0]
            return with_primary(new, staging=staging or latest.staging, before=job or latest.before)
        return resumed(state, view, new) if is_deployed(present, new) and not force else new

    is_preparing = view.rollout.preparing or known.last_failure.startswith(NOT_PREPARED)
    if digests or staging or job or is_preparing or (healthy_after_s, lost_after_s) != (None, None):
        # Naming the definition needs the right to its role, which the command gets.
        params = {"taskDefinition": view.service.task_definition} | request if job else request
        await update_amended(await session.context(), view, params, amend, session.permissions.require_all)
    else:
        await session.call("ecs", "UpdateService", {**request, "cluster": cluster, "service": name})
    if count is not None or (edits is not None and edits.volumes):
        _warn_of_sharing(session, record, view.service.desired_count if count is None else count)
    if edits and edits.image and not request.keys() & {"taskDefinition", "forceNewDeployment"}:
        session.note(f"synod: the image is unchanged; to pull {edits.image} again, add --force")
    if "taskDefinition" in request and view.service.project:
        session.note(f"synod: applying project {view.service.project} again will undo this change")
    return await outcome(session, cluster, name, wait, quiet=True, fail_fast=True)


async def _canary(session: Session, view: ServiceView, percent: float) -> Staging:
    state = (await session.feed()).state
    if not view.service.load_balancers:
        raise Rejected(f"no balancer sends requests to service {view.name}", "See `synod expose`.")
    if not has_old_release(state, view):
        raise Rejected(f"service {view.name} has no working task to compare a canary with")
    if (share := share_of(percent, 0.1, "--canary")) == WHOLE:
        raise Misused("--canary must be below 100")
    check_stageable(state, view.cluster, view.service)
    return Staging(shares=(share,))


async def _parameters(session: Session, definition: TaskDefinition) -> Json:
    """Return those of RegisterTaskDefinition for a copy."""
    asked = {"taskDefinition": definition.name, "include": ["TAGS"]}
    shown = await session.call("ecs", "DescribeTaskDefinition", asked)
    accepted = model.load("ecs").operations["RegisterTaskDefinition"].input.members
    params = {key: value for key, value in shown["taskDefinition"].items() if key in accepted}
    if tags := [tag for tag in shown.get("tags") or () if not tag["key"].startswith("aws:")]:
        params["tags"] = tags
    return params


async def _revised(session: Session, view: ServiceView, edits: Edits, container: str | None) -> str:
    """Register the service's definition with ``edits`` and return its name; empty if they change nothing."""
    state = (await session.feed()).state
    before = find_definition(state, view.service.task_definition)
    if before.sandbox is not None or before.mesos_sandbox is not None:
        kind = "a sandbox" if before.sandbox else "a Marathon app"
        raise Rejected(f"service {view.name} is {kind}", "Change it the way that it was created.")
    params = await _parameters(session, before)
    after = edited(params, edits, container)
    if edits.image is not None:
        require_docker(state, view.cluster)
    if after == params:
        return ""
    if view.service.confined:
        stored_payer(state, view.cluster, view.service.team, True).check(await _checked(session, after))
    await _require_secrets(session, edits)
    name = await _register(session, after)
    now = find_service((await session.feed()).state, view.cluster, view.name)
    if now.service.task_definition != before.name:
        raise Rejected(f"service {view.name} was updated by somebody else meanwhile", "Run this again.")
    return name


def _warn_of_sharing(session: Session, definition: TaskDefinition, count: int | None) -> None:
    if (count or 0) > 1 and (volumes := pinned_volumes(definition)):
        session.note(f"synod: all {count} tasks share the volume {volumes[0].name}, on one machine")


def _require_free(view: ServiceView | None) -> None:
    if view is None or view.desired is None or view.service.status is ServiceStatus.INACTIVE:
        return
    if view.service.status is ServiceStatus.DRAINING:
        raise Rejected(
            f"service {view.name} is still being deleted", "Run this again when its tasks are gone."
        )
    raise Rejected(f"service {view.name} exists", f"Change it with `synod service update {view.name}`.")


async def _checked(session: Session, params: Json) -> TaskDefinition:
    shapes.check(model.load("ecs").operations["RegisterTaskDefinition"].input, params)
    definition = checked_definition(replace(await session.context(), params=params), needs_images=False)
    if not all(container.image or container.argv for container in definition.container_definitions):
        raise Misused("a service needs a COMMAND after --, or --image")
    return definition


async def _require_secrets(session: Session, edits: Edits) -> None:
    for value_from in edits.secrets.values():
        await require_secret(session, value_from, "--secret")


async def require_secret(session: Session, value_from: str, place: str) -> None:
    await session.permissions.require_secret(value_from)
    try:
        is_there = await store.locate(session.journal, value_from) is not None
    except SecretMissing:
        is_there = False
    if not is_there:
        raise Rejected(f"{place}: there is no secret {value_from[:300]}", "Store it with `synod secret put`.")


async def _register(session: Session, params: Json) -> str:
    if not all(container.get("image") for container in params["containerDefinitions"]):  # ECS refuses that
        call = replace(await session.context(), operation="RegisterTaskDefinition", params=params)
        await session.permissions.require_all(RIGHTS[call.operation](call))
        return (await register(call, await _checked(session, params))).name
    registered = (await session.call("ecs", "RegisterTaskDefinition", params))["taskDefinition"]
    return f"{registered['family']}:{registered['revision']}"


def _with_times(service: Service, healthy_after_s: int | None, lost_after_s: int | None) -> Service:
    """ECS's calls have no parameters for them. None leaves one as it is."""
    if healthy_after_s is not None:
        service = replace(service, healthy_after_s=float(healthy_after_s))
    return service if lost_after_s is None else replace(service, lost_after_s=float(lost_after_s))
