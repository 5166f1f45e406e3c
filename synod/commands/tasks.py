"""The operations of ``synod ps``, ``run`` and ``stop``."""

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence, Sized
from dataclasses import asdict, fields, replace
from functools import partial
from itertools import filterfalse, groupby
from typing import Annotated, Any

from cluster import ops
from cluster.containers.runtimes import no_docker
from cluster.containers.sandbox import limits_of
from cluster.excerpt import Excerpt
from cluster.fit.strategies import Item, placed_of, problem_in, read_items
from cluster.keys import check_name
from cluster.records import ConstraintType, PlacementConstraint, PlacementStrategy, QueuedRun
from cluster.records.jobs import GANG_TASKS_MAX as QUEUED_GANG_TASKS_MAX
from cluster.state import ClusterState, TaskView
from cluster.status.progress import tasks_progress
from synod.commands.session import Json, Misused, Rejected, Session, validating
from synod.commands.waiting import wait_showing
lazy from cluster.containers.ad_hoc import family_of_command
lazy from cluster.fit.feasible import POOL
lazy from schedulers import run_task
lazy from schedulers.placement import strategy_of
lazy from schedulers.run_task import RunResult, have_stopped
lazy from synod.api.ecs.expressions import CONSTRAINTS_MAX
lazy from synod.api.ecs.run_task import STRATEGIES_MAX
lazy from synod.commands.runs import attribute_constraints, queue_run
lazy from synod.commands.scale_in import stop_and_lower
lazy from synod.commands.service_edits import check_image, check_networks

PAGE_ROWS = 200
BATCH_TASKS = 200
"""Planned at once. Planning does not yield, so an API process serves other callers between two batches."""
GANG_TASKS_MAX = 1_000
"""With an access key. A gang is planned in one piece."""
POSITIVE = range(1, 2**63)
_ROW = [field.name for field in fields(ops.TaskRow)]


async def list_tasks(session: Session, *, cluster: str, include_stopped: bool = False) -> Json:
    """Send the tasks in pages, oldest first; at least one page."""
    await session.permissions.require_own_work("ecs:ListTasks", cluster)
    if not include_stopped:
        await session.narrow(cluster, Excerpt.add_live)
    await session.warn_unknown_cluster(cluster)
    state, is_visible = (await session.shown()).state, session.permissions.visible("tasks", cluster)
    revision, views = state.revision, [it for it in state.tasks(cluster) if include_stopped or not it.stopped]
    for start in range(0, len(views) or 1, PAGE_ROWS):
        page = [view for view in views[start : start + PAGE_ROWS] if is_visible(view.id)]
        await session.send({"revision": revision, "tasks": _rows(state, page)})
    return {}


