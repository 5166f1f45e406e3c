"""Turns agents' counts of lines (``agent.logs.counting``) into metrics, in every API process.

One offer adds the counts and moves the cursor that they were counted from, conditional on that cursor. So a
line counts once, whichever process is killed and however many run.

Values get the time of the count, not of the line: an alarm may have judged the line's period already.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial

import trio

from agent.client.logs import ASKED_AT_ONCE, LogsAway
from agent.logs.counting import CountRequest, Counts
from agent.repeat import repeat
from cluster.kinds import Kind
from cluster.measure.model import Point
from cluster.records.events import readable
from cluster.records.logs import DAY_MS, LogCursor, MetricFilter
from cluster.state import InstanceView
from cluster.update import SetAside
from journal.errors import JournalError
from journal.model.clocks import is_future
from journal.offers import Delete, Offer, Put, prefix_range
from journal.versions import Record
from synod.api.aws.errors import ApiError
from synod.api.cloudwatch import store
from synod.api.cloudwatch.store import Datum
from synod.api.core.calls import Api
from synod.api.ecs.log_groups import is_foreign
from synod.api.logs.agents import LogAgents
from synod.api.logs.contents import GROUPS, read_groups

PAUSE_S = 10.0
MACHINE_S_MAX = 5.0
"""After this long, a round begins no further group on a machine."""
AGE_MS_MAX = 15 * 60 * 1000
"""Older lines are not counted any more. That bounds a cursor, and the burst after an outage."""

Filters = Mapping[str, tuple[MetricFilter, ...]]
"""By group."""


class Counter:
    def __init__(self, api: Api) -> None:
        self.problems: set[str] = set()
        """Of the latest round. Each is logged when it begins."""
        self._api = api
        self._warn = partial(api.log.warning, "logs.not_counted")
        self._machines = trio.CapacityLimiter(ASKED_AT_ONCE)
        self._turns: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)

    async def run(self) -> None:
        """Count until cancelled. No error of a round may end the API."""
        await repeat(self.count, PAUSE_S, Exception, self._warn)

    async def count(self) -> None:
        """Count once on every machine. Raises ``JournalError``."""
        api, before, self.problems = self._api, self.problems, set()
        # Cursors first: one that is newer than the list of filters would look abandoned.
        cursors = dict((await api.journal.scan(*prefix_range(Kind.LOG_CURSOR.area))).items)
        groups, _ = await read_groups(api.journal)
        filters = {name: group.filters for name, group in groups.items() if group.filters}
        if deletions := list(_abandoned(cursors, filters, self._oldest_ms())):
            await api.journal.offer_many(deletions)
        if not filters:
            return
        state = await api.live.latest()
        self._turns.clear()
        async with (
            LogAgents(MACHINE_S_MAX, api.access, teams=api.teams.names) as agents,
            trio.open_nursery() as nursery,
        ):
            for cluster in state.cluster_names():
                allowed = self._allowed(filters, cluster)
                for machine in state.instances(cluster):
                    if allowed and machine.connected and machine.record.logs:
                        nursery.start_soon(self._count_on, agents, machine, allowed)
        for problem in sorted(self.problems - before):
            self._warn(reason=problem)

    async def count_last(self, agents: LogAgents, machine: InstanceView) -> None:
        """Count on a machine that may be gone before the next round. Raises ``JournalError``."""
        groups, _ = await read_groups(self._api.journal)
        if allowed := self._allowed((name for name, it in groups.items() if it.filters), machine.cluster):
            await self._count_on(agents, machine, allowed)
        for problem in sorted(self.problems):
            self._warn(reason=problem)

    def _allowed(self, groups: Iterable[str], cluster: str) -> set[str]:
        teams, tenants = self._api.teams.names(), self._api.live.state.shares(cluster)
        return {group for group in groups if not is_foreign(teams, group, cluster, tenants)}

    def _oldest_ms(self) -> int:
        return max(0, round(self._api.wall() * 1000) - AGE_MS_MAX)

    async def _count_on(self, agents: LogAgents, machine: InstanceView, groups: set[str]) -> None:
        async with self._machines:
            deadline = trio.current_time() + MACHINE_S_MAX
            try:
                with self._reporting(), trio.fail_at(deadline + MACHINE_S_MAX):
                    active = sorted(groups & await agents.active_groups(machine, self._oldest_ms()))
                    self._api.rng.shuffle(active)  # so that a slow group does not always keep out the same
                    for group in active:
                        if trio.current_time() > deadline:
                            raise trio.TooSlowError
                        with self._reporting():
                            await self._count_group(agents, machine, group)
            except trio.TooSlowError:
                self.problems.add(f"container instance {machine.id} did not count all its groups in time")

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except (LogsAway, JournalError) as error:
            self.problems.add(str(error))

    async def _count_group(self, agents: LogAgents, machine: InstanceView, name: str) -> None:
        journal, key = self._api.journal, Kind.LOG_CURSOR.key(name, f"{machine.cluster}/{machine.id}")
        of_group, stored = (await journal.get_many([GROUPS.key(name), key])).records
        group = GROUPS.decode(GROUPS.key(name), of_group.value) if of_group else None
        if group is None or not group.filters:
            return
        cursor = readable(LogCursor, stored.value) if stored else LogCursor()
        if cursor is None or is_future(cursor.since_ms / 1000, self._api.wall()):
            # Nobody knows what was counted, so it begins again from now.
            cursor = replace(cursor or LogCursor(), since_ms=round(self._api.wall() * 1000))
            await store.put_with(journal, [], 0, _moving(key, stored, cursor))
            return
        since_ms = max(cursor.since_ms, self._oldest_ms(), min(it.created_ms for it in group.filters))
        request = CountRequest(group=name, filters=group.filters, cursor=replace(cursor, since_ms=since_ms))
        counts = await agents.count(machine, request)
        if counts.is_behind:
            self.problems.add(f"the filters of {name} are behind on container instance {machine.id}")
        if counts.cursor != request.cursor:
            async with self._turns[name]:  # or its machines would conflict on the same buckets
                now = self._api.wall()
                data = [it for it in _data(group.filters, counts, now) if await self._register(name, it)]
                await store.put_with(journal, data, now, _moving(key, stored, counts.cursor))

    async def _register(self, group: str, datum: Datum) -> bool:
        """Say whether a datum can be stored. One that cannot must not hold up the group's other filters."""
        try:
            await store.register(self._api, datum.metric.namespace, [datum], datum.point.time)
        except (ApiError, SetAside) as error:
            self.problems.add(f"a filter of {group} cannot write {datum.metric.name}: {error}")
            return False
        return True


def _moving(key: bytes, stored: Record | None, cursor: LogCursor) -> Offer:
    expect = ((key, stored.mod if stored else 0),)
    return Offer((Put(key, cursor.pack()),), expect=expect, label="count log lines")


def _data(filters: Sequence[MetricFilter], counts: Counts, now: float) -> Iterator[Datum]:
    for it, matched, unmatched in zip(filters, counts.matched, counts.unmatched, strict=True):
        for lines, value in ((matched, float(it.value)), (unmatched, it.default)):
            if lines and value is not None:
                yield Datum(it.metric, it.unit, Point(now, lines, lines * value, value, value))


def _abandoned(cursors: Mapping[bytes, Record], filters: Filters, oldest_ms: int) -> Iterator[Offer]:
    """Yield the deletions of cursors without filters, and of those that have not moved for a day."""
    prefixes = tuple(Kind.LOG_CURSOR.key(group) for group in filters)
    for key, stored in cursors.items():
        cursor = readable(LogCursor, stored.value)
        if not key.startswith(prefixes) or (cursor and cursor.since_ms < oldest_ms - DAY_MS):
            yield Offer((Delete(key),), expect=((key, stored.mod),), label="delete a log cursor")
