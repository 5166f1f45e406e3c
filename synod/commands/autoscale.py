"""The operations of ``synod service autoscale``, with the permissions of Application Auto Scaling."""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Annotated, Any

from cluster import update
from cluster.autoscaling.scaling import Scaled, delete_scaling, new_scaling, put_scaling, scaled
from cluster.codec import RecordInvalid
from cluster.messages.records import queue_key
from cluster.ops import find_service, near
from cluster.records import ServiceStatus
from cluster.records.metrics import Metric
from cluster.records.scaling import COUNT_MAX, WAIT_S_MAX, Measure, Policy, Scaling, Tracking
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer
from schedulers.scaling.facts import tracked
from schedulers.scaling.tracking import USAGE
from synod.api.auth.policy.charging import check_service_change
from synod.commands.services import permitted_service, scaling_shown
from synod.commands.session import Json, Misused, Rejected, Session, validating
lazy from cluster.measure.catalog import why_never
lazy from synod.api.autoscaling.tracking import metrics_of
lazy from synod.api.cloudwatch.rights import to_read

COUNTS, WAITS = range(COUNT_MAX + 1), range(WAIT_S_MAX + 1)
_COUNTED = ("queue", "metric")


async def put_autoscaling(
    session: Session,
    *,
    cluster: str,
    name: str,
    minimum: Annotated[int | None, COUNTS] = None,
    maximum: Annotated[int | None, COUNTS] = None,
    cpu: float | None = None,
    memory: float | None = None,
    requests: float | None = None,
    queue: str | None = None,
    metric: str | None = None,
    dimensions: Mapping[str, str] | None = None,
    per_task: float | None = None,
    scale_in_after_s: Annotated[int | None, WAITS] = None,
    warm_up_s: Annotated[int | None, WAITS] = None,
    removed: tuple[str, ...] = (),
) -> Json:
    """Change what is given, and keep the rest. Each policy is named after its parameter."""
    await _require(session, cluster, name, "RegisterScalableTarget", "PutScalingPolicy")
    if dimensions and metric is None:
        raise Misused("--dimension needs --metric")
    added = dict(_given(cpu, memory, requests, queue, metric, dimensions or {}))
    await _require_reads(session, added)

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        view, now = find_service(state, cluster, name), session.wall()
        _check_service(session, view, added)
        old = of.scaling if (of := scaled(state, cluster, name)) else None
        if old is None and maximum is None:
            raise Misused(f"service {name} does not scale yet: give --max")
        new = old or new_scaling(view, min(1, maximum or 0), 0, now)
        bounds = {key: it for key, it in (("minimum", minimum), ("maximum", maximum)) if it is not None}
        changes: dict[str, Any] = {**bounds, "bounded_at": now} if bounds else {}
        policies = _policies(new, added, removed, per_task, scale_in_after_s, now)
        if warm_up_s is not None:
            policies = _warming_up(policies, warm_up_s)
        new = replace(new, policies=policies, **changes)
        try:
            return None if new == old else put_scaling(state, view, new), None
        except RecordInvalid as error:
            raise Misused(error.why) from None

    await update.change(session.journal, feed := await session.feed(), decide)
    if of := scaled(feed.state, cluster, name):
        for line in _advice(feed.state, of):
            session.note(f"synod: {line}")
    if queue and await session.journal.get(queue_key(queue)) is None:
        session.note(f"synod: there is no queue {queue}; until there is, no task is removed")
    if metric and (named := added["metric"].metric) and (why := why_never(named)):
        session.note(f"synod: --metric will never have data: {why}")
    await session.warn_no_scheduler()
    return {"cluster": cluster, "service": name, "scaling": scaling_shown(feed.state, cluster, name)}


async def delete_autoscaling(session: Session, *, cluster: str, name: str) -> Json:
    """Delete the bounds, policies and scheduled actions. The count stays as it is."""
    await _require(session, cluster, name, "DeregisterScalableTarget")

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        return delete_scaling(state, cluster, name) if scaled(state, cluster, name) else None, None

    await update.change(session.journal, await session.feed(), decide)
    return {"cluster": cluster, "service": name, "scaling": None}


async def _require(session: Session, cluster: str, name: str, *actions: str) -> None:
    await permitted_service(session, cluster, name, "UpdateService")
    of = scaled((await session.feed()).state, cluster, name)
    for action in actions:
        target = f"scalable-target/{of.scaling.id if of else '*'}"
        await session.permissions.require(f"application-autoscaling:{action}", target)


async def _require_reads(session: Session, added: Mapping[str, Tracking]) -> None:
    """Scaling activities show the values of a policy's metric."""
    if any(name in added for name in _COUNTED):
        metrics = [metric for tracking in added.values() for metric in metrics_of(tracking)]
        await session.permissions.require_all([to_read(session.permissions.arns, it) for it in metrics])