async def run_command(
    session: Session,
    *,
    cluster: str,
    command: tuple[str, ...] = (),
    image: str = "",
    interactive: bool = False,
    terminal: bool = False,
    cpu: Annotated[int | None, POSITIVE] = None,
    memory: Annotated[int | None, POSITIVE] = None,
    count: Annotated[int, range(1, 10_001)],
    stop_timeout_s: Annotated[int, POSITIVE],
    environment: Mapping[str, str],
    attributes: Mapping[str, str],
    strategy: tuple[str, ...] = (),
    constraints: tuple[str, ...] = (),
    pools: tuple[str, ...] = (),
    ports: tuple[int, ...] = (),
    networks: tuple[str, ...] = (),
    working_directory: str = "",
    family: str = "",
    gang: bool = False,
    queue: bool = False,
    priority: Annotated[int, range(10_000)] = 0,
    owner: str = "",
    team: str = "",
    wait: bool = False,
    sandbox: Mapping[str, int] | None = None,
) -> Json:
    """Register a command's task definition and place its tasks, or ``queue`` them until they are placed.

    With ``image`` it runs in a container, whose ``cpu`` and ``memory`` are limited only if they are given.
    If ``interactive``, that starts when the caller has attached to it, and fails if that does not happen.
    Sends the placements batch by batch, and equal failures once, with their ``count``.
    With ``wait``, it then sends the tasks in pages, once they have stopped.
    """
    if (interactive or terminal) and (not image or count > 1 or queue or wait or sandbox is not None):
        raise Misused(
            "-i and -t need --image, and exclude --count, --wait, --wait-for-capacity and --sandbox"
        )
    if check_networks(networks) and (not image or sandbox is not None):
        raise Misused("--network needs --image, and excludes --sandbox")
    if queue and gang and count > QUEUED_GANG_TASKS_MAX:
        raise Misused(f"--gang takes a --count of at most {QUEUED_GANG_TASKS_MAX} with --wait-for-capacity")
    payer = session.permissions.payer((await session.feed()).state, cluster, team)
    program = (
        (check_image(image).partition("@")[0].rpartition("/")[2].partition(":")[0],) if image else command
    )
    family = await permitted_family(session, cluster, program, family, payer.team)
    if session.is_remote:
        _check_placement(strategy, constraints, attributes, count if gang else 0)
    if interactive:
        await session.permissions.require_own_work("ecs:ExecuteCommand", cluster)
        await session.permissions.require_own_work("ecs:StopTask", cluster)  # it ends with its command
    if wait or interactive:
        await session.permissions.require_own_work("ecs:DescribeTasks", cluster)
    await session.warn_unknown_cluster(cluster)
    feed = await session.feed()
    if image:
        require_docker(feed.state, cluster)
    elif cpu is None or memory is None:
        raise Misused("cpu and memory are required without an image")
    items = pools_of(feed.state, cluster, pools)
    with validating():
        strategies, required = placement_of(strategy, constraints)
        definition: dict[str, Any] = {
            "image": image,
            "interactive": interactive,
            "terminal": terminal,
            "cpu": cpu,
            "memory": memory,
            "stop_timeout_s": stop_timeout_s,
            "environment": environment,
            "ports": ports,
            "networks": networks,
            "working_directory": working_directory,
            "family": family,
            "sandbox": None if sandbox is None else limits_of(sandbox),
            "wall": session.wall,
        }
        whose: dict[str, Any] = {"started_by": "synod-run", "team": payer.team, "confined": payer.confined}
        if queue:
            required += tuple(attribute_constraints(attributes))
            run = QueuedRun(
                task_definition=(
                    await run_task.define_command(session.journal, feed, command, **definition)
                ).name,
                count=count,
                priority=priority,
                owner=owner,
                placement_strategy=strategies,
                placement_constraints=required,
                capacity_provider_strategy=items,
                **whose,
            )
            await session.warn_no_scheduler()
            await queue_run(session, cluster, run, gang=gang, wait=wait)
            return {}
        place = partial(
            run_task.run_command,
            session.journal,
            feed,
            command,
            rng=random.SystemRandom(),
            cluster=cluster,
            attributes=attributes,
            strategy=strategies,
            constraints=required,
            pools=items,
            gang=gang,
            **definition,
            **whose,
        )
        placed = await _in_batches(session, cluster, place, count, count if gang else BATCH_TASKS)
    if interactive and placed:
        await feed.until(lambda state: state.task(cluster, placed[0]) is not None)
    if wait and placed:
        await wait_tasks(session, cluster=cluster, tasks=tuple(placed))
    return {}


async def wait_tasks(session: Session, *, cluster: str, tasks: tuple[str, ...]) -> Json:
    """Send tasks in pages, once they have all stopped."""
    await session.permissions.require_own_work("ecs:DescribeTasks", cluster)
    feed = await session.feed()
    known = [task for task in tasks if feed.state.task(cluster, task)]
    for task in filterfalse(session.permissions.visible("tasks", cluster), known):
        await session.permissions.require("ecs:DescribeTasks", f"task/{cluster}/{task}", cluster)
    await session.send({"resume": ("WaitTasks", {"cluster": cluster, "tasks": tasks})})
    views = await _until_stopped(session, cluster, known)
    for start in range(0, len(views) or 1, PAGE_ROWS):
        await session.send({"tasks": _rows(feed.state, views[start : start + PAGE_ROWS]), "resume": None})
    return {}


async def _until_stopped(session: Session, cluster: str, tasks: Sequence[str]) -> list[TaskView]:

    def views(state: ClusterState) -> list[TaskView]:
        return [view for task in tasks if (view := state.task(cluster, task))]

    is_done = have_stopped(cluster, tasks)
    return views(await wait_showing(session, is_done, lambda state: [tasks_progress(state, views(state))]))


def require_docker(state: ClusterState, cluster: str) -> None:
    if why := no_docker(state, cluster):
        hint = "`synod doctor` says what is missing. Then restart the agents, or the local cluster."
        raise Rejected(why, hint)


async def _in_batches(
    session: Session, cluster: str, place: Callable[..., Awaitable[RunResult]], count: int, batch: int
) -> list[str]:
    """Place ``count`` tasks; return the ids of those that were placed. After a failure no more are tried."""
    placed: list[str] = []
    conflicts, by_pool = 0, Counter[str]()
    while count:
        result = await place(count=min(count, batch), placed=by_pool)
        state = (await session.feed()).state
        by_pool += placed_of(view.task for it in result.placed if (view := state.task(cluster, it.task)))
        count -= min(count, batch)
        placed += [each.task for each in result.placed]
        conflicts += result.conflicts
        failures = list(result.failures)
        if failures:
            if failures[-1].code == POOL:
                session.note("synod: a pool grows only for tasks that wait: add --wait-for-capacity")
            last = failures[-1]  # what was never offered is not unknown
            untried = replace(last, code="UNAVAILABLE", task="") if last.code == "UNKNOWN" else last
            failures, count = failures + [untried] * count, 0
        part = {
            "placed": [asdict(each) for each in result.placed],
            "failures": [{**asdict(each), "count": len([*same])} for each, same in groupby(failures)],
        }
        await session.send({**part, "conflicts": conflicts, "revision": result.at})
    return placed


