"""The visible contents of a log group, without expired or deleted events and those of other teams."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial

from agent.client.logs import LogReader
from agent.logs.kept import Kept
from agent.logs.lines import Wanted
from agent.logs.rules import read_rules
from agent.logs.store import PUSHED
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records.logs import GroupRules, LogGroup, LogGroupDeletion, PushedStream
from cluster.state import InstanceView
from cluster.update import SetAside, Table
from journal.client import Journal
from journal.offers import prefix_range
from synod.api.aws.arns import Arns
from synod.api.core.calls import Call
from synod.api.ecs.log_groups import is_foreign
from synod.api.logs.streams import LogStream, find_stream, kept_stream, pushed_stream, streams_of, writers_of

GROUPS = Table(LogGroup, keys.log_group, keys.LOG_GROUPS)


def pushed_streams(group: str) -> Table[PushedStream]:
    return Table(PushedStream, partial(Kind.LOG_STREAM.key, group), Kind.LOG_STREAM.key(group))


async def read_groups(journal: Journal) -> tuple[dict[str, LogGroup], dict[str, int]]:
    """Return by name the groups with a valid record, and when groups were last deleted, in milliseconds."""
    records: dict[str, LogGroup] = {}
    deleted: dict[str, int] = {}
    for key, item in (await journal.scan(*prefix_range(keys.LOG_GROUPS))).items:
        with suppress(RecordInvalid):
            if key.endswith(keys.LOG_GROUP_DELETED):
                deletion = LogGroupDeletion.unpack(item.value)
                deleted[deletion.name] = round(deletion.deleted_at * 1000)
            else:
                record = LogGroup.unpack(item.value)
                records[record.log_group_name] = record
    return records, deleted


class Contents:
    """Of one group, for one call. Agents apply the same rules to their disks, when they next look."""

    def __init__(self, call: Call[Arns], group: str, rules: GroupRules) -> None:
        self.group = group
        self.rules = rules
        self.oldest_ms = rules.oldest_ms(round(call.now() * 1000))
        """Lines before this time do not exist any more."""
        self._call = call
        teams = call.api.teams.names()
        self._is_foreign = cache(
            lambda cluster: is_foreign(teams, group, cluster, call.state.shares(cluster))
        )

    @classmethod
    async def of(cls, call: Call[Arns], group: str) -> Contents:
        return cls(call, group, (await read_rules(call.api.journal, [group])).get(group, GroupRules()))

    def unexpired(self, stream: LogStream, wanted: Wanted) -> Wanted:
        """Narrow a read to what still exists. A pushed event may be dated before its group was created."""
        rules = GroupRules(self.rules.days) if stream.is_pushed else self.rules
        return replace(wanted, since_ms=max(wanted.since_ms, rules.oldest_ms(round(self._call.now() * 1000))))

    async def pushed(self, name: str) -> PushedStream | None:
        journal = self._call.api.journal
        record = await pushed_streams(self.group).get(journal, name)
        return record if record and record.is_in(await GROUPS.get(journal, self.group)) else None

    def has_writer(self, families: set[str]) -> bool:
        """Say whether a task of these families writes to it, or has written what still exists."""
        return any(
            self._shows(view.cluster, view.status.stopped_at if view.status else None)
            for view in writers_of(self._call.state, self.group, families)
        )

    def stored(self, kept: Iterable[tuple[InstanceView, Kept]]) -> list[LogStream]:
        """Return those of the agents' streams that it shows."""
        return self._shown(kept_stream(instance, each) for instance, each in kept if each.container != PUSHED)

    async def streams(self, reader: LogReader, prefix: str = "") -> list[LogStream]:
        """Return its streams whose names begin with ``prefix``, in the order of names."""
        api, state = self._call.api, self._call.state
        records: list[PushedStream] = []
        with suppress(SetAside):  # tasks' lines can be read without the group's record
            if (group := await GROUPS.get(api.journal, self.group)) and group.stream_count:
                every = (await api.list(pushed_streams(self.group))).values()
                records = [it for it in every if it.name.startswith(prefix) and it.is_in(group)]
        answered: set[tuple[str, str]] = set()
        listed = await reader.kept(state, self.group, prefix, pushed_too=bool(records), answered=answered)
        found = {each.name: each for each in self.stored(listed)}
        for stream in self._shown(streams_of(state, self.group)):
            if kept := found.get(stream.name):
                found[stream.name] = replace(kept, sources=stream.sources, ended_at=stream.ended_at)
            elif stream.name.startswith(prefix):
                found[stream.name] = stream
        parts = {(instance.id, each.task): each for instance, each in listed}
        found.update((record.name, pushed_stream(self.group, record, parts, answered)) for record in records)
        return [found[name] for name in sorted(found)]

    async def stream(self, reader: LogReader, name: str) -> LogStream | None:
        if record := await self.pushed(name):
            return pushed_stream(self.group, record, {})
        stream = find_stream(self._call.state, self.group, name)
        found = self._shown([stream]) if stream else await self.streams(reader, name)
        return next((each for each in found if each.name == name), None)

    def _shown(self, streams: Iterable[LogStream]) -> list[LogStream]:
        return [stream for stream in streams if self._shows(stream.sources[0].view.cluster, stream.ended_at)]

    def _shows(self, cluster: str, ended_at: float | None) -> bool:
        return not self._is_foreign(cluster) and (ended_at is None or ended_at * 1000 >= self.oldest_ms)