def _given(
    cpu: float | None,
    memory: float | None,
    requests: float | None,
    queue: str | None,
    metric: str | None,
    dimensions: Mapping[str, str],
) -> Iterator[tuple[str, Tracking]]:
    for measure, target in ((Measure.CPU, cpu), (Measure.MEMORY, memory), (Measure.REQUESTS, requests)):
        if target is not None:
            per_minute = 60 if measure is Measure.REQUESTS else 1
            yield measure.lower(), Tracking(measure=measure, target=target * per_minute)
    if queue is not None:
        with validating():
            queue_key(queue)
        yield "queue", Tracking(measure=Measure.QUEUE, target=1, queue=queue)
    if metric is not None:
        namespace, _, name = metric.rpartition("/")
        if not (namespace and name) or len(metric) > 511:
            raise Misused(f"--metric: expected NAMESPACE/NAME, such as shop/Orders, got {metric[:60]!r}")
        named = Metric(namespace=namespace, name=name, dimensions=dimensions)
        yield "metric", Tracking(measure=Measure.TOTAL, target=1, metric=named, statistic="Maximum")


def _check_service(session: Session, view: ServiceView, added: Mapping[str, Tracking]) -> None:
    service = view.service
    if service.status is not ServiceStatus.ACTIVE:
        raise Rejected(f"service {view.name} was deleted")
    if not service.is_replica:
        raise Rejected(f"service {view.name} runs one task on each instance, so it cannot scale")
    if "requests" in added and not service.load_balancers:
        hint = f"Put it behind one first: synod expose {view.name} --port PORT"
        raise Rejected(f"service {view.name} has no load balancer to count its requests", hint)
    check_service_change(session.permissions.who, view.cluster, service)


def _policies(
    scaling: Scaling,
    added: Mapping[str, Tracking],
    removed: tuple[str, ...],
    per_task: float | None,
    wait_s: int | None,
    now: float,
) -> tuple[Policy, ...]:
    policies = {policy.name: policy for policy in scaling.policies}
    for name in dict.fromkeys(removed):
        if policies.pop(name, None) is None:
            raise Rejected(f"there is no policy {name[:60]}{near(name, policies)}")
    trackings = {name: policy.tracking for name, policy in policies.items() if policy.tracking}
    inherited = next((it.scale_in_after_s for it in trackings.values()), None)
    for name, new in added.items():
        old = trackings.get(name)
        if old is None or old.measure is not new.measure:
            trackings[name] = replace(new, scale_in_after_s=inherited)
        else:
            target = old.target if name in _COUNTED else new.target
            trackings[name] = replace(old, target=target, queue=new.queue, metric=new.metric, queries=())
    if per_task is not None:
        counted = [it for it in _COUNTED if it in added] or [it for it in _COUNTED if it in trackings]
        if len(counted) != 1:
            raise Misused("--per-task needs either --queue or --metric")
        trackings[counted[0]] = replace(trackings[counted[0]], target=per_task)
    if wait_s is not None and not trackings:
        raise Misused("--scale-in-after needs a policy, such as --cpu 60")
    for name, tracking in trackings.items():
        waiting = tracking if wait_s is None else replace(tracking, scale_in_after_s=wait_s)
        policies[name] = replace(
            policies.get(name, Policy(name=name, created_at=now)), tracking=waiting, steps=None
        )
    return tuple(policies.values())


def _warming_up(policies: tuple[Policy, ...], seconds: int) -> tuple[Policy, ...]:
    changed = {
        it.name: replace(it, tracking=replace(it.tracking, warm_up_s=seconds))
        for it in policies
        if it.tracking and it.tracking.measure in USAGE
    }
    if not changed:
        raise Misused("--warm-up needs --cpu or --memory")
    return tuple(changed.get(it.name, it) for it in policies)


def _advice(state: ClusterState, of: Scaled) -> Iterator[str]:
    """Yield what will not work as its user may expect."""
    scaling, service, policies = of.scaling, of.view.service, tracked(of)
    if not scaling.policies and not scaling.actions:
        yield "there is no policy yet: add --cpu, --memory, --requests, --queue or --metric"
    is_blind = len(policies) == len(scaling.policies) and all(it.measure in USAGE for it in policies.values())
    if policies and is_blind and not scaling.minimum:
        if service.desired_count:
            yield "one task will stay: starting from 0 takes a load balancer, --queue or --metric"
        else:
            yield f"without a task there is nothing to measure, so {of.view.name} stays at 0: use --min 1"
    for name, policy in policies.items():
        if policy.measure in USAGE and policy.target < 1:
            yield f"the {name} target is {policy.target:g}%; for {100 * policy.target:g}%, give that number"
    at = state.definition(service.task_definition)
    if at and not at.record.claim().cpu and any(it.measure is Measure.CPU for it in policies.values()):
        yield "its tasks reserve no CPU, so 100% is one core"
