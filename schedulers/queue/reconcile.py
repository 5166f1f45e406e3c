"""What the queue's scheduler places next: ``reconcile(state, cluster, …) -> Round``. PURE.

The rules are in the package's docstring. A round gives tasks to several runs at once, each by an offer
of its own that stands on the run's record.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field, replace
from itertools import islice

from cluster import offers
from cluster.feasible import Judge, Need, need_of
from cluster.offers.succession import TAKEN_IN
from cluster.query import QueryInvalid
from cluster.records import QueuedRun, TaskDefinition, task_of
from cluster.state import At, ClusterState
from journal.offers import Offer
from schedulers.placement import Plan, Request, StrategyInvalid, place
from schedulers.queue.order import task_id, turns
from schedulers.service.events import shortened

HOLD_S = 60.0
"""A run that only lacks room which others take is passed over for so long, and no longer."""
TURNS_MAX = 64
"""Tasks that one round places at most."""


@dataclass(frozen=True, slots=True)
class Given:
    """What a run is given: ``tasks`` of it by instance, in the order of their numbers."""

    name: str
    run: At[QueuedRun]
    offer: Offer
    tasks: Mapping[str, str]
    """Task to instance; empty: the run is given up."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    given: tuple[Given, ...] = ()
    errors: Mapping[str, Exception] = field(default_factory=dict)
    """The runs that could not be decided on, by name."""
    wake_at: float | None = None
    """When to look again though nothing changed (seconds since the epoch)."""


def reconcile(
    state: ClusterState,
    cluster: str,
    *,
    served: Mapping[str, int],
    now: float,
    rng: random.Random,
    turns_max: int = TURNS_MAX,
    passed_over: Set[str] = frozenset(),
) -> Round:
    """Return who is given what now. ``served``: see ``turns``. ``passed_over``: runs to leave out."""
    queue = {name: at for name, at in state.queue(cluster).items() if name not in passed_over}
    given = [_give_up(cluster, name, at) for name, at in queue.items() if _expired(at.record, now)]
    late = {one.name for one in given}
    order = list(turns({name: at for name, at in queue.items() if name not in late}, served))
    errors: dict[str, Exception] = {}
    full: dict[str, bool] = {}
    """The kinds of runs that found no place, and whether others crowd them out."""
    wake = [at.record.not_after for at in queue.values() if at.record.not_after is not None]
    shares = Counter(islice(order, turns_max))
    room = turns_max
    for name in dict.fromkeys(order):
        if room <= 0:
            break
        at = queue[name]
        # Who has no turn in this round may still use what the others leave.
        share = min(shares[name] or room, at.record.count, room, offers.TOGETHER_TASKS_MAX)
        kind = _kind(at.record)
        try:
            one = None if kind in full else _give(state, cluster, name, at, share, now, rng)
            if one is None and kind not in full:
                full[kind] = _is_crowded_out(state, cluster, at.record)
        except Exception as error:  # one odd run must not stop the queue
            errors[name] = error
            continue
        if one is not None:
            given.append(one)
            room -= len(one.tasks)
        elif full[kind]:
            held_from = at.record.submitted_at + HOLD_S
            if now >= held_from:
                break
            wake.append(held_from)
    return Round(given=tuple(given), errors=errors, wake_at=min((w for w in wake if w > now), default=None))


def _expired(run: QueuedRun, now: float) -> bool:
    return run.not_after is not None and now >= run.not_after


def _kind(run: QueuedRun) -> str:
    """Return what two runs have in common of which one finds no place where the other finds none."""
    return repr(
        (run.task_definition, run.overrides, run.placement_constraints, run.placement_strategy, run.group)
    )


def _give_up(cluster: str, name: str, at: At[QueuedRun]) -> Given:
    return Given(name, at, offers.dequeue(cluster, name, at.revision), {})


