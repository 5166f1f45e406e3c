"""Log groups: those that were created, and those that exist because tasks write to them."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from typing import Any

from agent.client.logs import LogReader
from agent.logs.kept import Kept
from agent.logs.store import PUSHED
from cluster import keys
from cluster.arn import name_in
from cluster.controller.scan import Page, Scan
from cluster.records import InstanceStatus
from cluster.records.events import readable
from cluster.records.logs import GroupRules, LogGroup, LogGroupDeletion, without_prefix
from cluster.records.protections import Protection
from cluster.state import ClusterState, InstanceView
from cluster.update import transact
from journal.client.transactions import Transaction
from journal.offers import Delete, Offer, prefix_range
from journal.security.access import find_access
from synod.api.auth.policy.needs import Need
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Api, Call
from synod.api.logs.agents import LogAgents
from synod.api.logs.contents import GROUPS, Contents, pushed_streams, read_groups
from synod.api.logs.streams import LogStream, families_of

PAGE_MAX, LIST_PAGE_MAX = 50, 1_000
_UNSUPPORTED_FILTERS = "dataSources fieldIndexNames logGroupTags"
STANDARD = "STANDARD"
_NO_KMS = {"kmsKeyId": Protection.KMS}
DELETION_KEPT_S = 31 * 24 * 3600
"""At least. Then a record goes once every agent is connected, and so has erased the lines."""
ERASED_S = 600
"""How long an agent that has returned gets to read the deletions."""
RETENTION_DAYS = (
    *(1, 3, 5, 7, 14, 30, 60, 90, 120, 150, 180, 365, 400, 545, 731),
    *(1096, 1827, 2192, 2557, 2922, 3288, 3653),
)


def not_found(what: str = "group") -> ApiError:
    return ApiError("ResourceNotFoundException", f"The specified log {what} does not exist.")


def name_of(call: Call[Arns]) -> str:
    """Return the group that a call names, by its name or ARN. Raises ``ApiError``."""
    name = call.get("logGroupName", "")
    identifier = call.get("logGroupIdentifier") or call.get("resourceArn", "")
    if bool(name) is bool(identifier):
        raise invalid("Exactly one of logGroupName and logGroupIdentifier must be specified.")
    return str(name or _named_by(identifier))


def _named_by(identifier: str) -> str:
    return (name_in(identifier, "logs", "log-group:") or identifier).removesuffix(":*")


def owner_of(api: Api, group: str) -> str:
    """Return the team that a group is named after; "": none."""
    team = api.teams.owner(without_prefix(group))
    return api.teams.owner(without_prefix(group, team))  # not every team has every prefix


def need_on(call: Call[Arns], stream: str = "", *, group: str = "") -> Need:
    """Return the permission for a call on its group, or on one stream of it."""
    resource = f"log-group:{group or name_of(call)}:log-stream:{stream}"
    return Need(f"logs:{call.operation}", call.arns.arn("logs", resource), checks_streams=True)


def reader_of(call: Call[Arns]) -> LogAgents:
    """Return what asks agents, as whom this process speaks to nodes."""
    own = call.api.journal.credentials
    return LogAgents(access=find_access(own) if own is not None else None, teams=call.api.teams.names)


async def require(call: Call[Arns], name: str, reader: LogReader) -> None:
    """Raise ``ApiError`` unless a group exists. The lines of one whose record is invalid can be read."""
    if not await call.api.journal.get(keys.log_group(name)):
        await _implicit(call, name, reader)


async def _implicit(call: Call[Arns], name: str, reader: LogReader | None = None) -> LogGroup:
    """Return a group without a record. It exists while a task writes to it, or an agent keeps a stream."""
    contents = await Contents.of(call, name)
    if not contents.has_writer(families_of(call.state).get(name, set())):
        async with nullcontext(reader) if reader else reader_of(call) as agents:
            if not contents.stored(await agents.kept(call.state, name)):
                raise not_found()
    return LogGroup(log_group_name=name)


@acts_on("logGroupName tags deletionProtectionEnabled", stored="logGroupClass", unenforced=_NO_KMS)
async def create_log_group(call: Call[Arns]) -> None:
    name = call.get("logGroupName", "")
    record = LogGroup(
        log_group_name=name,
        creation_time=call.now(),
        tags=_tagged(call, {}),
        deletion_protection_enabled=call.get("deletionProtectionEnabled"),
        log_group_class=call.get("logGroupClass", ""),
        kms_key_id=call.get("kmsKeyId", ""),
    )
    if not await GROUPS.create(call.api.journal, name, record, label=call.operation):
        raise ApiError("ResourceAlreadyExistsException", "The specified log group already exists")


@acts_on("logGroupName retentionInDays")
async def put_retention_policy(call: Call[Arns]) -> None:
    """Set how long agents keep the lines of a group."""
    days = call.get("retentionInDays")
    if days not in RETENTION_DAYS:
        raise invalid(f"retentionInDays must be one of {', '.join(map(str, RETENTION_DAYS))}.")
    await update_group(call, lambda group: replace(group, retention_in_days=days))


@acts_on("logGroupName")
async def delete_retention_policy(call: Call[Arns]) -> None:
    await update_group(call, lambda group: replace(group, retention_in_days=None))


@acts_on("logGroupIdentifier deletionProtectionEnabled")
async def put_log_group_deletion_protection(call: Call[Arns]) -> None:
    is_enabled = call.get("deletionProtectionEnabled")
    await update_group(call, lambda group: replace(group, deletion_protection_enabled=is_enabled))


@acts_on(
    "resourceArn logGroupName tags tagKeys", serves="TagResource UntagResource TagLogGroup UntagLogGroup"
)
async def change_tags(call: Call[Arns]) -> None:
    await update_group(call, lambda group: replace(group, tags=_tagged(call, group.tags)))


def _tagged(call: Call[Arns], before: Mapping[str, str]) -> Mapping[str, str]:
    if call.operation == "UntagLogGroup":  # its `tags` is a list of keys
        return tags.merge(before, removed=call.get("tags"))
    return tags.merge(before, call.get("tags", {}), call.get("tagKeys", ()), allow_reserved=True)


@acts_on("resourceArn logGroupName", serves="ListTagsForResource ListTagsLogGroup")
async def list_tags(call: Call[Arns]) -> Mapping[str, Any]:
    name = name_of(call)
    return {"tags": (await GROUPS.get(call.api.journal, name) or await _implicit(call, name)).tags}


@acts_on(
    "logGroupName",
    unenforced=_NO_KMS,
    refused="resourceIdentifier",
    serves="AssociateKmsKey DisassociateKmsKey",
)
async def change_kms_key(call: Call[Arns]) -> None:
    if call.get("resourceIdentifier"):
        raise invalid("resourceIdentifier is not supported: use logGroupName.")
    await update_group(call, lambda group: replace(group, kms_key_id=call.get("kmsKeyId", "")))


async def record_of(call: Call[Arns], transaction: Transaction) -> LogGroup:
    """Return the record of the call's group; a new one if it exists only because tasks write to it."""
    name = name_of(call)
    return await GROUPS.get(transaction, name) or replace(
        await _implicit(call, name), creation_time=call.now()
    )


