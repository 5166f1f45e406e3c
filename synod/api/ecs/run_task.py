"""RunTask and StartTask.

All tasks of a call are placed by one offer, as many as have a place; with a ``clientToken`` the same
offer puts what the token stands for, and it queues those that wait (``synod.api.ecs.waiting``).
 So the call has happened, whole, or it has not, and the token
says which: a repetition, through whichever process, after whatever trouble, finds the token and answers
the same. A repetition that runs beside the first one cannot place a second time, because
the token must be absent.
"""

import hashlib
import json
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import trio

from cluster import offers
from cluster.codec import RecordInvalid
from cluster.containers.runtimes import ignored_image
from cluster.fit.feasible import POOL, QUOTA, Judge, Need, allowance, need_of, over_quota
from cluster.fit.strategies import ANY_MACHINE, FARGATE, Item, allowed_pools, strategy_in
from cluster.pools import provisioning
from cluster.pools.providers import providers_of
from cluster.records import (
    PlacementConstraint,
    PlacementStrategy,
    Task,
    TaskDefinition,
    TaskOverride,
    Token,
    TokenFailure,
    task_of,
)
from cluster.records.definitions import PINNED
from cluster.records.memberships import Membership
from cluster.state import ClusterState
from cluster.state.planned import PlannedState
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.placement import Plan, Request, StrategyInvalid
from schedulers.placement.offered import place_over_offers, rescinds, with_rescinds
from synod.api.auth.policy.charging import Payer, payer_of, team_in
from synod.api.aws.errors import ApiError, translate
from synod.api.aws.parameters import acts_on
from synod.api.ecs import present, waiting
from synod.api.ecs.calls import Call
from synod.api.ecs.definitions import OVERRIDABLE, with_amounts
from synod.api.ecs.errors import client, invalid, unsupported
from synod.api.ecs.expressions import CONSTRAINTS_MAX, check_constraint
from synod.api.ecs.find import INSTANCES, cluster_of, definition_of, tags_of
from synod.api.ecs.network import check_launch, launch_type_of
from synod.api.ecs.security_groups import check_network, membership_for
from synod.api.ecs.strategies import check_strategy, items_of

COUNT_MAX = 10
STRATEGIES_MAX = 5
FAILURES_MAX = 100
"""In one response: of more instances that refuse, the first by id."""
TOKEN_CHARACTERS_MAX = 64
TEXT_CHARACTERS_MAX = 255
PROVIDER_S = 1.0
LAUNCH_TYPES = ("EC2", "EXTERNAL", FARGATE)

