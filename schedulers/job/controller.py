"""The job scheduler as a controller. Its keys are (cluster,), and each job is a part. PURE."""

from collections.abc import Iterable
from math import inf

from cluster.batch.sharing import total_of
from cluster.controller import Context, Controller, Key, Result
from cluster.fit import strategies
from cluster.keys import Kind, Parsed
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import SERVICE, Amounts
from journal.util.lazy import dataclass
from schedulers.job import appetite
from schedulers.job.appetite import Appetites
from schedulers.job.backlog import Backlog
from schedulers.job.draft import JOB
from schedulers.job.round import Round
from schedulers.job.runs import RUN, owner_of
from schedulers.losses import GRACE_S_DEFAULT, Absences, Losses

PAUSE_S_PER_ITEM = 10e-6
PAUSE_S_MAX = 0.25
"""Even an idle round looks at every instance and sub-queue, so the next waits in proportion."""

_OF_JOBS = (Kind.JOB, Kind.JOB_STATUS, Kind.STEP, Kind.OPEN_ATTEMPT)
_OF_SERVICES = (Kind.SERVICE, Kind.ROLLOUT, Kind.SERVICE_TASK)
_OF_INSTANCES = (Kind.INSTANCE, Kind.SETTINGS, Kind.ALIVE)
_ROOM = (Kind.CAPACITY, Kind.VOLUME, Kind.INVENTORY, Kind.SHARE, Kind.QUOTA, Kind.HOLD)


@dataclass(slots=True)
class _Memory:
    """Of one cluster. All of it is worked out again after a restart."""

    backlog: Backlog
    appetites: Appetites
    losses: Losses
    has_instance_changed: bool = True
    total: Amounts | None = None
    disk_fillers: frozenset[str] = frozenset()


class JobController(Controller):
    name = "queue"
    kinds = (
        *(*_OF_JOBS, *_OF_SERVICES, *_OF_INSTANCES, *_ROOM, *appetite.KINDS, *strategies.KINDS),
        *(Kind.QUEUE, Kind.TASK, Kind.STATUS, Kind.TASK_DEFINITION),
    )

    def __init__(self, *, grace_s: float = GRACE_S_DEFAULT) -> None:
        self._grace_s = grace_s
        self._of: dict[str, _Memory] = {}

    def keys(self, context: Context) -> Iterable[Key]:
        clusters = context.state.cluster_names()
        self._of = {cluster: memory for cluster, memory in self._of.items() if cluster in clusters}
        for cluster, memory in self._of.items():
            memory.appetites.reload(context.state, context.now)
            memory.backlog = Backlog(context.state, cluster, memory.appetites)
            memory.has_instance_changed = True
        return [(cluster,) for cluster in clusters]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        state, kind, cluster = context.state, changed.kind, changed.cluster
        if kind is Kind.TASK_DEFINITION:
            return [(name,) for name, it in self._of.items() if it.backlog.touch_family(changed.family)]
        if kind in strategies.KINDS:
            return [
                (name,) for name, it in self._of.items() if it.backlog.queue_count and cluster in ("", name)
            ]
        memory = self._of.get(cluster)
        if memory is None:
            return [(cluster,)]
        backlog = memory.backlog
        if memory.appetites.of or kind is Kind.FRAMEWORK:
            self._tell_frameworks(context, changed, memory)
        if kind is Kind.STATUS or kind is Kind.TASK:
            task = state.task(cluster, changed.task)
            link = task.task.job if task else None
            if link is not None:
                backlog.touch(JOB + link.job)
            elif task is not None:
                backlog.touch_service_of(task)
            elif kind is Kind.TASK:
                backlog.touch_task(changed.task)
            if not backlog.changed:
                return []
        elif kind in _OF_JOBS:
            backlog.touch(JOB + changed.job)
            self._note_turn(context, changed, backlog)
        elif kind is Kind.QUEUE:
            backlog.touch(RUN + changed.name)
            if (run := state.queue(cluster).get(changed.name)) and run.record.placed:
                backlog.serve(run.record.team, owner_of(run.record))
        elif kind in _OF_SERVICES:
            backlog.touch(SERVICE + changed.service)
        elif kind in _OF_INSTANCES:
            memory.has_instance_changed = True
            services = {task.task.service for task in state.live_tasks(cluster, changed.instance)}
            backlog.changed.update(SERVICE + name for name in services if name)
        elif not (
            backlog.queue_count or backlog.changed or kind is Kind.HOLD or state.resource_offers(cluster)
        ):
            return []
        return [(cluster,)]

    def _tell_frameworks(self, context: Context, changed: Parsed, memory: _Memory) -> None:
        if framework := memory.appetites.hear(context.state, changed, context.now):
            memory.backlog.touch(FRAMEWORK + framework)
            holds = context.state.holds_on(changed.cluster, changed.instance)
            if changed.kind is Kind.HOLD and (at := holds.get(changed.name)):  # by any copy
                memory.backlog.serve(at.record.team, FRAMEWORK + framework)

    def _note_turn(self, context: Context, changed: Parsed, backlog: Backlog) -> None:
        """Another copy may have given the turn."""
        view = context.state.job(changed.cluster, changed.job) if changed.kind is Kind.OPEN_ATTEMPT else None
        if view is not None and (at := view.open.get(changed.task)) and at.record.is_placed:
            task = context.state.task(changed.cluster, at.record.task)
            if backlog.is_turn(view.job.owner, task.task.job.lender if task and task.task.job else ""):
                backlog.serve(view.job.team, view.job.owner)

    def reconcile(self, context: Context, key: Key) -> Result:
        state, monotonic, (cluster,) = context.state, context.grace_clock, key
        if cluster not in self._of:
            appetites = Appetites(state, cluster, context.now, context.rng)
            self._of[cluster] = _Memory(Backlog(state, cluster, appetites), appetites, Losses(self._grace_s))
        memory = self._of[cluster]
        memory.appetites.gather(state)
        if memory.has_instance_changed:
            memory.losses.look(state, [cluster], monotonic)
            memory.has_instance_changed, memory.total = False, None
            memory.backlog.touch_begun()
            if (fillers := frozenset(state.disk_fillers(cluster))) != memory.disk_fillers:
                memory.disk_fillers = fillers
                memory.backlog.touch_all()  # their requests get queues of their own, or lose them

        def total() -> Amounts:
            if memory.total is None:
                memory.total = total_of(state, cluster)
            return memory.total

        def away_s(instance: str) -> float | None:
            return memory.losses.away_s(state, cluster, instance, monotonic)

        done = Round(context, memory.backlog, Absences(away_s, self._grace_s, memory.losses.least_s))
        parts, wake_at = done.run(total), done.wake_at
        size = memory.backlog.queue_count and memory.backlog.queue_count + state.instance_count(cluster)
        is_cheap = size < 100 or done.has_only_offered
        pause_s = 0.0 if parts or is_cheap else min(PAUSE_S_MAX, size * PAUSE_S_PER_ITEM)

        def accepted(source: str) -> None:
            for request in done.served:
                if request.source == source:
                    memory.backlog.serve(request.team, request.owner)

        return Result(
            parts=parts, wake_at=wake_at if wake_at < inf else None, pause_s=pause_s, on_accepted=accepted
        )
