"""Creates and deletes log streams, and puts log events. The journal records which agents store them."""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import trio

from agent.client.logs import LogsAway
from agent.logs.pushed import Push
from cluster.kinds import Kind
from cluster.records.logs import LogGroup, PushedStream
from cluster.state import InstanceView
from cluster.update import transact
from journal.client.transactions import Transaction
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid, server
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Api, Call
from synod.api.logs import batches, homes, unused
from synod.api.logs.contents import GROUPS, Contents, pushed_streams, read_groups
from synod.api.logs.groups import check_unprotected, not_found, owner_of, reader_of, record_of, require
from synod.api.logs.streams import find_stream

STREAMS_MAX = 10_000
"""Of one group, besides those of tasks."""
TEAM_STREAMS_MAX = 20_000
"""Of all groups of one team. Each API process that races for the last one may get it."""
TERRAFORM = "terraform-provider-aws/"
"""In the User-Agent of the AWS provider, also under OpenTofu."""
MACHINES_TRIED_MAX = 32
_ENDS_WITH_ID = re.compile(r"(.*/|[0-9a-f]{32})[0-9a-f]{32}", re.DOTALL)


@acts_on("logGroupName logStreamName")
async def create_log_stream(call: Call[Arns]) -> None:
    group, name = call.get("logGroupName"), call.get("logStreamName")
    exists = ApiError("ResourceAlreadyExistsException", "The specified log stream already exists")
    if {":", "*"} & set(name):
        raise invalid("logStreamName cannot contain ':' or '*'.")
    if await _is_of_task(call):
        raise exists

    async def create(transaction: Transaction) -> _Full | None:
        record, old = await record_of(call, transaction), await pushed_streams(group).get(transaction, name)
        if old and old.is_in(record):
            raise exists
        if full := await _limit_reached(call.api, record):
            return full
        new = PushedStream(
            name=name,
            id=call.new_id(),
            created_at=call.now(),
            group_created_at=record.creation_time,
            is_managed=TERRAFORM in call.user_agent,
        )
        transaction.put(Kind.LOG_STREAM.key(group, name), new.pack())
        transaction.put(GROUPS.key(group), replace(record, stream_count=record.stream_count + 1).pack())
        return None

    async with _turn(call):
        while full := await transact(call.api.journal, create, call.operation):
            if not await unused.make_room(call, full.groups):
                advice = "use DeleteLogStream, or a shorter retention"
                raise ApiError("LimitExceededException", f"{full.why}, and none is unused: {advice}.")


class _Full(NamedTuple):
    why: str
    groups: list[LogGroup]
    """Whose streams count against the limit, the largest first."""


async def _limit_reached(api: Api, group: LogGroup) -> _Full | None:
    if group.stream_count >= STREAMS_MAX:
        return _Full(f"A log group can have at most {STREAMS_MAX} created streams", [group])
    if team := owner_of(api, group.log_group_name):
        records, _ = await read_groups(api.journal)
        own = [record for name, record in records.items() if owner_of(api, name) == team]
        if sum(record.stream_count for record in own) >= TEAM_STREAMS_MAX:
            why = f"The log groups of team {team} can have at most {TEAM_STREAMS_MAX} created streams"
            return _Full(why, sorted(own, key=lambda record: -record.stream_count))
    return None


@acts_on("logGroupName logStreamName")
async def delete_log_stream(call: Call[Arns]) -> None:
    """Delete a stream. Agents erase its events when they see that its record is gone."""
    group, name = call.get("logGroupName"), call.get("logStreamName")

    async def delete(transaction: Transaction) -> bool:
        record, old = await GROUPS.get(transaction, group), await pushed_streams(group).get(transaction, name)
        if record is None or old is None or not old.is_in(record):
            return False
        check_unprotected(record)
        transaction.delete(Kind.LOG_STREAM.key(group, name))
        transaction.put(GROUPS.key(group), replace(record, stream_count=record.stream_count - 1).pack())
        return True

    async with _turn(call):
        existed = await transact(call.api.journal, delete, call.operation)
    if not existed:
        raise await _missing(call)


