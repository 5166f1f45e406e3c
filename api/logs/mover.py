"""Moves tasks' logs off the machines that their pools are about to stop, in every API process.

The scheduler marks a drained machine as empty, and waits until this has reported in the machine's record.
A log is stored whole or not at all, and one that has arrived is not sent again. So any process may be killed,
and the lock on a machine only saves work. It is held for one attempt, and the wait for it is limited:
another process may reach an agent that its holder cannot.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial

import trio

from agent.client.logs import TIMEOUT_S, LogsAway
from agent.logs.archive import Kept
from agent.logs.lines import Wanted
from api.core.calls import Api
from api.ecs.log_groups import is_foreign
from api.logs.agents import AgentTooOld, LogAgents, NotKept
from api.logs.counter import Counter
from cluster.controller import Context, Key, Result
from cluster.controller.runner import Runner
from cluster.controller.runtime import Calling, Surroundings
from cluster.kinds import Kind
from cluster.offers.pools import logs_moved
from cluster.pools import pool_names
from cluster.records import InstanceStatus
from cluster.state import ClusterState, InstanceView
from cluster.storage.log_homes import HANDOVER_S_MAX, homes_of, may_hold
from cluster.update import change
from journal.offers import Offer
from journal.recipes import NotInTime, lock
from schedulers.pools.provider_plan import Host

PAUSE_S = 1.0
LOCK_WAIT_S = HANDOVER_S_MAX / 4
"""After this long, a process goes ahead without the lock."""
MACHINES_AT_ONCE = 16
LOGS_MAX = 10_000
"""Of one machine. The newest go first."""
HOMES_RETRIED_MAX = 3
"""For each log, of the machines that have failed in this attempt."""


def waiting(state: ClusterState) -> Iterator[Host]:
    """Yield the machines whose logs are to be moved."""
    for cluster in state.cluster_names():
        if state.instance_count(cluster, InstanceStatus.DRAINING):
            for pool in pool_names(state, cluster):
                for name, at in state.records(Kind.MACHINE, cluster, pool).items():
                    if at.record.awaits_handover:
                        yield Host(cluster, pool, name)


def receivers(state: ClusterState, teams: Collection[str], cluster: str, task: str) -> list[InstanceView]:
    """Return the machines that may take a task's logs, best first."""
    return [it for it in homes_of(state, teams, cluster, task) if it.status is InstanceStatus.ACTIVE]


class Mover(Calling):
    name = "log-mover"
    kinds = (Kind.MACHINE, Kind.POOL_STATUS, Kind.INSTANCE)

    def __init__(self, api: Api) -> None:
        self._api = api
        self.runner = Runner(calls_max=MACHINES_AT_ONCE, backoff_s=(PAUSE_S, 2 * PAUSE_S))

    def keys(self, context: Context) -> Iterator[Key]:
        return waiting(context.state)

    def reconcile(self, context: Context, key: Key) -> Result:
        self.runner.add(key)
        return Result()

    async def shell(self, surroundings: Surroundings) -> None:
        warn = partial(surroundings.log.warning, "logs.not_moved")
        call = partial(self._lock_and_move, surroundings)
        await self.runner.run(call, lambda key, error: warn(machine=key[2], reason=str(error)))

    async def _lock_and_move(self, around: Surroundings, key: Key) -> float | None:
        host, name = Host(*key), Kind.LOG_MOVER.key("/".join(key)).removesuffix(b"/line/")
        if not (at := host.record(around.feed.state)) or not at.record.awaits_handover:
            return None
        async with AsyncExitStack() as held:
            with suppress(NotInTime):
                await held.enter_async_context(lock(self._api.journal, name, timeout_s=LOCK_WAIT_S))
            with trio.move_on_after(HANDOVER_S_MAX):
                await self.move(host)
        return PAUSE_S

    async def move(self, host: Host) -> None:
        """Try once to move a machine's logs, and report that. Raises ``LogsAway`` and ``JournalError``."""
        api = self._api
        at = host.record(await api.live.latest())
        source = api.live.state.instance(host.cluster, at.record.instance) if at else None
        if at is None or source is None or not at.record.awaits_handover:
            return
        async with LogAgents(TIMEOUT_S, api.access, teams=api.teams.names) as agents:
            attempt = _Attempt(api, agents, source)
            loss = await attempt.run()
            await Counter(api).count_last(agents, source)

        def report(state: ClusterState) -> tuple[Offer | None, None]:
            # A receiver that is drained now may have listed its own logs before these arrived.
            homes = (state.instance(*home) for home in attempt.used)
            is_valid = host.record(state) == at and all(
                it and it.status is InstanceStatus.ACTIVE for it in homes
            )
            return logs_moved(host.cluster, host.pool, at, loss) if is_valid else None, None

        await api.live.latest()
        await change(api.journal, api.live, report)


