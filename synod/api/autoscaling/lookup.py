"""Resolves the service of a request or those of a listing; all changes to their scaling go through here."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol

from cluster.autoscaling.scaling import Scaled, all_scaled, put_scaling, scaled
from cluster.codec import RecordInvalid
from cluster.records.scaling import Scaling
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer
from synod.api.auth.policy.charging import check_service_change
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid, shortened, translate
from synod.api.core import calls
from synod.api.ecs.rights import on_service

Call = calls.Call[Arns]

NAMESPACE, DIMENSION = "ecs", "ecs:service:DesiredCount"
TARGET = "ServiceNamespace ResourceId ScalableDimension"
"""The parameters that name a scalable target."""
LISTED_MAX = 50

_RESOURCE = re.compile(r"service/([A-Za-z0-9_-]{1,255})/([A-Za-z0-9_-]{1,255})")


class Named(Protocol):
    @property
    def name(self) -> str: ...


def service_of(call: Call) -> tuple[str, str]:
    """Return the cluster and the name of the service that a call names. Raises ``ApiError``."""
    if (found := _RESOURCE.fullmatch(call.get("ResourceId", ""))) is None:
        raise invalid(
            f"Expected the ResourceId service/CLUSTER/SERVICE, got {shortened(call.get('ResourceId'))}."
        )
    return found[1], found[2]


def check_kind(call: Call) -> None:
    if not _is_about_services(call):
        raise invalid(f"Only the namespace {NAMESPACE} with the dimension {DIMENSION} is supported.")


def _is_about_services(call: Call) -> bool:
    return (call.get("ServiceNamespace"), call.get("ScalableDimension", DIMENSION)) == (NAMESPACE, DIMENSION)


def require(call: Call, state: ClusterState) -> Scaled:
    """Return the target that a call names. Raises ``ApiError``."""
    check_kind(call)
    if (found := scaled(state, *service_of(call))) is None:
        raise not_found(f"No scalable target is registered for {call.get('ResourceId')}.")
    return found


def tagged_by(call: Call, state: ClusterState) -> Scaled | None:
    """Return the target of the call's ``ResourceARN``."""
    last = call.get("ResourceARN").rpartition(":scalable-target/")[2]
    return next((it for it in all_scaled(state) if it.scaling.id == last), None)


def listed(call: Call) -> Iterator[Scaled]:
    """Yield the targets that a listing asks for, of the services that the caller may describe."""
    wanted = set(call.get("ResourceIds", []) or call.given("ResourceId").values())
    for it in all_scaled(call.state) if _is_about_services(call) else ():
        need = on_service(call.arns, "DescribeServices", it.view.cluster, it.view.name)
        if (not wanted or resource_id(it) in wanted) and call.who.may(need):
            yield it


def page_of[N: Named](
    call: Call, parts: Callable[[Scaling], Iterable[N]], names: Sequence[str]
) -> tuple[list[tuple[Scaled, N]], dict[str, str | None]]:
    """Return a page of the policies or scheduled actions that have one of ``names``, if any are given."""
    pairs = (
        (it, part) for it in listed(call) for part in parts(it.scaling) if not names or part.name in names
    )
    return call.paginate(pairs, lambda pair: f"{resource_id(pair[0])} {pair[1].name}", most=LISTED_MAX)


def resource_id(of: Scaled) -> str:
    return f"service/{of.view.cluster}/{of.view.name}"


def identity(of: Scaled) -> dict[str, str]:
    """Return the members by which a response names a target."""
    return {"ServiceNamespace": NAMESPACE, "ResourceId": resource_id(of), "ScalableDimension": DIMENSION}


def target_arn(arns: Arns, scaling: Scaling | None) -> str:
    return arns.arn("application-autoscaling", f"scalable-target/{scaling.id if scaling else '*'}")


def write(call: Call, state: ClusterState, view: ServiceView, scaling: Scaling) -> Offer:
    """Return the offer that stores a service's scaling. Raises ``ApiError``."""
    if call.operation.startswith(("Put", "Register")):
        check_service_change(call.who, view.cluster, view.service)
    with translate(RecordInvalid, invalid, "Invalid request: {}."):
        return put_scaling(state, view, scaling)


async def change(call: Call, edit: Callable[[Scaling], Scaling]) -> Scaled:
    """Replace the scaling of the call's target by ``edit`` of it; return the target as it was."""

    def decide(state: ClusterState) -> tuple[Offer, Scaled]:
        old = require(call, state)
        return write(call, state, old.view, edit(old.scaling)), old

    return await call.change(decide)


def by_name[N: Named](parts: Iterable[N], name: str) -> N | None:
    return next((part for part in parts if part.name == name), None)


def with_part[N: Named](parts: Sequence[N], new: N, most: int, what: str) -> tuple[N, ...]:
    """Return policies or scheduled actions with ``new`` in place of its namesake. Raises ``ApiError``."""
    if by_name(parts, new.name):
        return tuple(new if part.name == new.name else part for part in parts)
    if len(parts) >= most:
        raise ApiError("LimitExceededException", f"A scalable target can have at most {most} {what}.")
    return *parts, new


def without_part[N: Named](parts: Sequence[N], name: str, what: str) -> tuple[N, ...]:
    if by_name(parts, name) is None:
        raise not_found(f"The target has no {what} named {shortened(name)}.")
    return tuple(part for part in parts if part.name != name)


def not_found(message: str) -> ApiError:
    return ApiError("ObjectNotFoundException", message)
