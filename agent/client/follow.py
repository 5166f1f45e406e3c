"""Produces the output of ``synod logs`` for a set of tasks, whether the CLI or the API queries the agents."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from math import inf
from typing import NamedTuple

from agent.client.deletions import Deletions
from agent.client.logs import LogReader, LogsAway, LogsRemoved
from agent.client.merge import Stream, merged
from agent.client.places import definition_of, names_of
from agent.logs.lines import Wanted
from cluster.records import LastStatus
from cluster.records.containers import is_listed
from cluster.records.tasks import SERVICE_GROUP
from cluster.state import ClusterState, TaskView

FOLLOW_INTERVAL_S = 0.5


class Selection(NamedTuple):
    """Which lines are wanted."""

    container: str | None
    """Names, with commas; None for all."""
    since_ms: int
    lines: int | None
    """Only the last so many of each container."""
    follow: bool
    is_one_task: bool
    """Then following ends when it has stopped."""


class Piece(NamedTuple):
    """A line with its end, or why some cannot be read. An empty one says that all was read for now."""

    data: bytes = b""
    task: str = ""
    """Empty where there is only one container to tell of."""
    container: str = ""
    stream: int = 0
    trouble: str = ""


def tasks_of(state: ClusterState, cluster: str, services: Sequence[str]) -> list[TaskView]:
    return [view for name in services for view in state.tasks(cluster, group=SERVICE_GROUP + name)]


async def written(
    reader: LogReader,
    state: Callable[[], ClusterState],
    choose: Callable[[ClusterState], Sequence[TaskView]],
    pause: Callable[[], Awaitable[None]],
    selection: Selection,
    deletions: Deletions | None = None,
) -> AsyncGenerator[Piece]:
    """Yield the lines of the tasks that ``choose`` finds. Raises ``LogsAway`` at the end if some lack.

    Among the tasks of a service, a stopped one without a log is only mentioned if it wrote nothing in the
    selected time, or if the service is followed.
    """
    streams: dict[tuple[str, str], Stream] = {}
    numbers: dict[tuple[str, str], int] = {}  # also of complete streams, which leave ``streams``
    told: set[str] = set()
    last = selection.lines
    while True:
        views = {view.id: view for view in choose(state())}  # before reading: what was written last is seen
        for view in views.values():
            for name in names_of(state(), view, None):
                if is_listed(name, selection.container) and (view.id, name) not in numbers:
                    numbers[view.id, name] = len(numbers)
                    streams[view.id, name] = Stream(
                        view, name, Wanted(since_ms=selection.since_ms), last=last
                    )
        if views and selection.container is not None:
            for unknown in sorted(set(selection.container.split(",")) - {name for _, name in numbers}):
                names_of(state(), next(iter(views.values())), unknown)  # raises, with their names
        for stream in streams.values():
            stream.view = views.get(stream.view.id, stream.view)
        if deletions is not None:
            containers = [definition_of(state(), each.view, each.container) for each in streams.values()]
            times = await deletions.times_ms(containers)
            for stream, deleted_ms in zip(streams.values(), times, strict=True):
                stream.wanted = replace(stream.wanted, since_ms=max(selection.since_ms, deleted_ms))
        has_names = not selection.is_one_task or len(numbers) > 1
        keys = list(streams)
        async with aclosing(merged(list(streams.values()), reader, state)) as found:
            async for number, line in found:
                task, name = key = keys[number]
                yield Piece(line.data + b"\n", task if has_names else "", name, numbers[key])
        for key, stream in list(streams.items()):
            is_over = stream.view.stopped or stream.view.id not in views
            is_removed = isinstance(stream.trouble, LogsRemoved)
            if is_removed and not is_over and stream.view.last_status is LastStatus.PENDING:
                stream.trouble = stream.last = None  # its agent has not heard of it yet
            if stream.trouble and str(stream.trouble) not in told:
                told.add(str(stream.trouble))
                yield Piece(trouble=str(stream.trouble))
            if is_over and (stream.trouble is None or (is_removed and _is_excused(stream.view, selection))):
                del streams[key]
        last = None
        if not selection.follow or (selection.is_one_task and all(view.stopped for view in views.values())):
            break
        yield Piece()
        await pause()
    missing = [stream for stream in streams.values() if stream.trouble]
    if missing:
        what = f"the logs of {len(missing)} of {len(numbers)} containers" if len(numbers) > 1 else "the log"
        raise LogsAway(f"{what} could not be read")


def _is_excused(view: TaskView, selection: Selection) -> bool:
    """Say whether the output for a service is complete without a stopped task's log."""
    status = view.status
    has_run = status and status.started_at and 1000 * (status.stopped_at or inf) >= selection.since_ms
    return not selection.is_one_task and (selection.follow or not has_run)
