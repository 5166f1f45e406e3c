"""Places tasks once: one offer a task, planned again from a newer state where an offer conflicts.

Any number of these may run at once on the same cluster, in one process (over one ``SharedFeed``) or
in many. What one of them wins, the other sees as a conflict, and then as less room.

A gang is one offer for all of its tasks: they are placed together, or none of them is.
"""

import random
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field, replace
from typing import Any, Protocol

import trio

from cluster import offers
from cluster.containers.ad_hoc import definition_of_command, family_of_command
from cluster.containers.runtimes import MEMORY_MIB
from cluster.feed import Feed
from cluster.fit.feasible import POOL
from cluster.keys import DEFAULT_CLUSTER
from cluster.ops import ensure_definition
from cluster.records import (
    CapacityProviderStrategyItem,
    PlacementConstraint,
    PlacementStrategy,
    Sandbox,
    TaskDefinition,
    TaskOverride,
    task_of,
)
from cluster.state import ClusterState
from journal.client import Journal, OffersUnresolved, OfferUnknown
from journal.errors import JournalError
from journal.offers import Offer, Reason, Rejected, Verdict
from journal.types import Revision
from journal.util.lazy import dataclass
from schedulers.placement import Plan, Refusal, Request, need_of
from schedulers.placement.offered import place_over_offers, with_rescinds

ROUNDS_MAX = 100
TASK_ID_BITS = 128


@dataclass(frozen=True, slots=True, kw_only=True)
class RunRequest:
    """``count`` tasks of one definition. ``attributes``: what an instance must have, by name.

    Without a strategy: random.
    """

    definition: TaskDefinition
    cluster: str = DEFAULT_CLUSTER
    count: int = 1
    strategy: tuple[PlacementStrategy, ...] = ()
    constraints: tuple[PlacementConstraint, ...] = ()
    overrides: TaskOverride | None = None
    attributes: Mapping[str, str] = field(default_factory=dict)
    started_by: str = ""
    group: str = ""
    """"": ``family:<family>``, as in ECS."""
    gang: bool = False
    """All of the tasks or none, by one offer. The journal limits how large one is."""
    team: str = ""
    confined: bool = False
    """As in ``Task``."""
    pools: tuple[CapacityProviderStrategyItem, ...] = ()
    """Its capacity provider strategy. A pool without room is passed over, even if it could grow."""
    placed: Mapping[str, int] = field(default_factory=dict)
    """By capacity provider: tasks that were placed earlier, and count for the strategy."""


class TakesOffers(Protocol):
    """What placing needs of a ``Journal``."""

    async def offer_many(self, offers: Sequence[Offer], /) -> Sequence[Verdict]: ...


@dataclass(frozen=True, slots=True)
class Placed:
    """A task that has a place. Its agent starts it."""

    task: str
    instance: str
    revision: Revision


