"""Metrics of the cluster state, exported by the processes that hold it: schedulers and the API."""

from collections import Counter
from collections.abc import Iterator, Mapping

lazy from prometheus_client import Metric

from cluster.alarms import built_in
from cluster.batch.jobs import all_jobs
from cluster.batch.sharing import standings
from cluster.records import InstanceStatus, RolloutState, ServiceStatus
from cluster.records.common import RESOURCE_FIELD
from cluster.records.shares import TASKS, Amounts
from cluster.state import ClusterState, InstanceView, Phase, ServiceView
from cluster.status.health import State, instance_health, service_health
from cluster.status.workloads import IMPAIRED
from journal.program.metric_families import gauge, gauge_by, gauge_table

BY_STATE = ("cluster", "state")
BY_TEAM = ("cluster", "team")
BY_RESOURCE = ("cluster", "team", "resource")


def metrics_of(state: ClusterState) -> Iterator[Metric]:
    """Yield how many tasks, instances, services and jobs there are, and what teams use."""
    tasks: dict[tuple[str, ...], float] = {}
    instances: Counter[tuple[str, ...]] = Counter()
    services: Counter[tuple[str, ...]] = Counter()
    for cluster in state.clusters:
        counts = state.counts(cluster)
        tasks[cluster, "pending"] = counts.pending
        tasks[cluster, "away"] = sum(_away(state, view) for view in state.instances(cluster))
        tasks[cluster, "running"] = counts.running - tasks[cluster, "away"]
        tasks[cluster, "stopping"] = counts.stopping
        instances.update((cluster, how) for view in state.instances(cluster) if (how := _instance(view)))
        services.update((cluster, how) for view in state.services(cluster) if (how := _service(state, view)))
    yield gauge_table(
        "synod_tasks",
        "Tasks that have not stopped: pending, running, stopping, or away (last seen running).",
        BY_STATE,
        tasks,
    )
    yield gauge_table(
        "synod_instances",
        "Container instances: active, draining, not_ready, or away (their agent is not connected).",
        BY_STATE,
        instances,
    )
    yield gauge_table(
        "synod_services",
        "Services: steady, changing, degraded (unhealthy or lost tasks), or failed (their last deployment).",
        BY_STATE,
        services,
    )
    raised: dict[str, float] = dict.fromkeys(built_in.raised(state), 1)
    yield gauge_by("synod_built_in_alarm", "1 for each built-in alarm that is raised.", "alarm", raised)
    yield gauge("synod_invalid_records", "Records that are set aside as invalid.", len(state.invalid))
    yield gauge_by(
        "synod_queued_runs",
        "Runs that wait for capacity.",
        "cluster",
        {cluster: _queued_runs(state, cluster) for cluster in state.clusters},
    )
    views = (view for cluster in state.clusters for view in all_jobs(state, cluster))
    jobs = Counter[tuple[str, ...]]((view.cluster, view.state.lower()) for view in views)
    yield gauge_table("synod_jobs", "Jobs by state, ended ones until they are deleted.", BY_STATE, jobs)
    yield from _teams(state)


def _teams(state: ClusterState) -> Iterator[Metric]:
    shares = {(it, team): at.record for it in state.clusters for team, at in state.shares(it).items()}
    weights: dict[tuple[str, ...], float] = {key: share.weight for key, share in shares.items()}
    yield gauge_table("synod_team_weight", "A team's weight in a cluster.", BY_TEAM, weights)
    dominant: dict[tuple[str, ...], float] = {
        (cluster, team): standing.dominant
        for cluster in {cluster for cluster, _ in shares}
        for team, standing in standings(state, cluster).items()
    }
    yield gauge_table(
        "synod_team_dominant_share",
        "The largest part that a team has of any resource, from 0 to 1. An empty team is the operator.",
        BY_TEAM,
        dominant,
    )
    idle = dict.fromkeys(("cpu", "memory", TASKS), 0)
    used = _by_resource({(it, team): {**idle, **state.used(it).get(team, {})} for it, team in shares})
    yield gauge_table(
        "synod_team_used", "What a team's tasks claim: CPU units, MiB, tasks.", BY_RESOURCE, used
    )
    guaranteed = _by_resource({key: share.guaranteed for key, share in shares.items()})
    yield gauge_table("synod_team_guaranteed", "What a team is guaranteed.", BY_RESOURCE, guaranteed)
    maximum = _by_resource({key: share.maximum for key, share in shares.items()})
    yield gauge_table("synod_team_maximum", "The most that a team may claim.", BY_RESOURCE, maximum)


def _by_resource(amounts: Mapping[tuple[str, str], Amounts]) -> dict[tuple[str, ...], float]:
    return {
        (*team, name.removeprefix(RESOURCE_FIELD)): value
        for team, each in amounts.items()
        for name, value in each.items()
    }


def _queued_runs(state: ClusterState, cluster: str) -> int:
    runs = (state.job(cluster, job_id) for job_id, at in state.jobs(cluster).items() if at.record.is_run)
    return len(state.queue(cluster)) + sum(view.is_queued for view in runs if view)


def _away(state: ClusterState, view: InstanceView) -> int:
    if not view.connected:
        return state.counts(view.cluster, instance=view.id).running
    return sum(task.phase is Phase.RUNNING for task in state.unseen_tasks(view.cluster, view.id))


def _instance(view: InstanceView) -> str:
    return "" if view.status is InstanceStatus.INACTIVE else instance_health(view).state.replace(" ", "_")


def _service(state: ClusterState, view: ServiceView) -> str:
    service = view.service
    if service.status is ServiceStatus.INACTIVE:
        return ""
    newest = view.rollout.deployment(service.primary.id) if service.primary else None
    if newest is not None and newest.rollout_state is RolloutState.FAILED:
        return "failed"
    health = service_health(state, view, service.desired_count).state
    if health in IMPAIRED:
        return "degraded"
    return "steady" if view.rollout.steady and health in (State.STEADY, State.FINISHED) else "changing"
