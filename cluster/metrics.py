"""What a process that holds the cluster's state can tell of it, as metrics: schedulers and the API."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

from cluster.records import InstanceStatus, RolloutState, ServiceStatus
from cluster.state import ClusterState, InstanceView, ServiceView
from journal.program.families import gauge, gauge_by, gauge_table

if TYPE_CHECKING:
    from prometheus_client import Metric

BY_STATE = ("cluster", "state")


def metrics_of(state: ClusterState) -> Iterator[Metric]:
    """Yield how many tasks, instances, services and queued runs there are, and how they are."""
    tasks: dict[tuple[str, ...], float] = {}
    instances: Counter[tuple[str, ...]] = Counter()
    services: Counter[tuple[str, ...]] = Counter()
    for cluster in state.clusters:
        counts = state.counts(cluster)
        tasks[cluster, "pending"] = counts.pending
        tasks[cluster, "running"] = counts.running
        tasks[cluster, "stopping"] = counts.stopping
        instances.update((cluster, how) for view in state.instances(cluster) if (how := _instance(view)))
        services.update((cluster, how) for view in state.services(cluster) if (how := _service(view)))
    yield gauge_table("synod_tasks", "Tasks that have not stopped, by state.", BY_STATE, tasks)
    yield gauge_table(
        "synod_instances",
        "Container instances: active, draining, or away (their agent is not connected).",
        BY_STATE,
        instances,
    )
    yield gauge_table(
        "synod_services",
        "Services: steady, changing, or failed (their newest deployment has).",
        BY_STATE,
        services,
    )
    yield gauge("synod_invalid_records", "Records that are set aside as invalid.", len(state.invalid))
    yield gauge_by(
        "synod_queued_runs",
        "Runs that wait for capacity.",
        "cluster",
        {cluster: len(state.queue(cluster)) for cluster in state.clusters},
    )


def _instance(view: InstanceView) -> str:
    if view.status is InstanceStatus.INACTIVE:
        return ""
    if not view.connected:
        return "away"
    return "draining" if view.status is InstanceStatus.DRAINING else "active"


def _service(view: ServiceView) -> str:
    service = view.service
    if service.status is ServiceStatus.INACTIVE:
        return ""
    newest = view.rollout.deployment(service.primary.id) if service.primary else None
    if newest is not None and newest.rollout_state is RolloutState.FAILED:
        return "failed"
    return "steady" if view.rollout.steady else "changing"
