"""The operations of ``synod pool``. They are for operators: a pool's reasons name every team's work."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import trio

from cluster import offers
from cluster.codec import RecordInvalid
from cluster.fit.strategies import ANY_MACHINE, FARGATE
from cluster.keys import DEFAULT_CLUSTER, Kind, check_name
from cluster.offers.common import delete_if, put_if
from cluster.ops import find_cluster, near
from cluster.pools import POOLS_MAX, RESERVED_PREFIXES, listed_pools, pool_names
from cluster.pools.fargate import fargate_settings
from cluster.pools.providers import providers_of
from cluster.records import CapacityProviderStrategyItem, Cluster, ClusterStatus, InstanceStatus
from cluster.records.pools import (
    Act,
    AutoScalingGroupProvider,
    CapacityProvider,
    MachineState,
    ManagedScaling,
    Switch,
)
from cluster.state import At, ClusterState
from cluster.update import change
from journal.offers import Offer
from journal.types import Revision
from journal.util.text import counted
from schedulers.pools.changes import MACHINES_PER_OFFER_MAX, Changes, offer_of
from schedulers.pools.explain import obstacles, why_there
from schedulers.pools.members import Census
from schedulers.pools.outlook import Forecast, Outlook
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError
from synod.api.ecs.strategies import listing, strategies_in_use
from synod.commands.deregistration import deregister
from synod.commands.session import Failed, Json, Misused, Rejected, Session, validating

PROVIDER_WAIT_S = 3.0
"""A provider for all pools describes a new one first. Until then a warning that it has none is wrong."""
Settings = Mapping[str, Any]
"""Some of ``_PLACES``; the others stay."""
_GROUP, _SCALING = "autoScalingGroupProvider", "managedScaling"
_PLACES = {
    "minimum": ("minimum",),
    "maximum": ("maximum",),
    "idle_s": ("idleS",),
    "join_timeout_s": ("joinTimeoutS",),
    "target_percent": (_GROUP, _SCALING, "targetCapacity"),
    "step_min": (_GROUP, _SCALING, "minimumScalingStepSize"),
    "step_max": (_GROUP, _SCALING, "maximumScalingStepSize"),
    "warmup_s": (_GROUP, _SCALING, "instanceWarmupPeriod"),
    "termination_protection": (_GROUP, "managedTerminationProtection"),
    "draining": (_GROUP, "managedDraining"),
}
"""Where each setting is in a pool's record."""


async def list_pools(session: Session, *, cluster: str) -> Json:
    await session.permissions.require_all([Need("synod:ListPools")])
    state = await session.require_cluster(cluster)
    forecast = Forecast(Census(state, cluster, session.wall()))
    return {"cluster": cluster, "pools": [_row(forecast.census, it) for it in forecast.outlooks]}


async def describe_pool(session: Session, *, cluster: str, name: str) -> Json:
    await session.permissions.require_all([Need("synod:DescribePool")])
    return _described(await session.require_cluster(cluster), cluster, name, session.wall())


