"""``synod instance``: the machines that tasks run on."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any

import click

from cluster.excerpt import Excerpt
from cluster.ops import find_cluster, find_instance
from cluster.state import ClusterState, InstanceView
from cluster.status.health import State
from cluster.status.progress import service_progress, tasks_progress
from journal.util.text import printable
from synod.cli.client import show_progress
from synod.cli.common import Target, cluster_options, load_local
from synod.cli.failures import rejected
from synod.cli.in_process import with_session
from synod.cli.options import examples, option, wait_option
from synod.cli.output import emit_table, warn
from synod.cli.tasks import SHOWN_INSTANCE, SHOWN_TASK, away
from synod.commands.session import Session
from synod.commands.waiting import wait_showing
lazy from cluster.status.volume_rows import cannot_leave, is_drained, volume_rows
lazy from schedulers.service.placing import desired_count
lazy from schedulers.service.successors import why_no_move
lazy from synod.commands.deregistration import deregister


@click.group(
    epilog=examples(
        "synod instance list",
        "synod instance drain 3f2a --wait      moves its services' tasks elsewhere",
        "synod instance activate 3f2a",
        "synod instance remove 3f2a            permanently",
        "",
        "Name an instance by its id, a prefix of its id, or its host name.",
    )
)
def instance() -> None:
    """List, drain and remove container instances."""


@instance.command("list", epilog=examples("synod instance list --json | jq -r '.instances[] | .instance'"))
@cluster_options
@option("--all", "-a", "everything", is_flag=True, help="Include removed instances.")
def list_(target: Target, everything: bool, cluster_name: str) -> None:
    """List instances, with their status and free capacity."""

    async def read(session: Session) -> ClusterState:
        await session.narrow(cluster_name, Excerpt.add_live)
        return (await session.shown()).state

    state = with_session(target, read)
    find_cluster(state, cluster_name)
    views = [view for view in state.instances(cluster_name) if everything or view.status != "INACTIVE"]
    _show(state, cluster_name, views, target.as_json)


@instance.command(epilog=examples("synod instance drain 3f2a 77b0 --wait"))
@cluster_options
@click.argument("instances", nargs=-1, required=True, metavar="INSTANCE…")
@wait_option
def drain(target: Target, instances: tuple[str, ...], wait: bool, cluster_name: str) -> None:
    """Drain instances: move their services' tasks elsewhere.

    No new tasks are placed on them. Standalone tasks stay until they exit or you run `synod stop`. Tasks
    with pinned volumes stay until you run `synod volume move`; with --wait, exit code 2 when only those are
    left.
    """

    async def act(session: Session, state: ClusterState, ids: Sequence[str]) -> None:
        await _set_status(session, cluster_name, ids, "DRAINING")
        await session.warn_no_scheduler()
        tasks = [task for each in ids for task in state.tasks(cluster_name, instance=each)]
        if lone := [task for task in tasks if not task.stopped and not task.task.service]:
            named = " ".join(task.id[:SHOWN_TASK] for task in lone)
            warn(f"standalone tasks are not moved; to stop them: synod stop {named}")
        for line in (line for each in ids for line in cannot_leave(state, cluster_name, each)):
            warn(line)
        if wait:
            await _until_drained(session, cluster_name, ids)
        else:
            for line in (line for each in ids for line in _stuck(state, cluster_name, each)):
                warn(line)

    _change(target, cluster_name, instances, act, forever=wait)


@instance.command(epilog=examples("synod instance activate 3f2a"))
@cluster_options
@click.argument("instances", nargs=-1, required=True, metavar="INSTANCE…")
def activate(target: Target, instances: tuple[str, ...], cluster_name: str) -> None:
    """Allow new tasks on drained instances."""

    async def act(session: Session, _state: ClusterState, ids: Sequence[str]) -> None:
        await _set_status(session, cluster_name, ids, "ACTIVE")

    _change(target, cluster_name, instances, act)


@instance.command(epilog=examples("synod instance drain 3f2a --wait && synod instance remove 3f2a"))
@cluster_options
@click.argument("instances", nargs=-1, required=True, metavar="INSTANCE…")
@option("--force", is_flag=True, help="Remove even with tasks, pinned volumes or logs; tasks are stopped.")
@wait_option
def remove(target: Target, instances: tuple[str, ...], force: bool, wait: bool, cluster_name: str) -> None:
    """Remove instances permanently.

    Their logs are moved to other machines first. Their agents exit, and cannot restart with the same
    directories. Exit code 2 if one has tasks, pinned volumes, or logs that no other machine can take.
    """

    async def act(session: Session, state: ClusterState, ids: Sequence[str]) -> None:
        for each in ids:
            tasks = state.counts(cluster_name, instance=each).live
            if tasks and not force:
                raise rejected(
                    f"container instance {each[:SHOWN_INSTANCE]} has {tasks} task{'s' if tasks > 1 else ''}",
                    f"Run `synod instance drain {each[:SHOWN_INSTANCE]} --wait` first; --force stops them.",
                )
        for each in ids:
            names = [row.name for row in volume_rows(state, cluster_name) if row.instance == each]
            held = f"container instance {each[:SHOWN_INSTANCE]} has the data of volume {', '.join(names)}"
            if names and not force:
                hint = "`synod volume move` or `synod volume rm` first; --force leaves the data behind."
                raise rejected(held, hint)
            if names:
                warn(f"{held}; tasks that need it will wait")
        for each in ids:
            await deregister(session, cluster_name, each, force=force)
        if wait:
            await wait_showing(
                session,
                lambda now: not any(now.counts(cluster_name, instance=it).live for it in ids),
                lambda now: _progress(now, cluster_name, ids),
            )

    removed = _change(target, cluster_name, instances, act, forever=wait or not force)
    if target.folder is not None:
        load_local(target.folder).forget_instances(removed)


# -- what they have in common -------------------------------------------------------------


def _change(
    target: Target,
    cluster_name: str,
    names: Sequence[str],
    act: Callable[[Session, ClusterState, Sequence[str]], Awaitable[None]],
    *,
    forever: bool = False,
) -> list[str]:
    """Find the instances, all of them before any is touched; change them, and show them as they are then."""

    async def run(session: Session) -> list[str]:
        state = (await session.feed()).state
        find_cluster(state, cluster_name)
        views = {view.id: view for view in (find_instance(state, cluster_name, name) for name in names)}
        for view in views.values():
            if view.status == "INACTIVE":
                raise rejected(f"container instance {view.id} was removed permanently")
        await act(session, state, list(views))
        changed = [now for each in views if (now := state.instance(cluster_name, each))]
        _show(state, cluster_name, changed, target.as_json)
        return list(views)

    return with_session(target, run, partial(show_progress, quiet=target.as_json), forever=forever)


async def _set_status(session: Session, cluster: str, ids: Sequence[str], status: str) -> None:
    for each in ids:
        params = {"cluster": cluster, "containerInstances": [each], "status": status}
        await session.call("ecs", "UpdateContainerInstancesState", params)


async def _until_drained(session: Session, cluster: str, ids: Sequence[str]) -> None:
    """Wait until the instances are empty. Raises ``CommandFailed`` if only pinned tasks are left."""
    state = await wait_showing(
        session,
        lambda now: all(is_drained(now, cluster, each) for each in ids),
        lambda now: _progress(now, cluster, ids),
    )
    for each in ids:
        if state.counts(cluster, instance=each).live:
            why = f"container instance {each[:SHOWN_INSTANCE]} still runs tasks with pinned volumes"
            raise rejected(why, "`synod volume move` moves them to another instance.")


def _progress(state: ClusterState, cluster: str, ids: Sequence[str]) -> Iterator[str]:
    for each in ids:
        tasks = [task for task in state.tasks(cluster, instance=each) if not task.stopped]
        yield f"instance {each[:SHOWN_INSTANCE]}: {tasks_progress(state, tasks) or 'no tasks'}"
        for name in sorted({task.task.service for task in tasks if task.task.service}):
            if view := state.service(cluster, name):  # its tasks stay until others have replaced them
                yield service_progress(state, view, desired_count(state, view))
            others = (task for task in state.service_tasks(cluster, name) if task.instance != each)
            unproven = (task for task in others if task.status and task.status.is_confirmed is False)
            if wait_s := max((task.task.confirm_after_s or 0 for task in unproven), default=0):
                yield f"{name}: its new tasks count as healthy once they have run for {wait_s:.0f} s"
        yield from _stuck(state, cluster, each)


def _stuck(state: ClusterState, cluster: str, instance: str) -> Iterator[str]:
    for name in sorted(
        {task.task.service for task in state.live_tasks(cluster, instance) if task.task.service}
    ):
        if (view := state.service(cluster, name)) and (why := why_no_move(state, view, instance)):
            yield f"{name} fits nowhere else: {why}. Add room, scale it down, or use `synod stop`."


def _show(state: ClusterState, cluster: str, views: Sequence[InstanceView], as_json: bool) -> None:
    rows = [_row(state, view) for view in views]
    columns = ("instance", "host", "status", "agent", "tasks", "cpu left", "memory left")
    cells = [
        (
            row["instance"][:SHOWN_INSTANCE],
            row["host"] or "-",
            row["status"],
            away(not row["agent_connected"], row["agent_away_since"]).removeprefix("agent ")
            or (
                State.NOT_READY
                if row["agent_not_ready"]
                else State.DEGRADED
                if row["agent_warning"]
                else "ok"
            ),
            row["running"] + row["pending"] + row["stopping"],
            f"{row['cpu_left']} of {row['cpu']}",
            f"{row['memory_left']} of {row['memory']}",
        )
        for row in rows
    ]
    document = {"cluster": cluster, "revision": state.revision, "instances": rows}
    emit_table(as_json, document, columns, cells, right=columns[-3:])
    for row in () if as_json else rows:
        if reason := row["agent_not_ready"]:
            warn(printable(f"instance {row['instance'][:SHOWN_INSTANCE]} is not ready: {reason}"))
        if reason := row["agent_warning"]:
            warn(printable(f"instance {row['instance'][:SHOWN_INSTANCE]} is degraded: {reason}"))


def _row(state: ClusterState, view: InstanceView) -> dict[str, Any]:
    record = view.record
    left = view.capacity.record if view.capacity else record.capacity()
    tasks = state.counts(view.cluster, instance=view.id)
    return {
        "instance": view.id,
        "host": record.host,
        "status": str(record.status),
        "agent_connected": view.connected,
        "agent_away_since": view.away_since,
        "agent_not_ready": view.alive.record.trouble if view.alive else "",
        "agent_warning": view.alive.record.warning if view.alive else "",
        "running": tasks.running,
        "pending": tasks.pending,
        "stopping": tasks.stopping,
        "cpu": record.cpu,
        "cpu_left": max(left.cpu, 0),
        "memory": record.memory,
        "memory_left": max(left.memory, 0),
        "attributes": dict(view.attributes),
    }