@dataclass(frozen=True, slots=True, kw_only=True)
class Failure:
    """A task that has no place, and why."""

    code: str
    """ECS's code where one instance or reason is to blame (``RESOURCE:MEMORY``, ``AGENT``…);
    ``CAPACITY_PROVIDER``: a pool would grow for it if it waited;
    ``UNKNOWN``: it may have been placed; ``UNAVAILABLE``: the journal did not take it."""
    reason: str
    """For a person."""
    task: str = ""
    """Only for ``UNKNOWN``: the id that the task has if it was placed."""
    instances: Mapping[str, Refusal] = field(default_factory=dict)
    """Why each instance does not take it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RunResult:
    placed: tuple[Placed, ...]
    failures: tuple[Failure, ...]
    conflicts: int
    """Offers that were rejected because somebody else was faster."""
    at: Revision
    """The revision at which the last plan was made."""


@dataclass(slots=True)
class _Tally:
    """What came of the offers so far."""

    placed: list[Placed] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    conflicts: int = 0
    pools: Counter[str] = field(default_factory=Counter)


async def run_tasks(
    journal: TakesOffers, feed: Feed, request: RunRequest, *, rng: random.Random, wall: Callable[[], float]
) -> RunResult:
    """Place ``request.count`` tasks, as far as there is room; a gang only where there is room for all.

    ``wall`` gives seconds since the epoch. What the journal could not be told is in ``failures``;
    raises what the feed raises, ``StrategyInvalid``, and ``QueryInvalid`` for a constraint.
    """
    done = _Tally(pools=Counter(request.placed))
    plan = None
    for _ in range(ROUNDS_MAX):
        left = request.count - len(done.placed) - len(done.failures)
        if left == 0:
            break
        plan = place_over_offers(feed.state, _request(request, left, done.pools), rng, wall())
        if not plan.placements or (request.gang and plan.unplaced):
            done.failures += [_no_room(plan)] * left
            # Nothing was waited for: who asks again and again would stop all others.
            await trio.lowlevel.checkpoint()
            break
        await feed.reached(await _offer(journal, plan, request, rng, wall(), done))
    else:
        left = request.count - len(done.placed) - len(done.failures)
        why = f"gave up after {ROUNDS_MAX} attempts that conflicted with other writers"
        done.failures += [Failure(code="CONFLICT", reason=why)] * left
    return RunResult(
        placed=tuple(done.placed),
        failures=tuple(done.failures),
        conflicts=done.conflicts,
        at=plan.at if plan else feed.state.revision,
    )


async def define_command(
    journal: Journal,
    feed: Feed,
    command: Sequence[str],
    *,
    cpu: int | None,
    memory: int | None,
    wall: Callable[[], float],
    family: str = "",
    sandbox: Sandbox | None = None,
    **container_options: Any,
) -> TaskDefinition:
    """Register a command's ad-hoc definition, or take the one there is.

    Other options are those of ``definition_of_command``. Raises ``RecordInvalid`` or ``NameInvalid`` for what
    cannot be a definition, and what ``Journal.offer`` raises while registering it.
    """
    family = family or family_of_command(command)
    container = definition_of_command(command, **container_options)
    containers = [container if memory is not None else replace(container, memory_reservation=MEMORY_MIB)]
    return await ensure_definition(
        journal, feed, family, cpu=cpu, memory=memory, containers=containers, now=wall(), sandbox=sandbox
    )


async def run_command(
    journal: Journal,
    feed: Feed,
    command: Sequence[str],
    *,
    rng: random.Random,
    wall: Callable[[], float],
    cluster: str = DEFAULT_CLUSTER,
    count: int = 1,
    strategy: Sequence[PlacementStrategy] = (),
    constraints: Sequence[PlacementConstraint] = (),
    attributes: Mapping[str, str] | None = None,
    started_by: str = "",
    gang: bool = False,
    team: str = "",
    confined: bool = False,
    pools: Sequence[CapacityProviderStrategyItem] = (),
    placed: Mapping[str, int] | None = None,
    **definition_options: Any,
) -> RunResult:
    """Run a command as ``count`` tasks. Other options, and errors, are those of ``define_command``."""
    definition = await define_command(journal, feed, command, wall=wall, **definition_options)
    request = RunRequest(
        definition=definition,
        cluster=cluster,
        count=count,
        strategy=tuple(strategy),
        constraints=tuple(constraints),
        attributes=attributes or {},
        started_by=started_by,
        gang=gang,
        team=team,
        confined=confined,
        pools=tuple(pools),
        placed=placed or {},
    )
    return await run_tasks(journal, feed, request, rng=rng, wall=wall)


def have_stopped(cluster: str, tasks: Sequence[str]) -> Callable[[ClusterState], bool]:
    """Return whether all tasks have stopped or are deleted, as a condition for ever newer states."""
    pending = list(tasks)

    def is_done(state: ClusterState) -> bool:
        while pending:  # no task goes back, so a commit costs one lookup however many there are
            view = state.task(cluster, pending[-1])
            if view is not None and not view.stopped:
                return False
            pending.pop()
        return True

    return is_done


def _request(request: RunRequest, count: int, placed: Mapping[str, int]) -> Request:
    need = need_of(
        request.definition,
        overrides=request.overrides,
        group=request.group,
        constraints=request.constraints,
        attributes=request.attributes,
        team=request.team,
        confined=request.confined,
        pools=request.pools,
    )
    return Request(
        cluster=request.cluster,
        need=need,
        count=count,
        strategy=request.strategy,
        placed=placed,
        may_wait=False,
    )


async def _offer(
    journal: TakesOffers, plan: Plan, request: RunRequest, rng: random.Random, now: float, done: _Tally
) -> int:
    """Offer a plan, each task by itself or a gang as a whole; return the revision that shows the verdicts."""
    task = task_of(
        request.definition,
        overrides=request.overrides,
        started_by=request.started_by,
        group=request.group,
        created_at=now,
        team=request.team,
        confined=request.confined,
    )
    # A task's id is never offered twice: an offer whose verdict is unknown may still place it.
    tasks = [(f"{rng.getrandbits(TASK_ID_BITS):032x}", instance) for instance in plan.placements]
    placing = [
        offers.place(request.cluster, instance, task_id, plan.named(task, n), at=plan.at, alone=plan.alone)
        for n, (task_id, instance) in enumerate(tasks)
    ]
    pools = {task_id: pool for (task_id, _), pool in zip(tasks, plan.pools, strict=False)}
    groups = [[one] for one in tasks]
    if request.gang:
        placing = [offers.together(*placing, label=f"run-task: place {len(tasks)} together")]
        groups = [tasks]
    if plan.volumes:
        placing = [offers.together(offer, *plan.volumes) for offer in placing]
    batch, parts, rescinds = list[Offer](), list[list[tuple[str, str]]](), dict(plan.rescinds)
    for group, offer in zip(groups, placing, strict=True):
        steps = with_rescinds([it for _, instance in group for it in rescinds.pop(instance, ())], offer)
        batch += steps
        parts += [[] for _ in steps[1:]] + [group]
    newest = 0
    for part, verdict in zip(parts, await verdicts_of(journal, batch), strict=True):
        if isinstance(verdict, int):
            done.placed += [Placed(task_id, instance, Revision(verdict)) for task_id, instance in part]
            done.pools.update(pools[task_id] for task_id, _ in part if pools)
            newest = max(newest, verdict)
        elif isinstance(verdict, Rejected):
            done.conflicts += 1
            newest = max(newest, _news(verdict, plan))
        elif isinstance(verdict, OfferUnknown):
            done.failures += [
                Failure(code="UNKNOWN", reason=str(verdict), task=task_id) for task_id, _ in part
            ]
        else:
            done.failures += [Failure(code="UNAVAILABLE", reason=str(verdict))] * len(part)
    return newest


def _news(verdict: Rejected, plan: Plan) -> Revision:
    """Return the revision of a state that a conflict can be seen in.

    What a gang has claimed itself hides from its receipt who else has claimed there. But there was room
    for all of it at ``plan.at``, so somebody has, since.
    """
    since = plan.at + 1 if verdict.reason in (Reason.BOUNDS, Reason.SET) else 0
    return Revision(max(verdict.revision, since))


async def verdicts_of(journal: TakesOffers, batch: Sequence[Offer]) -> Sequence[Verdict | JournalError]:
    """Submit offers; return each one's verdict, or why it has none."""
    try:
        return await journal.offer_many(batch)
    except OffersUnresolved as unresolved:
        return unresolved.verdicts


def _no_room(plan: Plan) -> Failure:
    codes = {POOL} if plan.awaited else {refusal.code for refusal in plan.refused.values()} - {POOL}
    code = codes.pop() if len(codes) == 1 else "RESOURCE" if codes else "NO_INSTANCES"
    return Failure(code=code, reason=plan.why, instances=plan.refused)