def _check_placement(strategy: Sized, constraints: Sized, attributes: Sized, gang: int) -> None:
    """Apply RunTask's limits: each of these is evaluated for every instance."""
    if gang > GANG_TASKS_MAX:
        raise Misused(f"--gang takes a --count of at most {GANG_TASKS_MAX} with an access key")
    if len(strategy) > STRATEGIES_MAX:
        raise Misused(f"--strategy can be given at most {STRATEGIES_MAX} times with an access key")
    if len(constraints) + len(attributes) > CONSTRAINTS_MAX:
        options = "--constraint and --attributes together"
        raise Misused(f"{options} can be given at most {CONSTRAINTS_MAX} times with an access key")


async def permitted_family(
    session: Session, cluster: str, command: Sequence[str], family: str = "", team: str = ""
) -> str:
    """Return the family of a command's task definition, once the caller may register and run it.

    The default is ``run-PROGRAM``; for a team, which owns only what is named after it, ``TEAM-run-PROGRAM``.
    """
    permissions, register = session.permissions, "ecs:RegisterTaskDefinition"
    if not command:
        raise Misused("the command is empty")
    if not family:
        family = family_of_command(command)
        if not permissions.may(register, f"task-definition/{family}:*"):
            family = f"{team or next(iter(permissions.who.tenant_of(cluster)), cluster)}-{family}"
    with validating():
        check_name(cluster, "cluster")
        resource = f"task-definition/{check_name(family, 'family')}:*"
    await permissions.require("ecs:RunTask", resource, cluster)
    await permissions.require(register, resource)
    return family


def pools_of(state: ClusterState, cluster: str, texts: Sequence[str]) -> tuple[Item, ...]:
    """Parse ``--pool``, whose pools the cluster must have. Raises ``Misused``."""
    with validating("--pool"):
        items = read_items(texts)
    if why := problem_in(state, cluster, items):
        raise Misused(f"--pool: {why}")
    return items


def placement_of(
    strategies: Sequence[str], constraints: Sequence[str]
) -> tuple[tuple[PlacementStrategy, ...], tuple[PlacementConstraint, ...]]:
    """Parse ``--strategy`` and ``--constraint``. Raises ``StrategyInvalid``."""
    return tuple(map(strategy_of, strategies)), tuple(
        PlacementConstraint(type=ConstraintType.DISTINCT_INSTANCE)
        if text == "distinctInstance"
        else PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=text)
        for text in constraints
    )


async def stop_tasks(
    session: Session,
    *,
    cluster: str,
    tasks: tuple[str, ...],
    reason: str,
    wait: bool = False,
    scale_in: bool = False,
) -> Json:
    """Stop tasks, named by prefixes of their ids. None is stopped unless all are found and allowed.

    ``scale_in``: they are of one service, whose count is lowered by as many in the same commit.
    """
    feed, views = await session.feed(), []
    keep = (
        session.permissions.visible("tasks", cluster) if session.permissions.who.tenant_of(cluster) else None
    )
    for prefix in tasks:
        # First on the prefix, because a refusal must not reveal the rest of an id.
        await session.permissions.require_own_work("ecs:StopTask", cluster, prefix)
        with session.suggesting("ecs:ListTasks"):
            views.append(ops.find_task(feed.state, cluster, prefix, keep))
        await session.permissions.require("ecs:StopTask", f"task/{cluster}/{views[-1].id}", cluster)
    if scale_in and views:
        await stop_and_lower(session, cluster, views, reason)
    else:
        revisions = [
            await ops.stop_task(session.journal, view, now=session.wall(), reason=reason) for view in views
        ]
        await feed.reached(max(filter(None, revisions), default=0))
    if wait:
        views = await _until_stopped(session, cluster, [view.id for view in views])
    views = [feed.state.task(cluster, view.id) or view for view in views]
    return {"revision": feed.state.revision, "tasks": _rows(feed.state, views)}


def _rows(state: ClusterState, views: Sequence[TaskView]) -> list[Json]:
    return [{name: getattr(row, name) for name in _ROW} for row in ops.task_rows(state, views)]
