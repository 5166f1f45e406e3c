"""Lists a cluster's pending work in scheduling order, with the reason why each item waits. PURE.

This is computed when asked and never stored: it changes with every task that starts or stops.
"""

import random
from collections.abc import Hashable, Iterable, Iterator
from functools import cache, partial
from itertools import chain
from typing import Any

from cluster.batch.sharing import standing_of, total_of
from cluster.fit.feasible import allowance
from cluster.query import QueryInvalid
from cluster.state import ClusterState, JobView
from cluster.state.planned import PlannedState
from cluster.storage.volumes import named
from journal.util.lazy import dataclass
from schedulers.job.backlog import Backlog
from schedulers.job.draft import RETRYING_MAX, JobDraft
from schedulers.job.holds import HOLD_AFTER_S
from schedulers.job.pending import PendingRequest, Source
from schedulers.job.room import may_block_team
from schedulers.job.runs import RunDraft, owner_of
from schedulers.job.steps import StepDraft
from schedulers.job.turns import TurnOrder
from schedulers.losses import Absences
from schedulers.placement import StrategyInvalid, place
from schedulers.service.events import shortened

ITS_TURN = "there is room: it waits for the scheduler"
UNREACHABLE = "its machine is unreachable, and it may still run there; there is no room to replace it: "


@dataclass(frozen=True, slots=True, kw_only=True)
class Waiting:
    """Tasks of one step, stored run or service that wait for the same reason."""

    claimant: str
    job: str = ""
    step: str = ""
    run: str = ""
    service: str = ""
    team: str
    owner: str
    priority: int
    count: int
    reason: str
    is_ready: bool = True
    """False: room would not help, because they wait for dependencies or a retry."""


def waiting(state: ClusterState, cluster: str, now: float) -> list[Waiting]:
    """Return what is ready by its next turn, then what is not."""
    backlog, unready = Backlog(state, cluster), list[Waiting]()
    for source in backlog.due(now):
        backlog.link(state, source)
    for source in backlog.due(now):
        try:
            draft = backlog.draft(state, source, now, Absences())
        except Exception as error:  # as in a round
            draft = Source()
            unready.append(_row(source, reason=_cannot(error)))
        backlog.remember(state, source, draft)
        unready += _unready(state, cluster, source, draft, now)
    standing = cache(partial(standing_of, state, cluster, total=total_of(state, cluster)))
    turns, reasons, ready = TurnOrder(backlog.queues(), standing, {}), _Reasons(state, cluster), []
    blocked: dict[str, str] = {}
    planned = PlannedState(state, cluster)
    for queue in turns:
        request = queue.head
        is_behind = request.team in blocked and _lacks_quota(planned, cluster, request)
        reason = reasons.of(request) or (blocked[request.team] if is_behind else ITS_TURN)
        if request.team not in blocked and _blocks_team(state, cluster, request, now):
            blocked[request.team] = f"behind {request.claimant}, which waits for team {request.team}'s quota"
            planned.charge(request.team, request.need.claim, request.unit)
        ready.append(
            _row(
                request.source,
                step=request.step,
                team=request.team,
                owner=request.owner,
                priority=request.priority,
                count=request.count,
                reason=reason,
                is_ready=True,
            )
        )
        turns.serve(queue)
        turns.skip(queue)
    return ready + unready


def _blocks_team(state: ClusterState, cluster: str, request: PendingRequest, now: float) -> bool:
    is_overdue = now >= request.waiting_since + HOLD_AFTER_S
    return is_overdue and _lacks_quota(state, cluster, request) and may_block_team(state, cluster, request)


def _lacks_quota(state: ClusterState, cluster: str, request: PendingRequest) -> bool:
    return not request.replaces and allowance(state, cluster, request.need) < request.unit


def why_waiting(state: ClusterState, cluster: str, names: Iterable[str]) -> dict[str, str]:
    """Return why each stored run finds no place; "" if it does. Names not in the queue are left out."""
    queue, reasons, found = state.queue(cluster), _Reasons(state, cluster), {}
    for name in filter(queue.__contains__, names):
        try:
            draft = RunDraft(state, cluster, name, queue[name], 0.0)
            found[name] = reasons.of(draft.requests[0]) if draft.requests else draft.problems.get("", "")
        except Exception as error:
            found[name] = _cannot(error)
    return found