async def update_group(call: Call[Arns], change: Callable[[LogGroup], LogGroup]) -> None:
    async def update(transaction: Transaction) -> None:
        changed = change(await record_of(call, transaction))
        await GROUPS.update(transaction, name_of(call), lambda _: changed)

    await transact(call.api.journal, update, call.operation)


def check_unprotected(group: LogGroup) -> None:
    if group.deletion_protection_enabled:
        why = f"Log group {group.log_group_name} has deletion protection enabled."
        raise invalid(f"{why} Disable it with PutLogGroupDeletionProtection.")


@acts_on("logGroupName")
async def delete_log_group(call: Call[Arns]) -> None:
    """Delete a group with its lines. A task that still runs creates it again, empty."""
    name = name_of(call)

    async def delete(transaction: Transaction) -> None:
        check_unprotected(group := await record_of(call, transaction))
        if group.stream_count:
            transaction.delete_range(*prefix_range(pushed_streams(name).prefix))
        await GROUPS.delete(transaction, name)
        transaction.put(
            keys.log_group_deletion(name), LogGroupDeletion(name=name, deleted_at=call.now()).pack()
        )

    await transact(call.api.journal, delete, call.operation)


class Deletions(Scan):
    """Deletes the old records of deletions."""

    name = "log-deletions"

    def __init__(self, interval_s: float, state: Callable[[], ClusterState]) -> None:
        super().__init__(keys.LOG_GROUPS, interval_s)
        self._state = state

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        state = self._state()
        views = (view for cluster in state.cluster_names() for view in state.instances(cluster))
        for view in (it for it in views if it.record.logs and it.status is not InstanceStatus.INACTIVE):
            if view.alive is None or view.alive.record.connected_at > now - ERASED_S:
                return {}
        return {
            key: Offer((Delete(key),), expect=((key, item.mod),), label="forget a log deletion")
            for key, item in page
            if (deletion := readable(LogGroupDeletion, item.value))
            and deletion.deleted_at < now - DELETION_KEPT_S
        }


