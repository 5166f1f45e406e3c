"""Custom attributes of container instances. Attributes that an agent registered are not changed."""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from cluster import offers
from cluster.fit.strategies import ANY_MACHINE
from cluster.records import Attribute, InstanceSettings, InstanceStatus
from cluster.records.pools import MACHINE_ATTRIBUTE, POOL_ATTRIBUTE
from cluster.state import ClusterState, InstanceView
from journal.offers import Offer
from journal.types import Revision
from synod.api.aws.errors import ApiError
from synod.api.aws.parameters import acts_on
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import invalid, target_not_found
from synod.api.ecs.find import INSTANCES, cluster_of

CHANGED_MAX = 10
INSTANCE_ATTRIBUTES_MAX = 50
"""Custom attributes of one instance. ECS allows 10."""

_NAME = re.compile(r"[A-Za-z0-9_.\-/\\]{1,128}")
_VALUE = re.compile(r"[A-Za-z0-9_.\-/\\:@ ]{0,128}")


class Given(NamedTuple):
    """An attribute that a caller named, and the instance it is of."""

    instance: str
    name: str
    value: str | None


@acts_on("cluster attributes(name value targetType targetId)")
async def put_attributes(call: Call) -> Mapping[str, Any]:
    def put(by_name: dict[str, Attribute], one: Given) -> None:
        if one.value is not None and (not _VALUE.fullmatch(one.value) or one.value != one.value.strip()):
            raise invalid(f"attributes: the value {one.value[:40]!r} of {one.name} is not allowed.")
        _check_membership(call, one)
        by_name[one.name] = Attribute(name=one.name, value=one.value or None)
        if len(by_name) > INSTANCE_ATTRIBUTES_MAX:
            why = f"An instance can have at most {INSTANCE_ATTRIBUTES_MAX} custom attributes."
            raise ApiError("AttributeLimitExceededException", why)

    return await _change(call, put)


@acts_on("cluster attributes(name value targetType targetId)")
async def delete_attributes(call: Call) -> Mapping[str, Any]:
    def delete(by_name: dict[str, Attribute], one: Given) -> None:
        found = by_name.pop(one.name, None)
        if found is None or (one.value is not None and (found.value or "") != one.value):
            raise target_not_found(f"The attribute {one.name} was not found on {one.instance}.")

    return await _change(call, delete)


@acts_on("cluster targetType attributeName attributeValue maxResults nextToken")
async def list_attributes(call: Call) -> Mapping[str, Any]:
    """List attributes of all instances, registered and custom, by instance and name."""
    cluster = cluster_of(call)
    wanted = call.page()
    name, value = call.get("attributeName"), call.get("attributeValue")
    if value is not None and name is None:
        raise invalid("attributeValue needs attributeName.")

    def matching() -> Iterator[Given]:
        for view in call.state.instances(cluster):
            if view.status is InstanceStatus.INACTIVE or view.id < wanted.after.partition(" ")[0]:
                continue
            for one in (Given(view.id, *pair) for pair in sorted(view.attributes.items())):
                fits = (name is None or one.name == name) and (value is None or (one.value or "") == value)
                if fits and _key(one) > wanted.after:
                    yield one

    found, token = wanted.cut(matching(), _key)
    return {"attributes": [_shown(call, cluster, one) for one in found], "nextToken": token}


def _check_membership(call: Call, one: Given) -> None:
    """A host that was joined by hand may be put into a named pool. The rest is for agents to register."""
    if one.name == MACHINE_ATTRIBUTE or (one.name == POOL_ATTRIBUTE and one.value in ANY_MACHINE):
        raise invalid(f"attributes: only an agent can register {one.name}={one.value or ''}.")
    view = INSTANCES.require(call, cluster_of(call), one.instance)
    if one.name == POOL_ATTRIBUTE and MACHINE_ATTRIBUTE in view.attributes:
        raise invalid(f"attributes: {one.name} of {one.instance} cannot be changed: its pool started it.")


def _key(one: Given) -> str:
    return f"{one.instance} {one.name}"


def _given(call: Call, cluster: str, item: Mapping[str, Any]) -> Given:
    name = item.get("name") or ""
    if not _NAME.fullmatch(name):
        raise invalid(f"attributes: {name[:40]!r} is not a valid attribute name.")
    target = item.get("targetId") or ""
    if not target:
        raise invalid("attributes: targetId is required.")
    view = INSTANCES.get(call, cluster, target)
    if view is None or view.status is InstanceStatus.INACTIVE:
        raise target_not_found(f"The target {target[:120]} was not found.")
    return Given(view.id, name, item.get("value"))


async def _change(call: Call, edit: Callable[[dict[str, Attribute], Given], None]) -> Mapping[str, Any]:
    """Apply each of the call's attributes to those of its instance, in one offer: all of them, or none."""
    cluster = cluster_of(call)

    def decide(_: ClusterState) -> tuple[Offer | None, list[Given]]:
        given = [_given(call, cluster, item) for item in call.limited("attributes", CHANGED_MAX)]
        changes = []
        for instance in sorted({one.instance for one in given}):
            view = INSTANCES.require(call, cluster, instance)
            by_name = {attribute.name: attribute for attribute in settings_of(view).attributes}
            for one in given:
                if one.instance == instance:
                    edit(by_name, one)
            attributes = tuple(by_name[name] for name in sorted(by_name))
            if offer := changing_settings(view, replace(settings_of(view), attributes=attributes)):
                changes.append(offer)
        return offers.together(*changes) if changes else None, given

    return {"attributes": [_shown(call, cluster, one) for one in await call.change(decide)]}


def settings_of(view: InstanceView) -> InstanceSettings:
    return view.settings.record if view.settings else InstanceSettings()


def changing_settings(view: InstanceView, new: InstanceSettings) -> Offer | None:
    """Return the offer that replaces an instance's settings; None if they are the same."""
    if view.registration is None or new == settings_of(view):
        return None
    revision = view.settings.revision if view.settings else Revision(0)
    return offers.change_settings(
        view.cluster, view.id, new, revision, registration=view.registration.revision
    )


def _shown(call: Call, cluster: str, one: Given) -> dict[str, Any]:
    return {
        "name": one.name,
        "value": one.value or None,
        "targetType": "container-instance",
        "targetId": call.arns.instance(cluster, one.instance),
    }