def why_job_waits(state: ClusterState, view: JobView, now: float) -> str:
    """Return why a job's ready tasks find no place; "" if they do. It looks at no other job."""
    try:
        draft, reasons = JobDraft(state, view, now, Absences()), _Reasons(state, view.cluster)
        return next(filter(None, chain(draft.problems.values(), map(reasons.of, draft.requests))), "")
    except Exception as error:
        return _cannot(error)


class _Reasons:
    def __init__(self, state: ClusterState, cluster: str) -> None:
        self._state, self._cluster = state, cluster
        self._by_shape: dict[Hashable, str] = {}
        self._held: dict[str, dict[str, bool]] = {}
        for instance, holds in state.room_held(cluster).items():
            for at in holds.values():
                self._held.setdefault(at.record.claimant, {})[instance] = at.record.preempts

    def of(self, request: PendingRequest) -> str:
        if held := self._held.get(request.claimant):
            until = "preempted tasks have stopped" if any(held.values()) else "tasks there have finished"
            return f"room is held for it on instance {named(sorted(held))} until {until}"
        turns = (request.count, *request.placed.items()) if len(request.need.pools) > 1 else ()
        key = request.team, request.shape(self._state, self._cluster), request.strategy, turns
        if key not in self._by_shape:
            why = self._no_place(request)
            self._by_shape[key] = shortened(UNREACHABLE + why if why and request.replaces else why)
        return self._by_shape[key]

    def _no_place(self, request: PendingRequest) -> str:
        placement, state = request.placement(self._cluster, request.unit), self._state
        if request.replaces:
            state = PlannedState(state, self._cluster)
            state.charge(request.team, request.need.claim, request.finished - request.unit)
        try:
            plan = place(state, placement, random.Random(0))
        except (QueryInvalid, StrategyInvalid) as error:
            return str(error)
        except Exception as error:
            return _cannot(error)
        if plan.unplaced and plan.placements:
            return f"only {len(plan.placements)} of the gang's {request.unit} tasks fit: {plan.why}"
        return plan.why if plan.unplaced else ""


def _unready(state: ClusterState, cluster: str, source: str, draft: Source, now: float) -> Iterator[Waiting]:
    name = source.partition("/")[2]
    if isinstance(draft, RunDraft) and draft.problems:
        run = state.queue(cluster)[name].record
        whose = {"team": run.team, "owner": owner_of(run), "priority": run.priority}
        yield _row(source, **whose, count=run.count, reason=draft.problems[""])
    if not isinstance(draft, JobDraft) or (job := state.jobs(cluster)[name].record).cancellation:
        return
    requested: dict[str, int] = {}
    for request in draft.requests:
        if not request.replaces:
            requested[request.step] = requested.get(request.step, 0) + request.count
    for name, step in draft.progress.steps.items():
        if (count := step.fresh.bit_count() + len(step.retrying) - requested.get(name, 0)) > 0:
            reason = draft.problems.get(name) or _why_not_ready(step, draft, now)
            whose = {"team": job.team, "owner": job.owner, "priority": draft.priorities[name]}
            yield _row(source, **whose, step=name, count=count, reason=reason)


def _why_not_ready(step: StepDraft, draft: JobDraft, now: float) -> str:
    if step.fresh & ~step.ready or any(not step.ready >> index & 1 for index in step.retrying):
        steps = draft.progress.steps
        others = [
            f"job {it.job}" if it.job else it.step
            for it in step.step.after
            if it.job or it.step not in steps or not steps[it.step].has_ended
        ]
        if others and not (step.step.sequential and step.ready):
            return shortened(f"after {', '.join(dict.fromkeys(others))}")
        if step.step.sequential:
            return "its tasks run one after another"
    if draft.is_held:
        return "its job is held"
    if later := [it.ready_at for it in step.retrying.values() if it.ready_at > now]:
        return f"retry in {min(later) - now:.0f} s"
    if len(step.retrying) >= RETRYING_MAX:
        return f"{len(step.retrying)} of its tasks are retried first"
    return f"at most {step.step.parallel} run at once" if step.step.parallel else "it waits for the scheduler"


def _row(source: str, **fields: Any) -> Waiting:
    kind, _, name = source.partition("/")
    claimant = "/".join(filter(None, (source, fields.get("step"))))
    unknown = {"team": "", "owner": "", "priority": 0, "count": 0, "is_ready": False}
    return Waiting(claimant=claimant, **{kind: name, **unknown, **fields})


def _cannot(error: Exception) -> str:
    return shortened(f"it cannot be placed: {type(error).__name__}: {error}")