PLACEMENT = """
    launchType capacityProviderStrategy(capacityProvider weight base)
    placementConstraints(type expression) placementStrategy(type field)
"""
NETWORK = "networkConfiguration.awsvpcConfiguration(subnets securityGroups)"
_TASK = f"""
    cluster taskDefinition group startedBy tags(key value) propagateTags enableECSManagedTags {NETWORK}
    enableExecuteCommand overrides(containerOverrides({OVERRIDABLE}) cpu memory taskRoleArn executionRoleArn
        inferenceAcceleratorOverrides(deviceName deviceType) ephemeralStorage.sizeInGiB)
"""
_STORED = "referenceId overrides.containerOverrides.resourceRequirements.sharingStrategy"
NO_PUBLIC_IP = {"networkConfiguration.awsvpcConfiguration.assignPublicIp": "tasks have no public addresses"}


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a call has come to: ids of tasks, and failures."""

    tasks: tuple[str, ...]
    failures: tuple[TokenFailure, ...]


# -- RunTask --------------------------------------------------------------------------


_INSTEAD = {
    "volumeConfigurations": "In place of configuredAtLaunch, give the definition's volume a"
    f" dockerVolumeConfiguration with scope shared, autoprovision and the label {PINNED}=true",
    "vpcLatticeConfigurations": "Use loadBalancers or Service Connect",
}


@acts_on(
    f"{_TASK} {PLACEMENT} count clientToken",
    stored=f"{_STORED} platformVersion",
    ignored=NO_PUBLIC_IP,
    refused="volumeConfigurations",
)
async def run_task(call: Call) -> Mapping[str, Any]:
    """Place ``count`` tasks as far as there is room, and let those wait whose pool can grow; say why not."""
    cluster = cluster_of(call)
    count = call.get("count", 1)
    if not 1 <= count <= COUNT_MAX:
        raise invalid(f"count must be between 1 and {COUNT_MAX}.")
    constraints, strategy = constraints_of(call), strategy_of(call)
    token = call.get("clientToken")
    if token is not None and not 1 <= len(token) <= TOKEN_CHARACTERS_MAX:
        raise invalid(f"clientToken must have 1 to {TOKEN_CHARACTERS_MAX} characters.")
    if token is not None and (payer := payer_for(call, call.state)).confined:
        token = f"{payer.team:{TOKEN_CHARACTERS_MAX}} {token}"  # longer than anybody else's
    digest = _digest(call)
    ids = _ids(call, cluster, count, token)

    def decide(state: ClusterState) -> tuple[list[Offer], Outcome]:
        known = state.token(cluster, token) if token is not None else None
        if known is not None:
            return [], _repeated(call, cluster, known.record, digest)
        definition, task = wanted_task(call, state)
        need = _need(definition, task, constraints, items_of(call.params))
        request = Request(cluster=cluster, need=need, count=count, strategy=strategy)
        with translate(StrategyInvalid, invalid, "placementStrategy: {}."):
            plan = place_over_offers(state, request, call.api.rng, call.now())
        charged = _with_waiting(state, cluster) if plan.awaited else state
        awaited = _awaited(call, charged, request, plan)
        failures = _failures(plan) if plan.unplaced > len(awaited) else ()
        if failures and (over := over_quota(charged, cluster, need, len(plan.placements) + len(awaited))):
            failures = (TokenFailure(reason=QUOTA, detail=over),)
        outcome = Outcome(tuple(ids[: len(plan.placements) + len(awaited)]), failures)
        if not outcome.tasks:
            return [], outcome
        parts = [
            offers.place(
                cluster, instance, ids[n], plan.named(task, n), at=plan.at, by="RunTask", alone=plan.alone
            )
            for n, instance in enumerate(plan.placements)
        ]
        asked = replace(request, need=replace(need, constraints=constraints))
        for task_id, pool in zip(ids[len(parts) :], awaited, strict=False):
            parts.append(waiting.enqueuing(task_id, task, asked, pool))
        if token is not None:
            record = Token(
                request=digest, tasks=outcome.tasks, failures=outcome.failures, created_at=call.now()
            )
            parts.append(offers.claim_token(cluster, token, record))
        placing = offers.together(*parts, *plan.volumes, label=f"RunTask: place {len(outcome.tasks)}")
        return with_rescinds([it for each in plan.rescinds.values() for it in each], placing), outcome

    await _await_provider(call, cluster)
    return _answer(call, cluster, await _place(call, decide))


async def _await_provider(call: Call, cluster: str) -> None:
    """A provider for all pools announces FARGATE once there is an empty cluster: perhaps right now."""
    strategy = strategy_in(call.state, cluster, items_of(call.params), call.get("launchType", ""))
    if ANY_MACHINE.isdisjoint(strategy.pools):
        return
    with trio.move_on_after(PROVIDER_S):
        while not call.state.instance_count(cluster) and not providers_of(call.state, cluster, FARGATE):
            await call.api.live.reached(call.state.revision + 1)


def _with_waiting(state: ClusterState, cluster: str) -> ClusterState:
    """Return the state in which teams are charged for their PROVISIONING tasks too."""
    planned = PlannedState(state, cluster)
    for view in provisioning.waiting_tasks(state, cluster):
        planned.charge(view.task.team, view.task.claim)
    return planned


def _awaited(call: Call, state: ClusterState, request: Request, plan: Plan) -> list[str]:
    """Return the pool of each task that is to wait. As in ECS, none does that asks for EC2 by launch type."""
    if not plan.awaited or call.get("launchType", FARGATE) != FARGATE:
        return []
    cluster, need = request.cluster, request.need
    queued = sum(view.task.team == need.team for view in provisioning.waiting_tasks(state, cluster))
    allowed = max(0, allowance(state, cluster, need) - len(plan.placements))
    pools = list(Counter(plan.awaited).elements())[:allowed]
    if queued + len(pools) > (most := waiting.WAITING_MAX):
        raise client(f"Tasks provisioning capacity limit exceeded: at most {most} may wait in a cluster.")
    return pools


def _failures(plan: Plan) -> tuple[TokenFailure, ...]:
    refused = sorted(it for it in plan.refused.items() if it[1].code != POOL)[:FAILURES_MAX]
    failures = tuple(TokenFailure(instance=it, reason=why.code, detail=why.reason) for it, why in refused)
    where = "capacity provider" if plan.refused else "cluster"
    nobody = TokenFailure(reason=f"No Container Instances were found in your {where}.", detail=plan.why_pools)
    return failures or (nobody,)


def _repeated(call: Call, cluster: str, token: Token, digest: str) -> Outcome:
    if token.request != digest:
        raise ApiError(
            "ConflictException",
            "The clientToken was used for a request with other parameters.",
            fields={"resourceIds": [call.arns.task(cluster, task_id) for task_id in token.tasks]},
        )
    return Outcome(token.tasks, token.failures)


def _digest(call: Call) -> str:
    """Return what tells the call's request from any other but for its token."""
    said = {name: value for name, value in call.params.items() if name != "clientToken" and value is not None}
    return hashlib.sha256(json.dumps([call.operation, said], sort_keys=True).encode()).hexdigest()


