"""Copies all logs and pushed events of a drained machine to machines that stay.

Nothing is deleted at the source, and what has arrived is not sent again. So any process may be killed, and
several may work on the same machine.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from agent.client.logs import TIMEOUT_S, LogsAway, LogsRemoved
from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted
from agent.logs.pages import Page
from agent.logs.parcels import Parcel
from agent.logs.serve import PAGES_PATH, PARTS_PATH
from cluster import keys
from cluster.records import InstanceStatus
from cluster.records.logs import PushedStream, StreamPart
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.storage.log_homes import homes_of, may_hold
from cluster.update import transact
from journal.client.transactions import Transaction
from journal.offers import Offer
from synod.api.core.calls import Api
from synod.api.ecs.log_groups import is_foreign
from synod.api.logs import homes
from synod.api.logs.agents import AgentTooOld, LogAgents, NotKept
from synod.api.logs.contents import pushed_streams, read_groups
from synod.api.logs.counter import Counter

HOMES_RETRIED_MAX = 3
"""For each log, of the machines that have failed in this attempt."""
CONDITIONS_MAX = 500
"""The journal limits an offer's operations."""
NO_RECEIVER = "no machine stays that may keep them"
NONE_CONNECTED = "no machine is connected that may keep them"


class _SourceFailed(LogsAway):
    """No other receiver can help."""


class _SourceTooOld(_SourceFailed, NotKept):
    """Nor can another attempt, until its agent is upgraded."""


def receivers(state: ClusterState, teams: Collection[str], cluster: str, task: str) -> list[InstanceView]:
    """Return the machines that may take a task's logs, best first."""
    return [it for it in homes_of(state, teams, cluster, task) if it.status is InstanceStatus.ACTIVE]


async def parts_on(api: Api, view: InstanceView) -> list[tuple[str, PushedStream, StreamPart]]:
    """Return the parts that the journal has on a machine, each with its group and stream."""
    groups = (it for it in (await read_groups(api.journal))[0].values() if it.stream_count)
    return [
        (group.log_group_name, stream, part)
        for group in groups
        for stream in (await api.list(pushed_streams(group.log_group_name))).values()
        for part in stream.parts
        if stream.is_in(group) and (part.cluster, part.instance) == (view.cluster, view.id)
    ]


async def hand_over(api: Api, source: InstanceView) -> Outcome:
    """Try once to move everything off a DRAINING machine.

    Raises ``NotKept`` if something has no machine to go to, ``LogsAway`` if another attempt could move more,
    and ``JournalError``.
    """
    async with LogAgents(TIMEOUT_S, api.access, teams=api.teams.names) as agents:
        outcome = await _Attempt(api, agents, source).run()
        await Counter(api).count_last(agents, source)
    return outcome


class Outcome:
    """Of an attempt that has moved all that must be kept."""

    def __init__(self, source: InstanceView) -> None:
        self.losses: set[str] = set()
        """Why logs were left behind that no group or job promises to keep."""
        self.used: set[tuple[str, str]] = set()
        """The cluster and id of each machine that has some of the logs."""
        self._source = source

    def holds_in(self, state: ClusterState) -> bool:
        """Say whether the source may still go.

        It may have been written to if it was ACTIVE meanwhile. A receiver that is drained now may have listed
        its own logs before these arrived.
        """
        source = state.instance(self._source.cluster, self._source.id)
        views = (state.instance(*home) for home in self.used)
        is_unchanged = source is not None and source.registration == self._source.registration
        return is_unchanged and all(it and it.status is InstanceStatus.ACTIVE for it in views)

    def condition(self, state: ClusterState) -> Offer:
        """Return the condition that ``holds_in`` stays true."""
        instances = [(self._source.cluster, self._source.id), *sorted(self.used)][:CONDITIONS_MAX]
        return Offer((), reads=tuple(keys.instance(*each) for each in instances), at=state.revision)


def _with_team(state: ClusterState, cluster: str, kept: Kept) -> Kept | None:
    """Return a log with its job's team, which a machine could misreport; None if it went with its job."""
    if not kept.job:
        return kept
    if at := state.jobs(cluster).get(kept.job):
        return replace(kept, team=at.record.team)
    return replace(kept, job="") if state.task(cluster, kept.task) else None


def _kind_of(kept: Kept) -> str:
    """A machine takes or refuses logs by their group, and those of jobs together."""
    return kept.group or ("of jobs" if kept.job else "")