def _locks(_api: Api) -> WeakValueDictionary[str, trio.Lock]:
    return WeakValueDictionary()


def _turn(call: Call[Arns]) -> trio.Lock:
    """Workers that start together would all conflict on their group's count, so they queue, by team."""
    group = call.get("logGroupName")
    return call.api.local(_locks).setdefault(owner_of(call.api, group) or group, trio.Lock())


@acts_on(
    "logGroupName logStreamName logEvents(timestamp message)",
    ignored={"sequenceToken": "AWS ignores it too", "entity": "there is no Application Signals"},
)
async def put_log_events(call: Call[Arns]) -> Mapping[str, Any]:
    """Store events on an agent's disk. Few batches write to the journal: see ``_part_on``."""
    contents = await Contents.of(call, call.get("logGroupName"))
    # Agents erase what a group received before its last deletion, whose clock may have been ahead.
    now_ms = max(round(call.now() * 1000), contents.rules.deleted_ms)
    events, rejected = batches.admit(call.get("logEvents"), now_ms, contents.rules.days)
    stream = await contents.pushed(call.get("logStreamName"))
    if stream is None:
        raise await _missing(call)
    if events:
        await _store(call, stream, Push(contents.group, stream.name, now_ms, events))
    return {"nextSequenceToken": f"{now_ms:056d}", "rejectedLogEventsInfo": rejected or None}


async def _store(call: Call[Arns], stream: PushedStream, push: Push) -> None:
    why = "no agent is connected that may keep this group's logs"
    machines = homes.candidates(call.state, call.api.teams.names(), push.group, stream)
    async with reader_of(call) as agents:
        for machine in machines[:MACHINES_TRIED_MAX]:
            try:
                await agents.probe(machine)
                await agents.push(machine, await _part_on(call, stream, machine, push), push)
            except LogsAway as away:
                why = str(away)
            else:
                return
    raise server(f"The events cannot be stored: {why}.")


async def _part_on(call: Call[Arns], stream: PushedStream, machine: InstanceView, push: Push) -> str:
    """Return the id of a stream's part on a machine. It is recorded first, so readers find its events.

    So is, every few hours, that the stream is in use.
    """

    def decide(now: PushedStream | None) -> PushedStream:
        if now is None or now.id != stream.id:
            raise not_found("stream")
        return homes.with_part(call.state, replace(now, written_at=call.now()), machine, push.ingested_ms)

    part = stream.part_on(machine.cluster, machine.id)
    if part is None or stream.used_at < call.now() - unused.RENEW_S:
        new = await pushed_streams(push.group).update(
            call.api.journal, stream.name, decide, label=call.operation
        )
        part = new.part_on(machine.cluster, machine.id) if new else None
    if part is None:
        raise LogsAway(f"a stream can be on at most {homes.PARTS_MAX} machines")
    return stream.part_id(part)


async def _is_of_task(call: Call[Arns]) -> bool:
    """Say whether the call's stream is a task's. Agents are asked only if its name looks like one."""
    group, name = call.get("logGroupName"), call.get("logStreamName")
    if not _ENDS_WITH_ID.fullmatch(name) and not find_stream(call.state, group, name):
        return False
    async with reader_of(call) as reader:
        stream = await (await Contents.of(call, group)).stream(reader, name)
    return stream is not None and not stream.is_pushed


async def _missing(call: Call[Arns]) -> ApiError:
    """Return why the call's stream has no record. Libraries create whichever the error names."""
    if await _is_of_task(call):
        return invalid(
            f"{call.operation} is not supported for a task's stream, only for one from CreateLogStream."
        )
    async with reader_of(call) as reader:
        await require(call, call.get("logGroupName"), reader)
    return not_found("stream")
