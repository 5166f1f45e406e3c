"""Schedule groups.

A schedule is kept with the cluster that it targets, but its name is unique in its group. So whoever adds one
rewrites the group's record in the same offer: that excludes a namesake in another cluster, and the group's
deletion.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from cluster import keys, offers
from cluster.arn import name_in
from cluster.records.schedules import Origin, ScheduleGroup
from cluster.state import ClusterState, ScheduleView
from cluster.update import Table
from journal.offers import Offer
from synod.api.aws import tags
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.core.quotas import share_refusal
from synod.api.scheduler import tokens

DEFAULT = "default"
GROUPS = Table(ScheduleGroup, keys.schedule_group, keys.SCHEDULE_GROUPS)
GROUPS_MAX = 500


class Group(NamedTuple):
    """A group's record, as it was read."""

    record: ScheduleGroup
    revision: int

    def touch(self) -> Offer:
        """Return the offer that rewrites it unchanged, and so conflicts with anyone else who has read it."""
        return GROUPS.offer(self.record.name, self.record, self.revision)


def not_found(what: str) -> ApiError:
    return ApiError("ResourceNotFoundException", f"{what} does not exist.", status=404)


def conflict(what: str) -> ApiError:
    return ApiError("ConflictException", f"{what} already exists.", status=409)


def too_many(message: str) -> ApiError:
    return ApiError("ServiceQuotaExceededException", message, status=402)


def name_of(call: Call[Arns]) -> str:
    arn = call.get("ResourceArn", "")
    return str(call.get("Name") or name_in(arn, "scheduler", "schedule-group/") or arn)


def arn_of(call: Call[Arns], name: str) -> str:
    return call.arns.arn("scheduler", f"schedule-group/{name}")


def members(state: ClusterState, group: str | None) -> Iterator[tuple[Origin, ScheduleView]]:
    """Yield the schedules of a group; None: of all groups."""
    for cluster in state.cluster_names():
        for view in state.schedules(cluster).values():
            if (origin := view.schedule.origin) and group in (None, origin.group):
                yield origin, view


async def read(call: Call[Arns], name: str, table: Table[ScheduleGroup] = GROUPS) -> Group:
    """Return a group, once the state is at least as new. Raises ``ApiError``."""
    record, revision = await table.read(call.api.journal, name)
    await call.api.live.reached(revision)
    return Group(_existing(name, record), revision)


def _existing(name: str, record: ScheduleGroup | None) -> ScheduleGroup:
    if record is None and name != DEFAULT:
        raise not_found(f"Schedule group {name}")
    return record or ScheduleGroup(name=name)


@acts_on("Name Tags(Key Value) ClientToken")
async def create_schedule_group(call: Call[Arns]) -> Mapping[str, Any]:
    name, token = name_of(call), call.get("ClientToken") or call.new_id()
    new = tags.tagged(
        ScheduleGroup(name=name, token=token, created_at=call.now()), call.params, allow_reserved=True
    )
    if name not in (known := await _all(call)):
        owner = call.api.teams.owner
        if why := share_refusal(owner(name), map(owner, known), GROUPS_MAX, "schedule groups"):
            raise too_many(why)
        await GROUPS.create(call.api.journal, name, new, label=f"{call.operation} {name}")
    if (await read(call, name)).record.token != token:
        raise conflict(f"Schedule group {name}")
    return {"ScheduleGroupArn": arn_of(call, name)}


@acts_on("Name ClientToken")
async def delete_schedule_group(call: Call[Arns]) -> None:
    """Delete a group's schedules, then the group. A call that ran out of time can be repeated."""
    name = name_of(call)
    if name == DEFAULT:
        raise invalid("The default schedule group cannot be deleted.")

    async def delete_if_empty() -> Offer | None:
        group = await read(call, name, replace(GROUPS, unreadable=ScheduleGroup(name=name)))
        return None if any(members(call.state, name)) else GROUPS.offer(name, None, group.revision)

    while not await tokens.once(call, delete_if_empty):
        deletions = [offers.delete_schedule(view) for _, view in members(call.state, name)]
        await call.api.journal.offer_many(deletions)
        await call.api.live.latest()


@acts_on("Name")
async def get_schedule_group(call: Call[Arns]) -> Mapping[str, Any]:
    return _shown(call, (await read(call, name_of(call))).record)


@acts_on("NamePrefix MaxResults NextToken")
async def list_schedule_groups(call: Call[Arns]) -> Mapping[str, Any]:
    known = await _all(call)
    names, more = call.paginate(name for name in known if name.startswith(call.get("NamePrefix", "")))
    return {"ScheduleGroups": [_shown(call, known[name]) for name in names], **more}


@acts_on("ResourceArn")
async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    return {"Tags": tags.as_list((await read(call, name_of(call))).record.tags)}


@acts_on("ResourceArn Tags(Key Value) TagKeys", serves="TagResource UntagResource")
async def change_tags(call: Call[Arns]) -> None:
    def tagged(old: ScheduleGroup | None) -> ScheduleGroup:
        return tags.tagged(_existing(name_of(call), old), call.params, allow_reserved=True)

    await GROUPS.update(call.api.journal, name_of(call), tagged, label=f"{call.operation} {name_of(call)}")


async def _all(call: Call[Arns]) -> dict[str, ScheduleGroup]:
    stored = (await call.api.list(GROUPS)).values()
    return {group.name: group for group in (ScheduleGroup(name=DEFAULT), *stored)}


def _shown(call: Call[Arns], group: ScheduleGroup) -> Mapping[str, Any]:
    return {
        "Arn": arn_of(call, group.name),
        "Name": group.name,
        "State": "ACTIVE",
        "CreationDate": group.created_at,
        "LastModificationDate": group.created_at,
    }
