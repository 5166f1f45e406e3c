"""Decides if a task that does not fit in a pool should wait for a new machine. PURE.

A pool is *full* for a task if it has no room for it now and ``why_full`` gives a reason. Then the task's
strategy goes on to its next pool.

If tasks fell back or preempted at once, a pool that scales to 0 would never get its share.
"""

from dataclasses import replace

from cluster.fit.feasible import Judge, Need
from cluster.fit.strategies import FARGATE, strategy_in
from cluster.pools import PoolView, pool_view
from cluster.pools.fargate import fargate_settings, other_machines, pool_to_grow
from cluster.pools.new_machines import new_machine
from cluster.pools.providers import provider_of, providers_of
from cluster.records import InstanceStatus
from cluster.records.pools import CapacityProvider, MachineState
from cluster.records.providers import Provider
from cluster.state import ClusterState
from cluster.storage.volumes import locate


def why_full(state: ClusterState, cluster: str, pool: str, need: Need, unit: int = 1) -> str:
    """Return why no new machine will take a task, going on from "pool x"; "" if one will.

    ``unit``: how many must start together. Raises ``QueryInvalid``.
    """
    view = pool_view(state, cluster, pool_to_grow(state, cluster, pool))
    provider = provider_of(state, cluster, view.name)
    if provider is None:
        providers = providers_of(state, cluster, view.name)
        if view.desired and any(each.is_pending for each in providers):
            return ""
        if any(each.error for each in providers):
            return f"has a provider that fails: see `synod pool show {view.name}`"
        return "has no provider that starts machines"
    if view.name == FARGATE and other_machines(state, cluster):
        return "does not grow in a cluster that has other machines"
    if (desired := fargate_settings(state) if view.name == FARGATE else view.desired) is None:
        return "is not a capacity provider of the cluster"
    why = _why_no_machine(view, provider, desired.record) or _why_unfit(state, view, provider, need)
    if not why and unit > 1 and unit > room_at_maximum(state, cluster, need):
        return "cannot grow for it: the whole gang does not fit within the maximum"
    return why


def room_at_maximum(state: ClusterState, cluster: str, need: Need) -> int:
    """Return how many tasks a need's pools would take if they had all their machines, and no other work.

    They grow for a gang of up to that many. Preemption and holds then make the room that it still lacks.
    """
    room, strategy = 0, strategy_in(state, cluster, need.pools, need.launch_type)
    for name in sorted({pool_to_grow(state, cluster, it) for it in strategy.pools}):
        view, provider = pool_view(state, cluster, name), provider_of(state, cluster, name)
        if view.desired and provider:
            machine = new_machine(state, view, provider)
            each = Judge(state, replace(machine.asked(need), volumes=())).room(machine.view)
            room += each * _most(provider, view.desired.record)
    return room


def _most(provider: Provider, pool: CapacityProvider) -> int:
    most = pool.maximum if pool.size is None else pool.size
    return most if provider.machines_max is None else min(most, provider.machines_max)


def _why_no_machine(view: PoolView, provider: Provider, pool: CapacityProvider) -> str:
    if view.status.retry_at is not None:
        return "fails to start machines"
    if view.in_state(MachineState.REQUESTED):
        return ""
    if pool.size is None and not pool.follows_demand:
        return "has managed scaling disabled"
    own = {at.record.instance for at in view.machines.values()}
    by_hand = sum(it.status is InstanceStatus.ACTIVE and it.id not in own for it in view.instances)
    connected = {it.id for it in view.instances if it.connected}
    taken = view.in_state(MachineState.JOINED, MachineState.UNKNOWN, MachineState.STOPPING)
    taken += [it for it in view.in_state(MachineState.DRAINING) if it.instance not in connected]
    if by_hand + sum(not it.is_missing for it in taken) >= (most := _most(provider, pool)):
        return f"is at its maximum of {most} machine{'s' * (most != 1)}"
    return ""


def _why_unfit(state: ClusterState, view: PoolView, provider: Provider, need: Need) -> str:
    for volume in need.volumes:
        if locate(state, view.cluster, volume).instance:
            return f"cannot grow for it: a new machine does not have volume {volume.name}"
    machine = new_machine(state, view, provider)
    refusal = Judge(state, replace(machine.asked(need), volumes=())).refusal(machine.view)
    return f"cannot grow for it: a new machine {refusal.reason}" if refusal else ""