def _copy_name(kept: Kept) -> tuple[str, str, str, bool]:
    """A machine may have both the parcel of a job's log and all of it."""
    return kept.cluster, kept.task, kept.container, bool(kept.job and not kept.group)


class _Attempt:
    def __init__(self, api: Api, agents: LogAgents, source: InstanceView) -> None:
        self._api, self._agents, self._source = api, agents, source
        self._outcome = Outcome(source)
        self._failure: LogsAway | None = None
        self._failed: set[str] = set()
        self._not_kept: set[tuple[str, str]] = set()
        """The clusters and kinds whose logs no machine takes."""
        self._holds: set[str] = set()
        """Why logs that must be kept have no machine to go to."""
        self._refusals: defaultdict[str, dict[str, str]] = defaultdict(dict)
        """Why machines have refused, by kind and id. They are not sent other logs of that kind."""
        self._arrived: dict[str, set[tuple[str, str, str, bool]]] = {}
        """By receiver, the moved logs that it had when it was first asked."""

    async def run(self) -> Outcome:
        with suppress(AgentTooOld):  # nor can it give its pushed events, so any of those keep it
            await self._agents.stop_intake(self._source)
        try:
            listed = await self._agents.everything(self._source)
        except AgentTooOld as error:
            raise NotKept(str(error)) from None
        await self._move_pushed_events()
        for reported in sorted(listed, key=lambda kept: -kept.ended_ms):
            cluster = reported.cluster or self._source.cluster
            if (kept := _with_team(self._api.live.state, cluster, reported)) is None:
                continue
            if not self._is_genuine(kept, cluster):
                self._outcome.losses.add("some belong to another team or cluster")
            else:
                await self._try(cluster, _kind_of(kept), partial(self._move_log, kept, cluster))
        if self._failure:
            raise self._failure
        if self._holds:
            raise NotKept("; ".join(sorted(self._holds)))
        return self._outcome

    async def _try(self, cluster: str, kind: str, move: Callable[[], Awaitable[None]]) -> None:
        """Note why a move fails: one log must not hold up the others. One of no kind may be refused."""
        await trio.lowlevel.checkpoint()  # a log that is not sent waits for nothing
        source = self._api.live.state.instance(self._source.cluster, self._source.id)
        if source is None or source.status is not InstanceStatus.DRAINING:
            raise LogsAway(f"container instance {self._source.id} is no longer drained")
        try:
            if (cluster, kind) not in self._not_kept:
                await move()
        except NotKept as refusal:
            self._not_kept.add((cluster, kind))
            (self._holds if kind else self._outcome.losses).add(str(refusal))
        except LogsAway as away:
            self._failure = away

    def _is_genuine(self, kept: Kept, cluster: str) -> bool:
        teams, tenants = self._api.teams.names(), self._api.live.state.shares(cluster)
        is_in_place = may_hold(teams, self._source.cluster, cluster)
        return is_in_place and not is_foreign(teams, kept.group, cluster, tenants)

    async def _send(
        self, kind: str, views: Sequence[InstanceView], send: Callable[[InstanceView], Awaitable[None]]
    ) -> None:
        """Send to the first machine that takes it.

        Raises ``NotKept`` if all refuse or are disconnected, else ``LogsAway``.
        """
        failure, refusals = None, self._refusals[kind]
        willing = [it for it in views if it.connected and it.id not in refusals]
        untried = [it for it in willing if it.id not in self._failed]
        failed = [it for it in willing if it.id in self._failed]
        for home in untried + failed[:HOMES_RETRIED_MAX]:
            try:
                await send(home)
            except _SourceFailed:
                raise
            except (NotKept, AgentTooOld) as refusal:
                refusals[home.id] = str(refusal)
            except LogsAway as away:
                failure = away
                self._failed.add(home.id)
            else:
                self._outcome.used.add((home.cluster, home.id))
                return
        if any(it.id not in refusals for it in willing):
            raise failure or LogsAway("the machines that may keep them have failed")
        if any(it.id not in refusals for it in views):
            raise NotKept(NONE_CONNECTED)
        raise NotKept(refusals[views[0].id] if views else NO_RECEIVER)

    async def _copy(
        self, kept: Kept, read: Callable[[Wanted], Awaitable[Lines | None]], home: InstanceView, path: str
    ) -> None:
        """Send all pages of a log. ``read`` returns None if it has expired meanwhile."""
        after = 0
        while lines := await _from_source(read(Wanted(after=after))):
            if lines.more and not lines.lines:
                raise _SourceFailed(f"container instance {self._source.id} is still collecting its logs")
            page = await trio.to_thread.run_sync(Page.of, kept, after, lines)
            position = await self._agents.put_page(home, page, path)
            if position.is_whole:
                return
            if position.end == after:
                raise LogsAway(f"the agent of container instance {home.id} has not stored a page")
            after = position.end

    # -- tasks' logs ------------------------------------------------------------------

    async def _move_log(self, kept: Kept, cluster: str) -> None:
        """A job's log goes as a parcel, which lasts as long as the job. A longer one also goes whole."""
        moved = replace(kept, cluster=cluster)

        async def send(home: InstanceView) -> None:
            if home.id not in self._arrived:  # this also checks its identity, before any line is sent
                listed = await self._agents.everything(home)
                self._arrived[home.id] = set(map(_copy_name, listed))
            if _copy_name(moved) in self._arrived[home.id]:
                return
            read = partial(self._read_log, kept)
            if not kept.job or kept.group:
                await self._copy(moved, read, home, PAGES_PATH)
            elif parcel := await _from_source(self._agents.parcel(self._source, kept)):
                if self._is_cut(parcel):  # first, because a parcel that has arrived ends the move
                    await self._copy(replace(moved, job=""), read, home, PAGES_PATH)
                await self._agents.deliver(home, moved, parcel)

        views = receivers(self._api.live.state, self._api.teams.names(), cluster, kept.task)
        await self._send(_kind_of(kept), views, send)

    def _is_cut(self, parcel: bytes) -> bool:
        try:
            return Parcel.unpack(parcel).is_cut
        except ValueError as error:
            raise _SourceFailed(f"container instance {self._source.id} sent no log: {error}") from None

    async def _read_log(self, kept: Kept, wanted: Wanted) -> Lines | None:
        source = self._source
        if kept.cluster:
            return await self._agents.read_moved(kept.cluster, kept.task, kept.container, wanted, source)
        task = TaskView(cluster=source.cluster, instance=source.id, id=kept.task)
        try:
            return await self._agents.read(self._api.live.state, task, kept.container, wanted)
        except LogsRemoved:
            return None

    # -- pushed events ----------------------------------------------------------------

    async def _move_pushed_events(self) -> None:
        """Go by the journal's records, so that a machine cannot plant events in a stream."""
        parts = await parts_on(self._api, self._source)
        stored = {kept.task: kept for kept in await self._agents.parts(self._source)} if parts else {}
        for group, stream, part in parts:
            move = partial(self._move_part, group, stream, part, stored.get(stream.part_id(part)))
            await self._try("", f"pushed to {group}", move)

    async def _move_part(self, group: str, stream: PushedStream, part: StreamPart, kept: Kept | None) -> None:
        """A part keeps its number and places, so tokens stay valid. An empty one is only forgotten."""
        if kept is None:
            await self._record(group, stream, part, None)
            return
        moved = replace(kept, group=group, name=stream.name)

        async def send(home: InstanceView) -> None:
            await self._agents.probe(home)
            await self._copy(
                moved, partial(self._agents.read_part, self._source, kept.task), home, PARTS_PATH
            )
            await self._record(group, stream, part, home)

        views = homes.ranked(self._api.live.state, self._api.teams.names(), group, stream)
        await self._send(f"pushed to {group}", views, send)

    async def _record(
        self, group: str, stream: PushedStream, part: StreamPart, home: InstanceView | None
    ) -> None:
        """Send readers and writers to a part's copy, unless either machine's status has changed since."""
        moved = [replace(part, cluster=home.cluster, instance=home.id)] if home else []

        def changed(now: PushedStream | None) -> PushedStream | None:
            if now is None or now.id != stream.id:
                return now
            return replace(
                now, parts=tuple(new for it in now.parts for new in (moved if it == part else [it]))
            )

        async def record(transaction: Transaction) -> None:
            for view in filter(None, (self._source, home)):
                stored = await transaction.record(keys.instance(view.cluster, view.id))
                if stored is None or view.registration is None or stored.mod != view.registration.revision:
                    raise _SourceFailed(f"container instance {view.id} has changed during the handover")
            await pushed_streams(group).update(transaction, stream.name, changed)

        await transact(self._api.journal, record, "move pushed log events")


async def _from_source[T](request: Awaitable[T]) -> T:
    try:
        return await request
    except AgentTooOld as error:
        raise _SourceTooOld(str(error)) from None
    except LogsAway as away:
        raise _SourceFailed(str(away)) from None
