"""Whether a task that finds no room in a pool should wait for a new machine. PURE.

A pool is *full* for a task if it has no room for it now and ``why_full`` gives a reason. Then the task's
strategy goes on to its next pool.
"""

from __future__ import annotations

from dataclasses import replace

from cluster.fargate import other_machines
from cluster.feasible import Judge, Need
from cluster.new_machines import new_machine
from cluster.pools import PoolView, pool_view
from cluster.providers import provider_of, providers_of
from cluster.records import InstanceStatus
from cluster.records.pools import MAXIMUM_DEFAULT, CapacityProvider, MachineState
from cluster.records.providers import Provider
from cluster.state import ClusterState
from cluster.strategies import ANY_MACHINE, FARGATE
from cluster.volumes import locate


def why_full(state: ClusterState, cluster: str, pool: str, need: Need) -> str:
    """Return why no new machine will take a task, going on from "pool x"; "" if one will.

    Raises ``QueryInvalid``.
    """
    view = pool_view(state, cluster, FARGATE if pool in ANY_MACHINE else pool)
    provider = provider_of(state, view.name)
    if provider is None:
        is_pending = any(each.is_pending for each in providers_of(state, view.name))
        return "" if is_pending and view.desired else "has no provider that starts machines"
    if pool in ANY_MACHINE:
        if other_machines(state, cluster):
            return "does not grow in a cluster that has other machines"
        why = _why_no_machine(view, provider, None)
    elif view.desired is None:
        return "is not a capacity provider of the cluster"
    else:
        why = _why_no_machine(view, provider, view.desired.record)
    return why or _why_unfit(state, view, provider, need)


def _why_no_machine(view: PoolView, provider: Provider, pool: CapacityProvider | None) -> str:
    if view.status.retry_at is not None:
        return "fails to start machines"
    if view.in_state(MachineState.REQUESTED):
        return ""
    if pool and pool.size is None and not pool.follows_demand:
        return "has managed scaling disabled"
    most = MAXIMUM_DEFAULT if pool is None else pool.maximum if pool.size is None else pool.size
    most = most if provider.machines_max is None else min(most, provider.machines_max)
    own = {at.record.instance for at in view.machines.values()}
    by_hand = sum(it.status is InstanceStatus.ACTIVE and it.id not in own for it in view.instances)
    if by_hand + len(view.in_state(MachineState.JOINED, MachineState.STOPPING)) >= most:
        return f"is at its maximum of {most} machine{'s' * (most != 1)}"
    return ""


def _why_unfit(state: ClusterState, view: PoolView, provider: Provider, need: Need) -> str:
    for volume in need.volumes:
        if locate(state, view.cluster, volume).instance:
            return f"cannot grow for it: a new machine does not have volume {volume.name}"
    machine = new_machine(state, view, provider)
    refusal = Judge(state, replace(machine.asked(need), volumes=())).refusal(machine.view)
    return f"cannot grow for it: a new machine {refusal.reason}" if refusal else ""