def _ids(call: Call, cluster: str, count: int, token: str | None) -> list[str]:
    """Return ids for the tasks: always the same for a token."""
    if token is None:
        return [call.new_id() for _ in range(count)]
    return [
        hashlib.sha256(json.dumps([cluster, token, number]).encode()).hexdigest()[:32]
        for number in range(count)
    ]


# -- StartTask ------------------------------------------------------------------------


@acts_on(
    f"{_TASK} containerInstances",
    stored=_STORED,
    ignored=NO_PUBLIC_IP,
    refused="volumeConfigurations",
)
async def start_task(call: Call) -> Mapping[str, Any]:
    """Place a task on each of the instances named, where it has room. Constraints are not asked for."""
    cluster = cluster_of(call)
    named = call.limited("containerInstances", COUNT_MAX)
    ids = [call.new_id() for _ in named]

    def decide(state: ClusterState) -> tuple[list[Offer], Outcome]:
        definition, task = wanted_task(call, state)
        need = _need(definition, task)
        judge, failures = Judge(state, need), []
        placed: dict[str, str] = {}  # task ids by instance
        freeing: dict[str, tuple[Offer, ...]] = {}
        for given, task_id in zip(named, ids, strict=True):
            view = INSTANCES.get(call, cluster, given)
            if view is not None and not (placed and need.volumes):
                freeing[view.id] = rescinds(state, cluster, view.id, need, call.now())
            if view is None:
                failures.append(TokenFailure(instance=given.rpartition("/")[2], reason="MISSING"))
            elif not freeing.get(view.id) and (
                why := Judge(state, need, first=next(iter(placed), "")).refusal(view)
            ):
                failures.append(TokenFailure(instance=view.id, reason=why.code, detail=why.reason))
            elif view.id in placed:
                failures.append(TokenFailure(instance=view.id, reason="MISSING", detail="It is named twice."))
            elif over := over_quota(state, cluster, need, len(placed)):
                failures.append(TokenFailure(instance=view.id, reason=QUOTA, detail=over))
            else:
                placed[view.id] = task_id
        outcome = Outcome(tuple(placed.values()), tuple(failures))
        if not placed:
            return [], outcome
        parts = [
            offers.place(
                cluster, instance, task_id, task, at=state.revision, by="StartTask", alone=judge.alone
            )
            for instance, task_id in placed.items()
        ]
        volumes = judge.volume_conditions(cluster, next(iter(placed)))
        placing = offers.together(*parts, *volumes, label=f"StartTask: place {len(placed)}")
        return with_rescinds([it for each in placed for it in freeing.get(each, ())], placing), outcome

    return _answer(call, cluster, await _place(call, decide))