async def create_pool(
    session: Session,
    *,
    cluster: str,
    name: str,
    settings: Settings | None = None,
    default: bool | None = None,
) -> Json:
    """Create a pool, or take one of another cluster, and add it to the cluster's capacity providers.

    ``default``: whether it becomes the cluster's default strategy; None: if there is none.
    """
    await session.permissions.require_all([Need("synod:CreatePool")])
    with validating():
        check_name(name, "pool")
    if name.lower().startswith(RESERVED_PREFIXES):
        raise Misused(f"the name of a pool cannot begin with {', '.join(RESERVED_PREFIXES)}")
    group = AutoScalingGroupProvider(managed_scaling=ManagedScaling(status=Switch.ENABLED))
    blank = CapacityProvider(name=name, auto_scaling_group_provider=group, created_at=session.wall())
    wanted = _changed(blank, settings or {})

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        pools, at = state.records(Kind.POOL), _cluster(state, cluster)
        if name in pools and _changed(pools[name].record, settings or {}) != pools[name].record:
            raise Rejected(
                f"pool {name} exists with other settings", f"Change them with `synod pool scale {name}`."
            )
        if name not in pools and len(pools) >= POOLS_MAX:
            raise Rejected(f"there are {POOLS_MAX} pools already")
        old = at.record
        new = replace(old, capacity_providers=tuple(dict.fromkeys((*old.capacity_providers, name))))
        if default or (default is None and not old.default_capacity_provider_strategy and new != old):
            item = CapacityProviderStrategyItem(capacity_provider=name, weight=1)
            new = replace(new, default_capacity_provider_strategy=(item,))
        if name in pools and new == old:
            return None, None
        try:
            parts = listing(state, old, new, created=None if name in pools else wanted)
        except ApiError as error:
            raise Rejected(error.message) from None
        return offers.together(
            *parts, offers.change_cluster(old, new, at.revision), label=f"create pool {name}"
        ), None

    feed = await session.feed()
    await change(session.journal, feed, decide)
    if why := await session.no_scheduler():
        session.note(f"synod: {why}")
    else:
        with trio.move_on_after(PROVIDER_WAIT_S):
            await feed.until(lambda state: bool(providers_of(state, cluster, name)))
    return _described(feed.state, cluster, name, session.wall())


async def scale_pool(
    session: Session,
    *,
    cluster: str,
    name: str,
    size: int | None = None,
    automatic: bool = False,
    settings: Settings | None = None,
) -> Json:
    """Set a pool's size by hand, let it follow demand again, or change its settings."""
    await session.permissions.require_all([Need("synod:ScalePool")])
    if automatic and size is not None:
        raise Misused("a pool has a size or is automatic, not both")
    if name == FARGATE and (
        size is not None or set(settings or ()) - {"maximum", "idle_s", "join_timeout_s"}
    ):
        raise Rejected(f"pool {name} is built in: only --max, --idle and --join-timeout can be changed")

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        at = fargate_settings(state) if name == FARGATE else _pool(state, cluster, name)
        if name != FARGATE and name not in listed_pools(state, cluster):
            raise _not_found(state, cluster, name)
        new = at.record if size is None else replace(at.record, size=size)
        if automatic:
            scaling = replace(new.scaling, status=Switch.ENABLED)
            group = replace(new.auto_scaling_group_provider, managed_scaling=scaling)
            new = replace(new, size=None, auto_scaling_group_provider=group)
        new = _changed(new, settings or {})
        return None if new == at.record else put_if(
            Kind.POOL.key(name), at.revision, new, f"scale pool {name}"
        ), None

    feed = await session.feed()
    await change(session.journal, feed, decide)
    if name == FARGATE:  # which this cluster need not have
        return {
            "name": name,
            **_configured(fargate_settings(feed.state).record),
            "is_default": False,
            "obstacles": [],
        }
    if others := _other_users(feed.state, cluster, name):
        session.note(f"synod: this also applies to the pool's machines in {', '.join(others)}")
    await session.warn_no_scheduler()
    return _described(feed.state, cluster, name, session.wall())


async def delete_pool(session: Session, *, cluster: str, name: str, force: bool = False) -> Json:
    """Take a pool out of a cluster, and delete it unless another one has it. No task is stopped."""
    await session.permissions.require_all([Need("synod:DeletePool")])

    def decide(state: ClusterState) -> tuple[Offer, list[str]]:
        pool, others, parts = _pool(state, cluster, name), _other_users(state, cluster, name), []
        if name in listed_pools(state, cluster):
            if not force and (work := _work(state, cluster, name)):
                hint = "With --force their tasks keep running, and no machine is started for new ones."
                raise Rejected(f"pool {name} is in the strategy of {', '.join(work[:5])}", hint)
            at = _cluster(state, cluster)
            parts.append(offers.change_cluster(at.record, _without(at.record, name), at.revision))
        elif others:
            raise _not_found(state, cluster, name)
        if not others:
            parts.append(delete_if(Kind.POOL.key(name), pool.revision))
        return offers.together(*parts, label=f"delete pool {name}"), others

    feed = await session.feed()
    others = await change(session.journal, feed, decide)
    machines = feed.state.records(Kind.MACHINE, cluster, name).values()
    left = sum(not at.record.has_ended for at in machines)
    return {"cluster": cluster, "deleted": name, "machines_left": left, "other_clusters": others}


