"""Schedule groups.

A schedule is kept with the cluster that it targets, but its name is unique in its group. So whoever adds one
rewrites the group's record in the same offer: that excludes a namesake in another cluster, and the group's
deletion.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.pages import Page, page
from api.core.calls import Call, Handler
from api.core.quotas import share_refusal
from cluster import keys, offers
from cluster.records.schedules import Origin, ScheduleGroup
from cluster.state import ClusterState, ScheduleView
from journal.client import OfferRejected
from journal.errors import OfferInvalid
from journal.offers import Delete, Offer, Put, prefix_range

DEFAULT = "default"
GROUPS_MAX = 500
TAGS_MAX = 50
QUOTA_EXCEEDED = "ServiceQuotaExceededException"


class Group(NamedTuple):
    """A group's record, as it was read."""

    record: ScheduleGroup
    revision: int

    def put(self, **changes: Any) -> Offer:
        key, label = keys.schedule_group(self.record.name), f"schedule group {self.record.name}"
        value = replace(self.record, **changes).pack()
        return Offer((Put(key, value),), expect=((key, self.revision),), label=label)


def not_found(what: str) -> ApiError:
    return ApiError("ResourceNotFoundException", f"{what} does not exist.", status=404)


def conflict(what: str) -> ApiError:
    return ApiError("ConflictException", f"{what} already exists.", status=409)


def too_many(what: str) -> ApiError:
    return ApiError(QUOTA_EXCEEDED, f"There can be at most {what}.", status=402)


def name_of(call: Call[Arns]) -> str:
    return str(call.get("Name") or call.get("ResourceArn", "").rpartition("/")[2])


def arn_of(call: Call[Arns], name: str) -> str:
    return call.arns.arn("scheduler", f"schedule-group/{name}")


def page_of(call: Call[Arns]) -> Page:
    return page(call.operation, {name[0].lower() + name[1:]: value for name, value in call.params.items()})


def members(state: ClusterState, group: str | None) -> Iterator[tuple[Origin, ScheduleView]]:
    """Yield the schedules of a group; None: of all groups."""
    for cluster in state.cluster_names():
        for view in state.schedules(cluster).values():
            if (origin := view.schedule.origin) and group in (None, origin.group):
                yield origin, view


async def read(call: Call[Arns], name: str) -> Group:
    """Return a group, once the state is at least as new. Raises ``ApiError``."""
    reply = await call.api.journal.get_many([keys.schedule_group(name)])
    await call.api.live.reached(reply.revision)
    (found,) = reply.records
    if found is None and name != DEFAULT:
        raise not_found(f"Schedule group {name}")
    return (
        Group(ScheduleGroup.unpack(found.value), found.mod) if found else Group(ScheduleGroup(name=name), 0)
    )


async def change(call: Call[Arns], name: str, decide: Callable[[Group], Offer | None]) -> None:
    """Offer what ``decide`` returns, again where another was faster."""
    while offer := decide(await read(call, name)):
        try:
            await call.api.live.reached(await call.api.journal.offer(offer))
        except OfferRejected:
            continue
        except OfferInvalid as error:
            raise invalid(f"The request is too large to be kept: {error}") from None
        return


async def create_schedule_group(call: Call[Arns]) -> Mapping[str, Any]:
    name, token = name_of(call), call.get("ClientToken") or call.new_id()
    new = ScheduleGroup(name=name, token=token, tags=_tags(call, {}), created_at=call.now())
    while name not in (known := await _all(call)):
        if len(known) >= GROUPS_MAX:
            raise too_many(f"{GROUPS_MAX} schedule groups")
        owner = call.api.teams.owner
        if why := share_refusal(owner(name), map(owner, known), GROUPS_MAX, "schedule groups"):
            raise ApiError(QUOTA_EXCEEDED, why, status=402)
        await call.api.journal.offer_many([Group(new, 0).put()])  # who won is read next
    if known[name].token != token:
        raise conflict(f"Schedule group {name}")
    return {"ScheduleGroupArn": arn_of(call, name)}


async def delete_schedule_group(call: Call[Arns]) -> Mapping[str, Any]:
    """Delete a group's schedules, then the group. A call that ran out of time can be repeated."""
    name = name_of(call)
    if name == DEFAULT:
        raise invalid("The default schedule group cannot be deleted.")
    key = keys.schedule_group(name)
    while True:
        group = await read(call, name)
        left = [offers.delete_schedule(view) for _, view in members(call.state, name)]
        last = Offer((Delete(key),), expect=((key, group.revision),), label=f"delete schedule group {name}")
        verdicts = await call.api.journal.offer_many(left or [last])
        if not left and isinstance(verdicts[0], int):
            return {}


async def get_schedule_group(call: Call[Arns]) -> Mapping[str, Any]:
    return _shown(call, (await read(call, name_of(call))).record)


async def list_schedule_groups(call: Call[Arns]) -> Mapping[str, Any]:
    known, asked, prefix = await _all(call), page_of(call), call.get("NamePrefix", "")
    names, token = asked.cut((it for it in sorted(known) if it > asked.after and it.startswith(prefix)), str)
    return {"ScheduleGroups": [_shown(call, known[name]) for name in names], "NextToken": token}


async def list_tags_for_resource(call: Call[Arns]) -> Mapping[str, Any]:
    tags = (await read(call, name_of(call))).record.tags
    return {"Tags": [{"Key": key, "Value": value} for key, value in tags.items()]}


async def change_tags(call: Call[Arns]) -> Mapping[str, Any]:
    await change(call, name_of(call), lambda group: group.put(tags=_tags(call, group.record.tags)))
    return {}


def _tags(call: Call[Arns], before: Mapping[str, str]) -> dict[str, str]:
    tags = {key: value for key, value in before.items() if key not in call.get("TagKeys", [])}
    tags |= {tag["Key"]: tag["Value"] for tag in call.get("Tags", [])}
    if len(tags) > TAGS_MAX:
        raise invalid(f"A schedule group has at most {TAGS_MAX} tags.")
    return tags


async def _all(call: Call[Arns]) -> dict[str, ScheduleGroup]:
    found = await call.api.journal.scan(*prefix_range(keys.SCHEDULE_GROUPS))
    stored = (ScheduleGroup.unpack(record.value) for _, record in found.items)
    return {group.name: group for group in (ScheduleGroup(name=DEFAULT), *stored)}


def _shown(call: Call[Arns], group: ScheduleGroup) -> Mapping[str, Any]:
    return {
        "Arn": arn_of(call, group.name),
        "Name": group.name,
        "State": "ACTIVE",
        "CreationDate": group.created_at,
        "LastModificationDate": group.created_at,
    }


HANDLERS: Mapping[str, Handler[Arns]] = {
    "CreateScheduleGroup": create_schedule_group,
    "DeleteScheduleGroup": delete_schedule_group,
    "GetScheduleGroup": get_schedule_group,
    "ListScheduleGroups": list_schedule_groups,
    "ListTagsForResource": list_tags_for_resource,
    "TagResource": change_tags,
    "UntagResource": change_tags,
}
