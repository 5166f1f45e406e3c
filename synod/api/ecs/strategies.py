"""Checks capacity provider strategies as ECS does, and the providers that a cluster lists."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from cluster.batch.jobs import all_jobs
from cluster.fit import strategies
from cluster.fit.strategies import ANY_MACHINE, Item
from cluster.kinds import Kind
from cluster.records import Cluster, ServiceStatus
from cluster.records.pools import CapacityProvider
from cluster.state import At, ClusterState
from journal.offers import Offer
from journal.types import Revision
from synod.api.aws.errors import ApiError, shortened
from synod.api.ecs.errors import invalid
from synod.api.ecs.providers import changing

LISTED_MAX = 100


def items_of(params: Mapping[str, Any]) -> tuple[Item, ...]:
    """Return a call's ``capacityProviderStrategy``, unchecked."""
    return tuple(Item.from_map(dict(item)) for item in params.get("capacityProviderStrategy") or ())


def check_strategy(state: ClusterState, cluster: str, items: Sequence[Item]) -> None:
    """Raise ``ApiError`` unless work in a cluster may have this strategy."""
    if why := strategies.problem_in(state, cluster, items):
        raise invalid(f"capacityProviderStrategy: {why}.")


def listing(
    state: ClusterState, before: Cluster, new: Cluster, created: CapacityProvider | None = None
) -> list[Offer]:
    """Check a change of a cluster's providers, and return what to offer together with it.

    Data of 0.2.0: it may have any names, so those that it lists already may stay. An added pool is written
    again, so that a deletion at the same time conflicts. ``created``: a pool that is new in this offer.
    Raises ``ApiError``.
    """
    names, default = new.capacity_providers, new.default_capacity_provider_strategy
    creating = [changing(At(created, Revision(0)), created)] if created else []
    if (names, default) == (before.capacity_providers, before.default_capacity_provider_strategy):
        return creating
    if len(names) > LISTED_MAX:
        raise invalid(f"capacityProviders can have at most {LISTED_MAX} items, not {len(names)}.")
    known = {*before.capacity_providers, *ANY_MACHINE, *([created.name] if created else [])}
    pools, added = state.records(Kind.POOL), sorted(set(names) - known)
    if missing := [name for name in added if name not in pools]:
        raise invalid(f"capacityProviders: the capacity provider {shortened(missing[0])} does not exist.")
    if default != before.default_capacity_provider_strategy and (why := strategies.problem(default)):
        raise invalid(f"defaultCapacityProviderStrategy: {why}.")
    for name in (item.capacity_provider for item in default):
        if name not in names and name not in ANY_MACHINE:
            raise invalid(f"defaultCapacityProviderStrategy: {shortened(name)} is not in capacityProviders.")
    removed = set(before.capacity_providers) - {*names, *ANY_MACHINE}
    for user, items in strategies_in_use(state, new.cluster_name) if removed else ():
        if used := sorted(removed.intersection(item.capacity_provider for item in items)):
            raise ApiError("ResourceInUseException", f"The capacity provider {used[0]} is in use by {user}.")
    return creating + [changing(pools[name], pools[name].record) for name in added]


def strategies_in_use(state: ClusterState, cluster: str) -> Iterator[tuple[str, Iterable[Item]]]:
    for view in state.services(cluster):
        if view.service.status is ServiceStatus.ACTIVE:
            yield f"service {view.name}", view.service.capacity_provider_strategy
    for name, at in state.queue(cluster).items():
        yield f"task {name}", at.record.capacity_provider_strategy
    for job in all_jobs(state, cluster):
        for step in () if job.state.has_ended else job.job.steps:
            yield f"job {job.id}", step.run.capacity_provider_strategy