async def release_from_pool(
    session: Session, *, cluster: str, name: str, machines: tuple[str, ...], force: bool = False
) -> Json:
    """Have machines of a pool stopped, once their logs are moved. ``force``: whatever they hold or run."""
    await session.permissions.require_all([Need("synod:ReleaseFromPool")])
    await session.require_cluster(cluster)
    if not 1 <= len(machines) <= MACHINES_PER_OFFER_MAX:
        raise Misused(f"expected 1 to {MACHINES_PER_OFFER_MAX} machines, got {len(machines)}")
    names, why = sorted(set(machines)), "an operator released it"

    def decide(state: ClusterState) -> tuple[Offer | None, None]:
        census = Census(state, cluster, session.wall())
        if (pool := census.pools.get(name)) is None:
            raise _not_found(state, cluster, name)
        if unknown := [it for it in names if it not in pool.view.machines]:
            raise Failed(
                f"pool {name} started no machine {unknown[0][:255]}{near(unknown[0], pool.view.machines)}"
            )
        changes = Changes(census, pool)
        for member in (it for it in pool.members if it.name in names and it.machine and it.machine.is_wanted):
            kept, tasks = census.keeps(member), len(census.work_on(member))
            if (kept or tasks) and not force:
                what = kept or f"runs {counted(tasks, 'task')}"
                raise Rejected(f"machine {member.name} {what}", "With --force that is destroyed with it.")
            changes.move(member, MachineState.STOPPING, why, error="")
        if changes.touched:
            changes.decide(Act.RELEASE, sorted(changes.touched), why)
        return offer_of([changes]), None

    feed = await session.feed()
    if not force:
        decide(feed.state)  # it raises before anything is changed
        members = Census(feed.state, cluster, session.wall()).pools[name].members
        for instance in [it.instance for it in members if it.name in names and it.instance]:
            if instance.record.logs and instance.status is not InstanceStatus.INACTIVE:
                await deregister(session, cluster, instance.id)
    await change(session.journal, feed, decide)
    await session.warn_no_scheduler()
    return {"cluster": cluster, "name": name, "released": names}


def _cluster(state: ClusterState, name: str) -> At[Cluster]:
    """``default`` is created by its first agent, which a pool may be about to start."""
    if name == DEFAULT_CLUSTER and state.cluster(name) is None:
        return At(Cluster(cluster_name=name), Revision(0))
    at = state.cluster(find_cluster(state, name))
    if at is None or at.record.status is not ClusterStatus.ACTIVE:
        raise Failed(f"cluster {name} was deleted")
    return at


def _pool(state: ClusterState, cluster: str, name: str) -> At[CapacityProvider]:
    if name in ANY_MACHINE:
        raise Rejected(
            f"pool {name} is built in: it cannot be deleted, and `synod pool scale FARGATE` limits it"
        )
    if (at := state.records(Kind.POOL).get(name)) is None:
        raise _not_found(state, cluster, name)
    return at


def _not_found(state: ClusterState, cluster: str, name: str) -> Failed:
    hint = f"Add it with `synod pool create {name}`." if name in state.records(Kind.POOL) else ""
    return Failed(f"cluster {cluster} has no pool {name[:255]}{near(name, pool_names(state, cluster))}", hint)


def _other_users(state: ClusterState, cluster: str, name: str) -> list[str]:
    return [it for it in state.clusters if it != cluster and name in listed_pools(state, it)]