def _give(
    state: ClusterState,
    cluster: str,
    name: str,
    at: At[QueuedRun],
    count: int,
    now: float,
    rng: random.Random,
) -> Given | None:
    """Return what a run is given of ``count`` tasks; None: there is no place for any."""
    run = at.record
    plan, found = _plan(state, cluster, run, count, rng), state.definition(run.task_definition)
    if isinstance(plan, str) or found is None or not plan.placements:
        return None
    first = len(run.placed)
    tasks = {task_id(name, first + n): instance for n, instance in enumerate(plan.placements)}
    left = replace(run, count=run.count - len(tasks), placed=(*run.placed, *tasks), reason="")
    record = task_of(
        found.record,
        created_at=now,
        overrides=run.overrides,
        group=run.group,
        started_by=run.started_by,
        tags=run.tags,
        propagate_tags=run.propagate_tags,
        enable_execute_command=run.enable_execute_command,
        enable_ecs_managed_tags=run.enable_ecs_managed_tags,
        launch_type=run.launch_type,
        reference_id=run.reference_id,
        cluster=cluster,
    )
    placed = [
        offers.place(cluster, instance, task, record, at=plan.at, by="queue", alone=plan.alone)
        for task, instance in tasks.items()
    ]
    rest = (
        offers.change_queued(cluster, name, left, at.revision)
        if left.count
        else offers.dequeue(cluster, name, at.revision)
    )
    label = f"queue: place {len(tasks)} of {name}"
    return Given(name, at, offers.together(*placed, *plan.volumes, rest, label=label), tasks)


def _plan(state: ClusterState, cluster: str, run: QueuedRun, count: int, rng: random.Random) -> Plan | str:
    """Return where ``count`` tasks of a run go, or why that cannot be planned."""
    found = state.definition(run.task_definition)
    if found is None or found.record.registered_by == TAKEN_IN:  # an agent's, in place of a deleted one
        return f"task definition {run.task_definition} does not exist"
    try:
        need = _need(run, found.record)
        return place(
            state, Request(cluster=cluster, need=need, count=count, strategy=run.placement_strategy), rng
        )
    except (QueryInvalid, StrategyInvalid) as error:
        return str(error)


def why_waiting(state: ClusterState, cluster: str, names: Iterable[str]) -> dict[str, str]:
    """Return why each of these runs finds no place; "" if it does, and only waits for its turn.

    This is computed when asked and never stored: it changes with every task that starts or stops. Names that
    are not in the queue are left out.
    """
    queue, reasons = state.queue(cluster), {}
    by_kind: dict[str, str] = {}
    for name in filter(queue.__contains__, names):
        kind = _kind(run := queue[name].record)
        if kind not in by_kind:
            try:
                plan = _plan(state, cluster, run, 1, random.Random(0))
            except Exception as error:  # as in ``reconcile``
                plan = f"it cannot be placed: {type(error).__name__}: {error}"
            by_kind[kind] = shortened(plan if isinstance(plan, str) else plan.why if plan.unplaced else "")
        reasons[name] = by_kind[kind]
    return reasons


def _need(run: QueuedRun, definition: TaskDefinition) -> Need:
    return need_of(
        definition, overrides=run.overrides, group=run.group, constraints=run.placement_constraints
    )


def _is_crowded_out(state: ClusterState, cluster: str, run: QueuedRun) -> bool:
    """Say whether some instance is large enough for a task of the run, and only lacks room at present.

    Who waits for a port, or for an instance without a task of its own group, gets it no sooner while others
    wait, too.
    """
    found = state.definition(run.task_definition)
    if found is None:
        return False
    try:
        judge = Judge(state, _need(run, found.record))
    except QueryInvalid:
        return False
    claim = judge.need.claim
    for view in state.instances(cluster):
        if view.registration is None or not all(refusal.short for refusal in judge.refusals(view)):
            continue
        whole = view.registration.record.capacity()
        if (
            claim.cpu <= whole.cpu
            and claim.memory <= whole.memory
            and not set(claim.ports) & set(whole.ports)
            and not set(claim.ports_udp) & set(whole.ports_udp)
            and all(number <= whole.resources.get(name, 0) for name, number in claim.resources.items())
        ):
            return True
    return False
