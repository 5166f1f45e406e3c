"""Queues the missing tasks of services in the same order as jobs. PURE.

The service scheduler places them. This one leaves them the room that is theirs by that order, and preempts
for them; the offer that places a task releases its hold. Within its team, a service goes before every job.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

from cluster import keys
from cluster.deployments.fallback import Trust, best_fallback
from cluster.fit.feasible import need_of_service
from cluster.offers.tasks import abandoning
from cluster.records import Deployment, DeploymentRollout, LastStatus, RolloutState, ServiceStatus, StopCode
from cluster.records.shares import SERVICE, charge_of
from cluster.state import ClusterState, ServiceView, TaskView
from cluster.state.stages import serving_apart
from cluster.status.lifecycle import has_way_back, progress_of, wanted_count
from cluster.storage.volumes import as_service_runs
from journal.offers import Offer
from schedulers.job.pending import PendingRequest, Source, placed_by_pool
from schedulers.losses import Absences, why_lost

PATIENCE_S = 3.0
"""A missing task is usually placed within this time, and then nobody need be preempted."""
VACATED_S = 60.0


class ServiceDraft(Source):
    def __init__(
        self,
        state: ClusterState,
        view: ServiceView,
        now: float,
        lacking_since: float,
        missing: int | None = None,
        absences: Absences | None = None,
    ) -> None:
        """``missing``: how many tasks it lacks, if not all that it should have and does not."""
        super().__init__()
        service = view.service
        if not service.is_replica or service.status is not ServiceStatus.ACTIVE:
            return
        self._now, self._lost = now, list(self._lost_tasks(state, view, now, absences)) if absences else []
        if missing is None:
            missing = self._count_missing(state, view)
        if missing + len(self._lost) <= 0 or (service.starts_after and not progress_of(view).is_released):
            return
        rollout: DeploymentRollout | None = progress_of(view)
        definition = state.definition(service.task_definition)
        if rollout and rollout.rollout_state is RolloutState.FAILED:
            if (fallback := _sure_fallback(view)) is None:
                return
            rollout, definition = (
                view.rollout.deployment(fallback.id),
                state.definition(fallback.task_definition),
            )
        if definition is None:
            return
        if rollout and now < rollout.next_attempt_at:  # its tasks keep failing
            self.wake(rollout.next_attempt_at)
            # The room of a release's failed task is not for jobs: the service is about to hold it.
            if not has_way_back(view) or rollout.rollout_state is not RolloutState.IN_PROGRESS:
                return
            lacking_since = rollout.next_attempt_at
        assert view.desired is not None
        self.condition = ((keys.service(view.cluster, view.name), view.desired.revision),)
        need = need_of_service(service, as_service_runs(state, view.cluster, service, definition.record))
        request = PendingRequest(
            source=SERVICE + view.name,
            team=service.team,
            owner="",
            priority=keys.PRIORITY_MAX,
            submitted_at=service.created_at,
            waiting_since=lacking_since,
            need=need,
            placed=placed_by_pool(state, view.cluster, need, state.service_index(view.cluster, view.name)),
            count=missing,
            patience_s=PATIENCE_S,
        )
        lost = [] if need.volumes else self._lost  # a pinned task has no other place
        self._lost = list(_refunding_enough(state, request, lost))
        replacing = min(missing + len(lost), len(self._lost))
        for count, replaces in ((missing + len(lost) - replacing, False), (replacing, True)):
            if count > 0:
                self.requests.append(replace(request, count=count, replaces=replaces))

    def _count_missing(self, state: ClusterState, view: ServiceView) -> int:
        if not (staged := serving_apart(view)):
            return wanted_count(view) - len(state.service_index(view.cluster, view.name))
        self._lost = [task for task in self._lost if task.task.started_by == staged]
        tasks = state.service_tasks(view.cluster, view.name)
        return wanted_count(view) - sum(task.task.started_by == staged for task in tasks)

    def _lost_tasks(
        self, state: ClusterState, view: ServiceView, now: float, absences: Absences
    ) -> Iterator[TaskView]:
        """Yield those past their grace. The service scheduler keeps them until it has room for others."""

        def is_watched(task: TaskView) -> bool:
            return task.is_watched_by(state.instance(view.cluster, task.instance))

        if all(is_watched(first) for first, _ in state.cohorts(view.cluster, view.service.group)):
            return
        self.has_begun = True
        for task in state.service_tasks(view.cluster, view.name):
            is_wanted = not (task.stopped or task.is_to_stop or state.is_set_aside(view.cluster, task.id))
            if is_wanted and not is_watched(task) and (away_s := absences.away_s(task.instance)) is not None:
                if (left_s := absences.grace_for(view.service.lost_after_s) - away_s) > 0:
                    self.wake(now + left_s)
                else:
                    yield task

    def next_abandonment(self) -> Offer:
        task = self._lost.pop()
        return abandoning(task, StopCode.SERVICE_SCHEDULER_INITIATED, why_lost(task), self._now)


def _sure_fallback(view: ServiceView) -> Deployment | None:
    """Return the deployment that is sure to get the tasks of a primary which has failed."""
    older = [(each, view.rollout.deployment(each.id)) for each in view.service.deployments[1:]]
    return None if view.service.restart else best_fallback(older, view.service.desired_count, Trust.GOOD)


def _refunding_enough(
    state: ClusterState, request: PendingRequest, lost: list[TaskView]
) -> Iterator[TaskView]:
    """Yield the lost tasks whose quota, with what the team has left, pays for a replacement each."""
    quota, growth = state.quota(lost[0].cluster, request.team) if lost else None, Counter[str]()
    for task in lost:
        extra = Counter(request.charge) - Counter(charge_of(task.task.claim))
        if quota is None or all(growth[name] + extra[name] <= quota.record.left(name) for name in extra):
            growth += extra
            yield task


def vacated_in_release(state: ClusterState, cluster: str, request: PendingRequest, now: float) -> set[str]:
    """Return where tasks of a service have just ended during its release. Their successors go first there."""
    view = state.service(cluster, request.source.removeprefix(SERVICE))
    if view is None or not has_way_back(view):
        return set()
    ended = state.tasks(cluster, group=view.service.group, last=LastStatus.STOPPED)
    return {
        task.instance for task in ended if task.status and now < (task.status.stopped_at or 0) + VACATED_S
    }


def awaits_successors(state: ClusterState, cluster: str, claimant: str) -> bool:
    """Say whether a service has tasks yet to replace.

    It may have no request for them: they may still be stopping, and daemons make none.
    """
    view = state.service(cluster, claimant.removeprefix(SERVICE))
    if view is None or view.service.status is not ServiceStatus.ACTIVE:
        return False
    staged, tasks = serving_apart(view), state.service_tasks(cluster, view.name)
    staying = (task for task in tasks if not (task.stopped or task.is_to_stop))
    return sum(staged in ("", task.task.started_by) for task in staying) < wanted_count(view)
