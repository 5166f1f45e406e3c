"""Log groups: those that people made, and those that tasks write to."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import Any

from agent.client.logs import LogReader
from agent.logs.archive import Kept
from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.pages import page
from api.core.calls import CHANGES_MAX, Call, Handler
from api.logs.contents import Contents
from api.logs.streams import families_of
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.records.logs import GroupRules, LogGroup, LogGroupDeletion
from cluster.state import InstanceView
from journal.client import OfferRejected
from journal.offers import Delete, Mutation, Offer, Put, prefix_range
from journal.security.access import find_access
from journal.types import Revision

PAGE_MAX = 50
STANDARD = "STANDARD"
DELETION_KEPT_S = 31 * 24 * 3600
"""An agent that is away for longer does not hear of a deletion; by default the lines have expired by then."""
FORGOTTEN_MAX = 100
RETENTION_DAYS = (
    *(1, 3, 5, 7, 14, 30, 60, 90, 120, 150, 180, 365, 400, 545, 731),
    *(1096, 1827, 2192, 2557, 2922, 3288, 3653),
)


def not_found(what: str = "group") -> ApiError:
    return ApiError("ResourceNotFoundException", f"The specified log {what} does not exist.")


def name_of(call: Call[Arns]) -> str:
    """Return the group that a call names, by its name or ARN. Raises ``ApiError``."""
    name, identifier = call.get("logGroupName", ""), call.get("logGroupIdentifier", "")
    if bool(name) is bool(identifier):
        raise invalid("Exactly one of logGroupName and logGroupIdentifier must be specified.")
    return str(name or _named_by(identifier))


def _named_by(identifier: str) -> str:
    return identifier.rpartition(":log-group:")[2].removesuffix(":*")


def reader_of(call: Call[Arns]) -> LogReader:
    """Return what asks agents, as whom this process speaks to nodes."""
    own = call.api.journal.credentials
    return LogReader(access=find_access(own) if own is not None else None)


async def find(call: Call[Arns], name: str, reader: LogReader | None = None) -> tuple[LogGroup, Revision]:
    """Return a group, and the revision of its record: 0 where it has none. Raises ``ApiError``.

    One that nobody created exists while a task writes to it, or a stream of it is kept.
    """
    at = await call.api.journal.get(keys.log_group(name))
    if at is not None and at.value is not None:
        return LogGroup.unpack(at.value), at.mod
    contents = await Contents.of(call, name)
    if not contents.has_writer(families_of(call.state).get(name, set())):
        async with nullcontext(reader) if reader else reader_of(call) as asked:
            if not contents.stored(await asked.kept(call.state, name)):
                raise not_found()
    return LogGroup(log_group_name=name), Revision(0)


async def create_log_group(call: Call[Arns]) -> Mapping[str, Any]:
    name = call.get("logGroupName", "")
    if call.get("kmsKeyId"):
        raise invalid("kmsKeyId is not supported: logs are stored unencrypted on the machine of their task.")
    record = LogGroup(
        log_group_name=name,
        creation_time=call.now(),
        tags=call.get("tags", {}),
        deletion_protection_enabled=call.get("deletionProtectionEnabled"),
        log_group_class=call.get("logGroupClass", ""),
    )
    key = keys.log_group(name)
    offer = Offer((Put(key, record.pack()),), expect=((key, Revision(0)),), label="CreateLogGroup")
    try:
        await call.api.journal.offer(offer)
    except OfferRejected:
        raise ApiError("ResourceAlreadyExistsException", "The specified log group already exists") from None
    return {}


async def put_retention_policy(call: Call[Arns]) -> Mapping[str, Any]:
    """Set how long agents keep the lines of a group."""
    days = call.get("retentionInDays")
    if days not in RETENTION_DAYS:
        raise invalid(f"retentionInDays must be one of {', '.join(map(str, RETENTION_DAYS))}.")
    return await _set(call, retention_in_days=days)


async def delete_retention_policy(call: Call[Arns]) -> Mapping[str, Any]:
    return await _set(call, retention_in_days=None)


async def put_deletion_protection(call: Call[Arns]) -> Mapping[str, Any]:
    return await _set(call, deletion_protection_enabled=call.get("deletionProtectionEnabled"))


async def _set(call: Call[Arns], **fields: Any) -> Mapping[str, Any]:
    def put(key: bytes, record: LogGroup) -> list[Mutation]:
        return [Put(key, replace(record, creation_time=record.creation_time or call.now(), **fields).pack())]

    return await _change(call, put)


async def delete_log_group(call: Call[Arns]) -> Mapping[str, Any]:
    """Delete a group with its lines. A task that still runs begins it again, empty."""

    def delete(key: bytes, record: LogGroup) -> list[Mutation]:
        name = record.log_group_name
        if record.deletion_protection_enabled:
            why = f"Log group {name} has deletion protection enabled."
            raise invalid(f"{why} Disable it with PutLogGroupDeletionProtection.")
        deletion = LogGroupDeletion(name=name, deleted_at=call.now())
        return [Delete(key), Put(keys.log_group_deletion(name), deletion.pack())]

    await _change(call, delete)
    await _forget_deletions(call)
    return {}


async def _forget_deletions(call: Call[Arns]) -> None:
    """Remove old records of deletions, so that they do not accumulate with each new one."""
    old = []
    for key, item in (await call.api.journal.scan(*prefix_range(keys.LOG_GROUPS))).items:
        with suppress(RecordInvalid):
            if LogGroupDeletion.unpack(item.value).deleted_at < call.now() - DELETION_KEPT_S:
                old.append((key, item.mod))
    if old := old[:FORGOTTEN_MAX]:
        offer = Offer(tuple(Delete(key) for key, _ in old), expect=tuple(old), label="forget log deletions")
        with suppress(OfferRejected):  # the next deletion does it
            await call.api.journal.offer(offer)


async def _change(call: Call[Arns], change: Callable[[bytes, LogGroup], list[Mutation]]) -> Mapping[str, Any]:
    name = name_of(call)
    key = keys.log_group(name)
    for _ in range(CHANGES_MAX):
        record, revision = await find(call, name)
        offer = Offer(tuple(change(key, record)), expect=((key, revision),), label=call.operation)
        try:
            await call.api.journal.offer(offer)
        except OfferRejected:
            continue  # somebody else was faster
        return {}
    raise ApiError("OperationAbortedException", "Multiple concurrent requests to update the same resource.")


async def describe_log_groups(call: Call[Arns]) -> Mapping[str, Any]:
    """List groups by name, also those that nobody made (``find``)."""
    asked = {**call.params, "maxResults": call.params.get("limit")}
    asked.pop("limit", None)
    wanted = page(call.operation, asked, most=PAGE_MAX, usual=PAGE_MAX)
    fits = _name_filter(call)
    records: dict[str, LogGroup] = {}
    deleted: dict[str, int] = {}
    for key, item in (await call.api.journal.scan(*prefix_range(keys.LOG_GROUPS))).items:
        with suppress(RecordInvalid):  # it counts as absent, as every such record does
            if key.endswith(keys.LOG_GROUP_DELETED):
                deletion = LogGroupDeletion.unpack(item.value)
                deleted[deletion.name] = round(deletion.deleted_at * 1000)
            else:
                record = LogGroup.unpack(item.value)
                records[record.log_group_name] = record
    families, kept = families_of(call.state), defaultdict[str, list[tuple[InstanceView, Kept]]](list)
    async with reader_of(call) as reader:
        for instance, stream in await reader.kept(call.state):
            kept[stream.group].append((instance, stream))

    def groups() -> Iterator[dict[str, Any]]:
        for name in sorted(
            name for name in {*records, *families, *kept} if name > wanted.after and fits(name)
        ):
            record = records.get(name) or LogGroup(log_group_name=name)
            contents = Contents(call, name, GroupRules(record.retention_in_days, deleted.get(name, 0)))
            stored = contents.stored(kept.get(name, ()))
            exists = name in records or stored or contents.has_writer(families.get(name, set()))
            if exists and _is_of_class(record, call.get("logGroupClass")):
                yield _group(call, record, sum(stream.size for stream in stored))

    shown, token = wanted.cut(groups(), lambda group: group["logGroupName"])
    return {"logGroups": shown, "nextToken": token}


def _name_filter(call: Call[Arns]) -> Callable[[str], bool]:
    prefix, part = call.get("logGroupNamePrefix", ""), call.get("logGroupNamePattern", "")
    names = {_named_by(identifier) for identifier in call.get("logGroupIdentifiers", ())}
    if prefix and part:
        raise invalid("LogGroup name prefix and LogGroup name pattern are mutually exclusive parameters.")
    if names and (prefix or part or call.get("logGroupClass")):
        raise invalid("logGroupIdentifiers cannot be combined with a name prefix, a name pattern or a class.")
    return lambda name: name.startswith(prefix) and part in name and (not names or name in names)


def _is_of_class(record: LogGroup, wanted: str | None) -> bool:
    has = record.log_group_class or STANDARD
    return wanted in (None, has) or {wanted, has} == {"INFREQUENT_ACCESS", "ESSENTIALS"}


def _group(call: Call[Arns], record: LogGroup, size: int) -> dict[str, Any]:
    arn = call.arns.arn("logs", f"log-group:{record.log_group_name}")
    return {
        "logGroupName": record.log_group_name,
        "creationTime": round(record.creation_time * 1000),
        "retentionInDays": record.retention_in_days,
        "metricFilterCount": 0,
        "arn": f"{arn}:*",
        "storedBytes": size,
        "logGroupClass": record.log_group_class or STANDARD,
        "deletionProtectionEnabled": bool(record.deletion_protection_enabled),
        "logGroupArn": arn,
    }


HANDLERS: Mapping[str, Handler[Arns]] = {
    "CreateLogGroup": create_log_group,
    "DeleteLogGroup": delete_log_group,
    "DeleteRetentionPolicy": delete_retention_policy,
    "DescribeLogGroups": describe_log_groups,
    "PutLogGroupDeletionProtection": put_deletion_protection,
    "PutRetentionPolicy": put_retention_policy,
}
