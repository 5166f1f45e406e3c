"""The single write path for network resources.

Each change is conditional on all of the network's records, which seldom change. So no two calls can together
take a name or a block twice, exceed a limit, or delete what the other refers to.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, NamedTuple

from cluster.kinds import Kind
from cluster.records.vpcs import NetworkResource
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put, prefix_range
from synod.api.aws import tags
from synod.api.aws.errors import ApiError, invalid, shortened, unsupported
from synod.api.aws.parameters import Exemption, declared_by
from synod.api.core.calls import Call, Handler
from synod.api.core.quotas import share_refusal
from synod.api.ec2 import rights
from synod.api.ec2.filters import refuse_dry_run
from synod.api.ec2.network import Answer, Network, ResourceType, type_of

TAG_SPECIFICATIONS = "TagSpecifications(ResourceType Tags(Key Value))"
RECORD_BYTES_MAX = 128 * 1024
"""A group with its rules and all their tags. Every process has these records in memory."""


class Change(NamedTuple):
    put: Sequence[NetworkResource] = ()
    answer: Answer = frozendict(Return=True)
    delete: Sequence[NetworkResource] = ()
    unchanged: Sequence[bytes] = ()
    """The prefixes of further keys that it was decided from."""


def changes(decide: Callable[[Call[Any], Network], Change]) -> Handler[Any]:
    """Make a handler. It rejects the parameters that are declared as refused, unless they are turned off."""

    @wraps(decide)
    async def handler(call: Call[Any]) -> Answer:
        for name, how in (declared_by(handler) or {}).items():
            if how == Exemption("refused") and call.get(name) and call.get(name) != {"Value": False}:
                raise unsupported(
                    f"{call.operation} with {name} is not supported; see docs/reference/networking.md."
                )

        def offer(state: ClusterState) -> tuple[Offer, Answer]:
            call.who.require(rights.needs(call), call.arns.account)  # by now a name may be another team's
            change = decide(call, Network(call))
            mutations: tuple[Put | Delete, ...] = (
                *map(_put, change.put),
                *(Delete(_key(it)) for it in change.delete),
            )
            refuse_dry_run(call)
            ranges = tuple(map(prefix_range, (Kind.VPC.area, *change.unchanged)))
            return Offer(
                mutations, ranges=ranges, at=state.revision, label=f"ec2 {call.operation}"
            ), change.answer

        return await call.change(offer)

    return handler


def _key(record: NetworkResource) -> bytes:
    return type_of(record).kind.key(record.id)


def _put(record: NetworkResource) -> Put:
    if len(value := record.pack()) > RECORD_BYTES_MAX:
        raise invalid(f"{record.id} can take at most {RECORD_BYTES_MAX} bytes; use fewer or shorter tags.")
    return Put(_key(record), value)


def new_fields(call: Call[Any], of: ResourceType[Any]) -> dict[str, Any]:
    """Return the id, team and tags of one more resource, if the limit allows it."""

    def payer(team: str) -> str:
        """A member of ``web*`` can name any number of teams in the tag. They have one share."""
        return team and (call.api.teams.owner(team) or team)

    tagged, team = new_tags(call, of.name), rights.creating_team(call)
    payers = (payer(at.record.team) for at in call.state.records(of.kind).values())
    if why := share_refusal(payer(team), payers, of.count_max, f"{of.kind}s"):
        raise ApiError(f"{of.record.__name__}LimitExceeded", why)
    return {"id": new_id(call, of.prefix), "team": team, "tags": tagged}


def new_id(call: Call[Any], prefix: str) -> str:
    return f"{prefix}-{call.new_id()[:17]}"


def new_tags(call: Call[Any], resource_type: str) -> Mapping[str, str]:
    merged: Mapping[str, str] = {}
    for each in call.get("TagSpecifications", []):
        if (given := each.get("ResourceType", "")) != resource_type:
            raise invalid(f"TagSpecifications: expected the type {resource_type}, got '{shortened(given)}'.")
        merged = tags.merge(merged, each.get("Tags", []))
    return merged


def in_use(record: NetworkResource, user: str) -> ApiError:
    return ApiError("DependencyViolation", f"The {type_of(record).kind} {record.id} is in use by {user}")


def permanent(record: NetworkResource) -> ApiError:
    return ApiError(
        "OperationNotPermitted", f"{record.id} describes the cluster's machines and cannot be removed"
    )