@acts_on(
    "logGroupNamePrefix logGroupNamePattern logGroupIdentifiers logGroupClass"
    " includeLinkedAccounts accountIdentifiers limit nextToken"
)
async def describe_log_groups(call: Call[Arns]) -> Mapping[str, Any]:
    shown, more = await _listing(call, _name_filter(call), PAGE_MAX)
    return {"logGroups": shown, **more}


@acts_on(
    "logGroupNamePattern logGroupClass includeLinkedAccounts accountIdentifiers limit nextToken",
    refused=_UNSUPPORTED_FILTERS,
)
async def list_log_groups(call: Call[Arns]) -> Mapping[str, Any]:
    """Its pattern is alternatives, each a part of the name or a ``^prefix``."""
    for name in call.given(*_UNSUPPORTED_FILTERS.split()):
        raise invalid(f"{name} is not supported: use logGroupNamePattern.")
    parts = call.get("logGroupNamePattern", "").split("|")
    shown, more = await _listing(call, lambda name: any(it in f"^{name}" for it in parts), LIST_PAGE_MAX)
    summary = ("logGroupName", "logGroupArn", "logGroupClass")
    return {"logGroups": [{name: group[name] for name in summary} for group in shown], **more}


async def _listing(
    call: Call[Arns], fits: Callable[[str], bool], most: int
) -> tuple[list[dict[str, Any]], Mapping[str, Any]]:
    """Return a page of groups by name, including those without a record, and its token."""
    accounts = call.get("includeLinkedAccounts") and call.get("accountIdentifiers")
    if accounts and call.arns.account not in accounts:
        return [], {}
    records, deleted = await read_groups(call.api.journal)
    families, kept = families_of(call.state), defaultdict[str, list[tuple[InstanceView, Kept]]](list)
    async with reader_of(call) as reader:
        has_pushed = any(record.stream_count for record in records.values())
        for instance, stream in await reader.kept(call.state, pushed_too=has_pushed):
            kept[stream.group].append((instance, stream))

    def contents(group: LogGroup) -> Contents:
        name = group.log_group_name
        return Contents(call, name, GroupRules(group.retention_in_days, deleted.get(name, 0)))

    def stored(group: LogGroup) -> list[LogStream]:
        return contents(group).stored(kept.get(group.log_group_name, ()))

    def size(group: LogGroup) -> int:
        pushed = sum(it.size for _, it in kept.get(group.log_group_name, ()) if it.container == PUSHED)
        return sum(stream.size for stream in stored(group)) + (pushed if group.stream_count else 0)

    def is_listed(group: LogGroup) -> bool:
        name = group.log_group_name
        exists = name in records or stored(group) or contents(group).has_writer(families.get(name, set()))
        return bool(exists) and _is_of_class(group, call.get("logGroupClass"))

    names = filter(fits, {*records, *families, *kept})
    groups = (records.get(name) or LogGroup(log_group_name=name) for name in names)
    shown, more = call.paginate(
        groups, lambda group: group.log_group_name, keep=is_listed, most=most, usual=PAGE_MAX
    )
    return [_group(call, it, size(it)) for it in shown], more


def _name_filter(call: Call[Arns]) -> Callable[[str], bool]:
    prefix, part = call.get("logGroupNamePrefix", ""), call.get("logGroupNamePattern", "")
    names = {_named_by(identifier) for identifier in call.get("logGroupIdentifiers", ())}
    if prefix and part:
        raise invalid("LogGroup name prefix and LogGroup name pattern are mutually exclusive parameters.")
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
        "metricFilterCount": len(record.filters),
        "arn": f"{arn}:*",
        "storedBytes": size,
        "logGroupClass": record.log_group_class or STANDARD,
        "deletionProtectionEnabled": bool(record.deletion_protection_enabled),
        "logGroupArn": arn,
        "kmsKeyId": record.kms_key_id or None,
    }