def _with_team(state: ClusterState, cluster: str, kept: Kept) -> Kept | None:
    """Return a log with its job's team, which a machine could misreport; None if it went with its job."""
    if not kept.job:
        return kept
    if at := state.jobs(cluster).get(kept.job):
        return replace(kept, team=at.record.team)
    return replace(kept, job="") if state.task(cluster, kept.task) else None


def _kind_of(kept: Kept) -> str:
    """A machine takes or refuses logs by their group. It takes those of jobs whatever its retention is."""
    return kept.group or ("of jobs" if kept.job else "")


class _Attempt:
    def __init__(self, api: Api, agents: LogAgents, source: InstanceView) -> None:
        self.used: set[tuple[str, str]] = set()
        """The cluster and id of each machine that has some of the logs."""
        self._api, self._agents, self._source = api, agents, source
        self._failed: set[str] = set()
        self._not_kept: set[tuple[str, str]] = set()
        """The clusters and kinds whose logs no machine takes."""
        self._refusals: defaultdict[str, dict[str, str]] = defaultdict(dict)
        """Why machines have refused, by kind and id. They are not sent other logs of that kind."""

    async def run(self) -> str:
        """Return why logs are lost, or "". Raises ``LogsAway`` if another attempt could move more."""
        try:
            listed = await self._agents.everything(self._source)
        except AgentTooOld as error:
            return str(error)
        losses, failure = set(), None
        if len(listed) > LOGS_MAX:
            losses.add(f"only the newest {LOGS_MAX} of {len(listed)} were moved")
        for reported in sorted(listed, key=lambda kept: -kept.ended_ms)[:LOGS_MAX]:
            await trio.lowlevel.checkpoint()  # a log that is not sent waits for nothing
            cluster = reported.cluster or self._source.cluster
            if (kept := _with_team(self._api.live.state, cluster, reported)) is None:
                continue
            try:
                if not self._is_genuine(kept, cluster):
                    losses.add("some belong to another team or cluster")
                elif (cluster, _kind_of(kept)) not in self._not_kept:
                    await self._move(kept, cluster)
            except NotKept as refusal:
                self._not_kept.add((cluster, _kind_of(kept)))
                losses.add(str(refusal))
            except LogsAway as away:  # one log must not hold up the others
                failure = away
        if failure:
            raise failure
        return "; ".join(sorted(losses))

    def _is_genuine(self, kept: Kept, cluster: str) -> bool:
        teams, tenants = self._api.teams.names(), self._api.live.state.shares(cluster)
        is_in_place = may_hold(teams, self._source.cluster, cluster)
        return is_in_place and not is_foreign(teams, kept.group, cluster, tenants)

    async def _move(self, kept: Kept, cluster: str) -> None:
        """Raises ``NotKept`` if every receiver refuses the log, else ``LogsAway``."""
        homes = receivers(self._api.live.state, self._api.teams.names(), cluster, kept.task)
        failure, parcel = LogsAway("no machine is connected that may keep them"), None
        refusals = self._refusals[_kind_of(kept)]
        # This also checks a receiver's identity, before any line is sent to its address.
        look = partial(self._agents.read_moved, cluster, kept.task, kept.container, Wanted(before=0))
        willing = [it for it in homes if it.connected and it.id not in refusals]
        untried = [it for it in willing if it.id not in self._failed]
        failed = [it for it in willing if it.id in self._failed]
        for home in untried + failed[:HOMES_RETRIED_MAX]:
            is_lacking = False
            try:
                if is_lacking := await look(home) is None:
                    parcel = parcel or await self._agents.parcel(self._source, kept)
                    await self._agents.deliver(home, replace(kept, cluster=cluster), parcel)
            except LogsAway as away:
                if is_lacking and parcel is None:  # the source failed, so no other receiver can help
                    raise
                if isinstance(away, NotKept):
                    refusals[home.id] = str(away)
                else:
                    failure = away
                    self._failed.add(home.id)
            else:
                self.used.add((home.cluster, home.id))
                return
        if all(it.id in refusals for it in homes):
            raise NotKept(refusals[homes[0].id] if homes else "no machine stays that may keep them")
        raise failure