# -- what both share ------------------------------------------------------------------


async def _place(call: Call, decide: Callable[[ClusterState], tuple[list[Offer], Outcome]]) -> Outcome:
    """Make the offer that ``decide`` returns. Of several, make those that free room, and ask again."""

    def once(state: ClusterState) -> tuple[Offer | None, tuple[list[Offer], Outcome]]:
        steps, outcome = decide(state)
        return steps[0] if len(steps) == 1 else None, (steps[:-1], outcome)

    while True:
        freeing, outcome = await call.change(once)
        if not freeing:
            return outcome
        await call.api.journal.offer_many(freeing)
        await call.api.live.latest()


def _need(
    definition: TaskDefinition,
    task: Task,
    constraints: tuple[PlacementConstraint, ...] = (),
    pools: tuple[Item, ...] = (),
) -> Need:
    return need_of(
        definition,
        overrides=task.overrides,
        group=task.group,
        constraints=constraints,
        team=task.team,
        confined=task.confined,
        pools=pools,
        launch_type=task.launch_type,
        membership=task.membership,
    )


def payer_for(call: Call, state: ClusterState) -> Payer:
    return payer_of(call.who, state, cluster_of(call), team_in(tags_of(call)))


def wanted_task(
    call: Call,
    state: ClusterState,
    payer: Payer | None = None,
    earlier: Membership | None = None,
    stored_network: Mapping[str, Any] | None = None,
) -> tuple[TaskDefinition, Task]:
    """Return the definition to run, and the record of a task as the call wants it. Raises ``ApiError``.

    ``payer``: who is charged, if that was decided earlier. ``earlier``: see ``membership_for``.
    ``stored_network``: see ``check_network``.
    """
    cluster, definition = cluster_of(call), definition_of(state, call.arns, call.get("taskDefinition", ""))
    propagate = call.get("propagateTags", "NONE")
    if propagate == "SERVICE":
        raise invalid("propagateTags: SERVICE is valid only for the tasks of a service.")
    tags = {tag.key: tag for tag in definition.tags} if propagate == "TASK_DEFINITION" else {}
    tags.update({tag.key: tag for tag in tags_of(call)})
    group = call.get("group", "")
    if group.startswith("service:"):
        raise invalid("Invalid namespace for group: service: is for the tasks of services.")
    for name in ("group", "startedBy", "referenceId"):
        if len(call.get(name, "")) > TEXT_CHARACTERS_MAX:
            raise invalid(f"{name} can have at most {TEXT_CHARACTERS_MAX} characters.")
    if payer is None or allowed_pools(items_of(call.params)):  # Data of 0.2.0: FARGATE's are unchecked
        check_strategy(state, cluster, items_of(call.params))
    payer = payer or payer_for(call, state)
    payer.check(definition, group=group, started_by=call.get("startedBy", ""))
    launch_type = launch_type_of(call.params)
    check_launch(definition, launch_type, call.get("networkConfiguration"))
    check_network(call, state, stored_network)
    task = task_of(
        definition,
        created_at=call.now(),
        overrides=overrides_of(call.get("overrides"), definition),
        group=group,
        started_by=call.get("startedBy", ""),
        tags=tuple(tags.values()),
        propagate_tags="" if propagate == "NONE" else propagate,
        enable_execute_command=call.get("enableExecuteCommand", False),
        enable_ecs_managed_tags=call.get("enableECSManagedTags", False),
        launch_type=launch_type,
        reference_id=call.get("referenceId", ""),
        cluster=cluster,
        team=payer.team,
        confined=payer.confined,
    )
    task = replace(
        task,
        platform_version=call.get("platformVersion", ""),
        refuses_exec=call.get("enableExecuteCommand") is False or None,
        network_configuration=call.get("networkConfiguration", {}),
        membership=membership_for(call, state, definition, call.get("networkConfiguration"), [earlier]),
    )
    problem = task.problem()
    if problem:
        raise invalid(f"overrides: {problem}")
    refuse_unsupported(call)
    warn_of_image(call, state, definition, task.overrides)
    return definition, task


