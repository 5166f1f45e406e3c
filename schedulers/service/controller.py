"""The service scheduler as a controller. Its keys are (cluster, service). PURE.

A change of a service, of its index or of one of its tasks concerns that service; of an instance, all of its
cluster's, but an agent's coming or going spares those that are at rest elsewhere; of what is left somewhere,
those that wait for room; of a target group, a namespace or the like, those that refer to it.
What concerns a service also concerns those that wait to start after it.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from math import inf

from cluster.controller import ALL, Context, Controller, Key, Result
from cluster.deployments.projects import services_of
from cluster.fit import strategies
from cluster.keys import Kind, Parsed
from cluster.records import InstanceStatus, LastStatus, ServiceStatus
from cluster.state import ClusterState, TaskView
from cluster.storage.volumes import volumes_of_service
from schedulers.losses import GRACE_S_DEFAULT, Losses
from schedulers.placement.offered import with_rescinds
from schedulers.service.bounds import HEALTHY_AFTER_S_DEFAULT
from schedulers.service.offer import offer_of
from schedulers.service.preparing import abandoned_answers
from schedulers.service.reconcile import STARTS_MAX, Step, reconcile
from schedulers.service.references import REFERENCED, References
from schedulers.service.zones import LOOK_AGAIN_S

_OWN = (Kind.SERVICE, Kind.ROLLOUT, Kind.SERVICE_TASK, Kind.PREPARATION, Kind.PREPARED)
_TASK = (Kind.TASK, Kind.STATUS, Kind.SEEN_TARGETS)
_HOLDS = (Kind.SEEN_TARGETS, Kind.SEEN_REGISTERED)
_INSTANCE = (Kind.INSTANCE, Kind.SETTINGS, Kind.ALIVE)
_VOLUME = (Kind.VOLUME, Kind.INVENTORY)
_ROOM = (Kind.CAPACITY, Kind.TASK_DEFINITION, Kind.QUOTA, Kind.SHARE, *strategies.KINDS)
_ONLY_LOSSES = ""
"""In place of a service: note who is away, even if no service is concerned."""

PAUSE_S_PER_TASK, PAUSE_S_PER_START = 0.0005, 0.04
PAUSE_S_MIN, PAUSE_S_MAX = 0.2, 1.0


class ServiceController(Controller):
    name = "service"
    kinds = (
        *_OWN,
        *_TASK,
        *_INSTANCE,
        *_VOLUME,
        *_ROOM,
        *REFERENCED,
        Kind.SEEN_REGISTERED,
        Kind.ALARM_STATE,
        Kind.JOB_STATUS,
    )

    def __init__(
        self, *, grace_s: float = GRACE_S_DEFAULT, healthy_after_s: float = HEALTHY_AFTER_S_DEFAULT
    ) -> None:
        self._healthy_after_s = healthy_after_s
        self._losses = Losses(grace_s)
        self._references = References()
        self._has_instance_changed = True
        self._restless: set[Key] = set()
        """Services that may depend on instances where they have no task."""
        self._waiting: set[Key] = set()
        """Services with a task that has no room."""
        self._dependents: dict[Key, set[Key]] = {}
        """By service, those that wait for it to be ready."""
        self._after_jobs: dict[Key, Key] = {}
        """By job, the service whose release waits for it."""
        self._uneven_until: dict[Key, float] = {}
        """Monotonic. Services that found no room in another zone: looking costs a pass over all instances."""

    def keys(self, context: Context) -> Iterable[Key]:
        self._has_instance_changed = True
        state = context.state
        answered = (
            names for cluster in state.clusters for names, _ in state.records_below(Kind.PREPARED, cluster)
        )
        services = [key for cluster in state.clusters for key in _services(state, cluster)]
        return [*services, *((cluster, name) for cluster, _, name in answered)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, kind, cluster = context.state, changed.kind, changed.cluster
        if kind is Kind.JOB_STATUS:
            waiting = self._after_jobs.pop((cluster, changed.job), None)
            return [waiting] if waiting else []
        if kind in _OWN:
            return self._and_dependents((cluster, changed.service))
        if kind in _HOLDS and not (state.balancer_processes or state.holds):
            return [ALL]  # the last balancer is forgotten, so no task waits for its verdict any more
        if kind is Kind.SEEN_REGISTERED:
            return []
        if kind in _TASK:
            task = state.task(cluster, changed.task)
            instance = state.instance(cluster, task.instance) if task else None
            if instance is not None and instance.status is InstanceStatus.DRAINING:
                return _services(state, cluster)  # daemons leave when all others have
            return self._and_dependents((cluster, task.task.service)) if task and task.task.service else []
        if kind in _ROOM or kind in REFERENCED:  # a cluster's record is both
            services = self._references.services(state, changed)
            woken = {key for service in services for key in self._and_dependents(service)}
            if kind in _ROOM:
                woken, self._waiting = woken | self._waiting, set()
            return woken
        if kind is Kind.ALARM_STATE:
            views = (view for name in state.clusters for view in state.services(name))
            return [
                (it.cluster, it.name) for it in views if it.service.deployment_configuration.watched_alarms
            ]
        if kind in _INSTANCE:
            self._has_instance_changed = True
        if kind is Kind.ALIVE:
            names = {task.task.service for task in state.tasks(cluster, instance=changed.instance)}
            there = (key for name in names if name for key in self._and_dependents((cluster, name)))
            return self._restless.union(there, [(cluster, _ONLY_LOSSES)])
        return _services(state, cluster)

    def _and_dependents(self, key: Key) -> list[Key]:
        return [key, *self._dependents.pop(key, ())]

    def rank(self, context: Context, key: Key) -> tuple[bool, bool, Key]:
        """Daemons first: a task that belongs on every instance must not find it full. Then releases."""
        view = context.state.service(*key)
        return view is None or view.service.is_replica, view is None or len(view.service.deployments) < 2, key

    def reconcile(self, context: Context, key: Key) -> Result:
        state, monotonic, (cluster, name) = context.state, context.grace_clock, key
        if self._has_instance_changed:
            self._losses.look(state, state.clusters, monotonic)
            self._has_instance_changed = False
        if name == _ONLY_LOSSES:
            return Result()
        self._restless.add(key)
        self._references.update(state, cluster, name)
        self._waiting.discard(key)
        if monotonic >= self._uneven_until.get(key, inf):
            del self._uneven_until[key]
        view = state.service(cluster, name)
        grace_s = view.service.lost_after_s if view else None
        is_active = grace_s is not None and view is not None and view.service.status is ServiceStatus.ACTIVE
        tasks = state.service_tasks(cluster, name)
        wanted = [task for task in tasks if not (task.stopped or task.is_to_stop)]
        wanted_on = {task.instance for task in wanted} if is_active else set()

        def is_lost(instance: str) -> bool:
            """A longer grace than the scheduler's is only for tasks that are still wanted."""
            is_over = partial(self._losses.lost, state, cluster, instance, monotonic)
            return is_over(grace_s) or (instance not in wanted_on and is_over())

        step = reconcile(
            state,
            cluster,
            name,
            lost=is_lost,
            now=context.now,
            rng=context.rng,
            batch=context.batch(STARTS_MAX),
            healthy_after_s=self._healthy_after_s,
            rebalances=key not in self._uneven_until,
            deadline=context.deadline,
            patient_deadline=context.patient_deadline,
        )
        if step is None or _is_at_rest(state, step, len(wanted)):
            self._restless.discard(key)
        if step is None:
            return Result([] if view else [*abandoned_answers(state, cluster, name)])
        if step.stays_uneven:
            self._uneven_until[key] = monotonic + LOOK_AGAIN_S / 2
        if step.why:
            self._waiting.add(key)
        self._after_jobs |= {(cluster, job): key for job in step.awaited_jobs}
        awaited = [dependency.service for dependency in step.service.starts_after if step.awaits]
        if step.service.takes_over:
            awaited += (member.name for member in services_of(state, cluster, step.service.project))
        for service in awaited:
            self._dependents.setdefault((cluster, service), set()).add(key)
        homes = {(cluster, task.instance) for task in tasks}
        next_loss_at = min(self._losses.wake_at(monotonic, own_s, homes) for own_s in {None, grace_s})
        wake_at = min(step.wake_at or inf, context.now + next_loss_at - monotonic)
        offers = [] if step.empty else with_rescinds(step.rescinds, offer_of(step))
        return Result(offers, wake_at, pause_s=0.0 if step.starts or step.abandoned else _pause_s(wanted))


def _is_at_rest(state: ClusterState, step: Step, tasks: int) -> bool:
    """Say whether only the instances of its own tasks matter to a service."""
    is_waiting = step.why or step.awaits or step.rollout.preparing or len(step.service.deployments) != 1
    if is_waiting or not (step.empty and step.service.is_replica):
        return False
    if len(state.absent_ids(step.cluster)) == len(state.instance_ids(step.cluster)):
        return False  # its grace begins when any agent is back
    return tasks == step.service.desired_count and not volumes_of_service(state, step.before)


def _pause_s(tasks: Sequence[TaskView]) -> float:
    """Return how long to let reports gather. A step looks at every task, so one step for each report would
    be quadratic. Small services, and the last starts of a deployment, are not delayed."""
    starting = sum(task.last_status is not LastStatus.RUNNING for task in tasks)
    pause_s = len(tasks) * PAUSE_S_PER_TASK + starting * PAUSE_S_PER_START
    return 0.0 if pause_s < PAUSE_S_MIN else min(pause_s, PAUSE_S_MAX)


def _services(state: ClusterState, cluster: str) -> list[Key]:
    return [(cluster, view.name) for view in state.services(cluster)]
