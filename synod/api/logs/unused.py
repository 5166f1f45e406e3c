"""Deletes unused streams when a limit is reached: many logging libraries create one for each process.

AWS never deletes a stream, so none goes while there is room, and none that Terraform manages.
A writer renews a stream's record before it sends events, unless that is recent, and a deletion is conditional
on a record that is much older. So no acknowledged event is deleted.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial

from cluster.records.logs import LogGroup, PushedStream, StreamPart
from cluster.update import transact
from journal.client.transactions import Transaction
from synod.api.aws.arns import Arns
from synod.api.core.calls import Api, Call
from synod.api.logs.contents import GROUPS, pushed_streams
from synod.api.logs.groups import reader_of
from synod.api.logs.homes import machine_of

RENEW_S = 6 * 3600
UNUSED_S = 24 * 3600 + RENEW_S
DELETED_MAX = 200
"""By one call."""
SEARCH_AGAIN_S = 60.0
"""After a search of a group has found nothing. It reads all its streams' records, and asks every agent."""


async def make_room(call: Call[Arns], groups: Iterable[LogGroup]) -> bool:
    """Delete unused streams of the first of these groups that has some; return whether one had."""
    searched, now = call.api.local(_searched), call.now()
    for name in [name for name, then in searched.items() if abs(now - then) >= SEARCH_AGAIN_S]:
        del searched[name]
    for group in groups:
        name = group.log_group_name
        if group.stream_count and name not in searched:
            streams = await find(call, group)
            if await transact(call.api.journal, partial(delete, name, streams), "delete unused log streams"):
                return True
            searched[name] = now
    return False


def _searched(_api: Api) -> dict[str, float]:
    return {}


async def find(call: Call[Arns], group: LogGroup) -> list[PushedStream]:
    """Return the longest unused streams without events. An agent that does not answer may have some."""
    every = (await call.api.list(pushed_streams(group.log_group_name))).values()
    idle = [
        it for it in every if it.is_in(group) and not it.is_managed and it.used_at < call.now() - UNUSED_S
    ]
    if not idle:
        return []
    answered: set[tuple[str, str]] = set()
    async with reader_of(call) as reader:
        listed = await reader.kept(call.state, group.log_group_name, pushed_too=True, answered=answered)
    stored = {kept.task for _, kept in listed if kept.size}

    def is_empty(stream: PushedStream, part: StreamPart) -> bool:
        if (part.cluster, part.instance) in answered:
            return stream.part_id(part) not in stored
        return machine_of(call.state, part.cluster, part.instance) is None

    empty = (stream for stream in idle if all(is_empty(stream, part) for part in stream.parts))
    return sorted(empty, key=lambda stream: stream.used_at)[:DELETED_MAX]


async def delete(group: str, streams: Sequence[PushedStream], transaction: Transaction) -> bool:
    """Delete those of the streams whose records have not changed; return whether there were any."""
    table, record = pushed_streams(group), await GROUPS.get(transaction, group)
    unchanged = [it for it in streams if it.is_in(record) and await table.get(transaction, it.name) == it]
    if record is None or not unchanged:
        return False
    for stream in unchanged:
        transaction.delete(table.key(stream.name))
    transaction.put(
        GROUPS.key(group), replace(record, stream_count=record.stream_count - len(unchanged)).pack()
    )
    return True