def warn_of_image(
    call: Call, state: ClusterState, definition: TaskDefinition, overrides: TaskOverride | None = None
) -> None:
    if warning := ignored_image(state, cluster_of(call), definition, overrides):
        call.warnings["taskDefinition"] = warning


def overrides_of(given: Mapping[str, Any] | None, definition: TaskDefinition) -> TaskOverride | None:
    """Return overrides as a record, None where there are none. Raises ``ApiError``."""
    if not given:
        return None
    fields = with_amounts(_without(given, "", "cpu", "memory"))
    if containers := fields.get("containerOverrides"):
        fields["containerOverrides"] = [_without(it, 0, "memory", "memoryReservation") for it in containers]
    names = [container.name for container in definition.container_definitions]
    for override in fields.get("containerOverrides", []):
        if override.get("name") not in names:
            raise invalid(
                f"Override for container named {str(override.get('name'))[:60]} is not a container in the "
                "TaskDefinition."
            )
    with translate(RecordInvalid, invalid):
        record = TaskOverride.from_map(fields, "overrides")
        for container in definition.containers(record):
            problem = container.problem()
            if problem:
                raise invalid(f"overrides: container {container.name}: {problem}")
    return record


def _without(given: Mapping[str, Any], unset: object, *names: str) -> dict[str, Any]:
    """Terraform sends an override that is not configured as the zero of its type."""
    return {name: value for name, value in given.items() if name not in names or value != unset}


def constraints_of(call: Call) -> tuple[PlacementConstraint, ...]:
    """Return the call's placement constraints, checked. Raises ``ApiError``."""
    given = call.limited("placementConstraints", CONSTRAINTS_MAX, least=0)
    for constraint in given:
        check_constraint(constraint, invalid)
    return tuple(PlacementConstraint.from_map(dict(constraint)) for constraint in given)


def strategy_of(call: Call) -> tuple[PlacementStrategy, ...]:
    """Return the call's placement strategies, checked. Raises ``ApiError``."""
    found = []
    for given in call.limited("placementStrategy", STRATEGIES_MAX, least=0):
        kind, field = given.get("type"), given.get("field") or ""
        if kind is None:
            raise invalid("placementStrategy: type is required.")
        if kind == "random" and field:
            raise invalid("placementStrategy: random takes no field.")
        if kind == "binpack":
            field = field.lower()
            if field not in ("cpu", "memory"):
                raise invalid("placementStrategy: the field of binpack must be cpu or memory.")
        if kind == "spread" and not (
            field in ("instanceId", "host") or (field.startswith("attribute:") and len(field) > 10)
        ):
            raise invalid(
                "placementStrategy: the field of spread must be instanceId, host or attribute:<name>."
            )
        found.append(PlacementStrategy.from_map({"type": kind, "field": field}))
    return tuple(found)


def refuse_unsupported(call: Call) -> None:
    """Refuse what neither a task nor a service can have here."""
    controller = call.get("deploymentController", {}).get("type", "ECS")
    if controller != "ECS":
        instead = (
            "Use the type ECS, whose deploymentConfiguration.strategy can be BLUE_GREEN, CANARY or LINEAR"
        )
        raise unsupported(f"deploymentController {controller} is not supported here. {instead}.")
    launch_type = call.get("launchType", "EC2")
    if launch_type not in LAUNCH_TYPES:
        raise unsupported(f"launchType {launch_type} is not supported: tasks run on your own instances.")
    for name, instead in _INSTEAD.items():
        if call.get(name):
            raise unsupported(f"{name} is not supported here. {instead}.")


def _answer(call: Call, cluster: str, outcome: Outcome) -> Mapping[str, Any]:
    views = [provisioning.any_task(call.state, cluster, task_id) for task_id in outcome.tasks]
    return {
        "tasks": [present.task(call, view, with_tags=True) for view in views if view is not None],
        "failures": [
            {
                "arn": call.arns.instance(cluster, failure.instance) if failure.instance else None,
                "reason": failure.reason,
                "detail": failure.detail or None,
            }
            for failure in outcome.failures
        ],
    }