def _without(cluster: Cluster, name: str) -> Cluster:
    items = [it for it in cluster.default_capacity_provider_strategy if it.capacity_provider != name]
    if len(items) > 1 and not any(it.weight for it in items):  # which would be invalid
        items = [replace(it, weight=1) for it in items]
    providers = tuple(it for it in cluster.capacity_providers if it != name)
    return replace(cluster, capacity_providers=providers, default_capacity_provider_strategy=tuple(items))


def _work(state: ClusterState, cluster: str, name: str) -> list[str]:
    """Return what could not run outside the pool."""
    users = strategies_in_use(state, cluster)
    return sorted({user for user, items in users if any(it.capacity_provider == name for it in items)})


def _changed(pool: CapacityProvider, settings: Settings) -> CapacityProvider:
    fields = pool.to_map()
    for name, value in settings.items():
        if name not in _PLACES:
            raise Misused(f"a pool has no setting {name[:60]}{near(name, _PLACES)}")
        *outer, last = _PLACES[name]
        _within(fields, outer)[last] = value
    try:
        return CapacityProvider.from_map(fields)
    except RecordInvalid as error:
        is_of_field = error.where.rpartition(".")[2] not in ("", _GROUP, _SCALING)
        raise Misused(str(error) if is_of_field else error.why) from None


def _within(fields: Json, place: Sequence[str]) -> Any:
    for name in place:
        fields = fields[name]
    return fields


def _configured(record: CapacityProvider) -> Json:
    return {
        "mode": "automatic" if record.follows_demand else "bounded" if record.size is None else "fixed",
        "size": record.size,
        "settings": {name: _within(record.to_map(), place) for name, place in _PLACES.items()},
    }


def _row(census: Census, outlook: Outlook) -> Json:
    pool, record, at = outlook.pool, outlook.pool.record, census.state.cluster(census.cluster)
    default = at.record.default_capacity_provider_strategy if at else ()
    return {
        "name": pool.name,
        **_configured(record),
        **({"mode": "deleted"} if pool.is_deleted else {}),
        "is_default": any(item.capacity_provider == pool.name for item in default),
        "running": len(pool.running),
        "requested": len(pool.requested),
        "draining": len(pool.draining),
        "needed": outlook.needed,
        "desired": outlook.desired,
        "waiting": outlook.tally.waiting,
        "obstacles": list(obstacles(census, outlook)),
        "not_counted": outlook.tally.not_counted,
    }


def _described(state: ClusterState, cluster: str, name: str, now: float) -> Json:
    census = Census(state, cluster, now)
    outlook = next((it for it in Forecast(census).outlooks if it.pool.name == name), None)
    if outlook is None:
        raise _not_found(state, cluster, name)
    pool, new = outlook.pool, outlook.pool.new.view.record if outlook.pool.new else None
    machines = [
        {
            "name": member.name,
            "state": str(member.machine.state) if member.machine else "BY_HAND",
            "since": member.machine.since
            if member.machine
            else instance.record.registered_at
            if instance
            else 0.0,
            "instance": instance.id if instance else "",
            "tasks": len(state.live_tasks(cluster, instance.id)) if instance else 0,
            "why": why_there(census, outlook, member),
        }
        for member in pool.members
        for instance in [member.instance]
    ]
    return {
        "cluster": cluster,
        **_row(census, outlook),
        "shape": {"cpu": new.cpu, "memory": new.memory, **new.named} if new else None,
        "machines": sorted(machines, key=lambda it: (it["state"] in ("GONE", "GIVEN_UP"), it["since"])),
        "decisions": [
            {
                "at": it.decided_at,
                "act": str(it.act),
                "machines": list(it.machines),
                "message": it.message,
                "size": it.size,
                "needed": it.needed,
                "desired": it.desired,
            }
            for it in pool.status.decisions
        ],
    }
