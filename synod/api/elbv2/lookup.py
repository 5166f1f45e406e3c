"""ARNs, resource lookups, pagination, and the single write path of ELBv2. Lookups raise ``ApiError``."""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import wraps
from typing import Any

from cluster import keys
from cluster.arn import Arn
from cluster.records import Balancer, Listener, Rule, TargetGroup
from cluster.state import At, ClusterState
from journal.offers import Mutation, Offer, Put, prefix_range
from synod.api.aws.errors import ApiError, invalid
from synod.api.core import calls
from synod.api.core.quotas import share_refusal

Call = calls.Call[Any]
Answer = Mapping[str, Any]
Decision = tuple[Sequence[Mutation], Answer]
Resource = Balancer | Listener | TargetGroup

SERVICE = "elasticloadbalancing"
PAGE_MAX = 400
_NOT_SETTINGS = ("id", "tags", "attributes", "private_link_rules", "created_at")
_WANTED = tuple(prefix_range(keys.BALANCERS + kind) for kind in (b"lb/", b"listener/", b"group/"))


class NotFound(ApiError):
    """``what``, such as "Target group", also gives the code: ``TargetGroupNotFound``."""

    def __init__(self, what: str, name: str) -> None:
        super().__init__(f"{_in_code(what)}NotFound", f"{what} '{name[:300]}' not found")


def _in_code(what: str) -> str:
    return what.title().replace(" ", "")


def resource_of(arn: str) -> str:
    """Return an ARN without partition, region and account: nothing in the journal has them."""
    parts = Arn.parse(arn)
    return parts.resource if parts else arn


def arn_of(call: Call, record: Resource) -> str:
    if isinstance(record, TargetGroup):
        resource = f"targetgroup/{record.name}/{record.id}"
    elif isinstance(record, Balancer):
        resource = f"loadbalancer/{_path(record)}"
    else:
        at = call.state.balancers.get(record.balancer)  # it may have been deleted this very moment
        resource = (
            f"listener/{_path(at.record if at else Balancer(name=record.balancer, id='0'))}/{record.id}"
        )
    return str(call.arns.arn(SERVICE, resource))


def rule_arn(call: Call, listener: Listener, rule: Rule) -> str:
    return f"{arn_of(call, listener).replace(':listener/', ':listener-rule/')}/{rule.id}"


def _path(balancer: Balancer) -> str:
    return f"{balancer.type[:3]}/{balancer.name}/{balancer.id}"


def _parts(arn: str, kind: str, count: int, what: str) -> list[str]:
    parts = resource_of(arn).split("/")
    if not Arn.parse(arn) or parts[0] != kind or len(parts) != count:
        raise invalid(f"'{arn[:300]}' is not a valid {what} ARN")
    return parts


def balancer_of(call: Call, arn: str) -> Balancer:
    at = call.state.balancers.get(_parts(arn, "loadbalancer", 4, "load balancer")[2])
    if at is None or resource_of(arn_of(call, at.record)) != resource_of(arn):
        raise NotFound("Load balancer", arn)
    return at.record


def group_of(call: Call, arn: str) -> TargetGroup:
    _, name, group_id = _parts(arn, "targetgroup", 3, "target group")
    at = call.state.target_groups.get(name)
    if at is None or at.record.id != group_id:
        raise NotFound("Target group", arn)
    return at.record


def listener_of(call: Call, arn: str) -> Listener:
    at = call.state.listeners.get(_parts(arn, "listener", 5, "listener")[4])
    if at is None or resource_of(arn_of(call, at.record)) != resource_of(arn):
        raise NotFound("Listener", arn)
    return at.record


def rule_of(call: Call, arn: str) -> tuple[Listener, Rule]:
    if at := call.state.listeners.get(_parts(arn, "listener-rule", 6, "listener rule")[4]):
        for rule in (*at.record.rules, default_rule(at.record)):
            if arn.endswith(rule.id) and resource_of(rule_arn(call, at.record, rule)) == resource_of(arn):
                return at.record, rule
    raise NotFound("Rule", arn)


def default_rule(listener: Listener) -> Rule:
    """Return a listener's own actions as its last rule, which has no priority."""
    return Rule(id=listener.id, priority=0, actions=listener.default_actions)


def with_rule(listener: Listener, rule_id: str, rule: Rule | None) -> Listener:
    """Return a listener with a rule added, replaced or (None) removed."""
    if rule_id == listener.id:
        raise ApiError("OperationNotPermitted", "The default rule can only be changed with ModifyListener")
    rules = [each for each in listener.rules if each.id != rule_id] + ([rule] if rule else [])
    return replace(listener, rules=tuple(sorted(rules, key=lambda each: each.priority)))


def named[N: (Balancer, TargetGroup)](call: Call, what: str, existing: Mapping[str, At[N]]) -> list[N]:
    """Return the load balancers or target groups in the call's ``Names``; without any, all."""
    if missing := [name for name in call.get("Names", []) if name not in existing]:
        raise ApiError(f"{_in_code(what)}NotFound", f"{what}s '[{', '.join(missing)[:300]}]' not found")
    return [existing[name].record for name in call.get("Names") or existing]


def create[N: (Balancer, TargetGroup)](
    call: Call, what: str, new: N, existing: Mapping[str, At[N]], limit: int
) -> tuple[list[Put], N]:
    """Decide on a new load balancer or target group. One with the same settings is returned as it is."""
    if not re.fullmatch(r"(?!-)[A-Za-z0-9-]{1,32}(?<!-)", new.name):
        form = "1 to 32 letters, digits and hyphens, and cannot begin or end with a hyphen"
        raise invalid(f"{what} name '{new.name[:60]}' must be {form}")
    if at := existing.get(new.name):
        own = {name: value for name in _NOT_SETTINGS if (value := getattr(at.record, name, None)) is not None}
        if replace(new, **own) != at.record:
            raise ApiError(
                f"Duplicate{_in_code(what)}Name", f"{what} '{new.name}' exists with other settings"
            )
        return [], at.record
    owner = call.api.teams.owner
    if why := share_refusal(owner(new.name), map(owner, existing), limit, f"{what.lower()}s"):
        raise ApiError(f"TooMany{_in_code(what)}s", why)
    return [put(new)], new


def subnets_in(call: Call) -> list[str]:
    return call.get("Subnets") or [each.get("SubnetId", "") for each in call.get("SubnetMappings", [])]


def new_id(call: Call) -> str:
    return call.new_id()[:16]


def not_served(what: str) -> ApiError:
    return ApiError("InvalidConfigurationRequest", f"{what} is not supported here")


def put(record: Resource) -> Put:
    if isinstance(record, Listener):
        return Put(keys.listener(record.id), record.pack())
    return Put(
        (keys.balancer if isinstance(record, Balancer) else keys.target_group)(record.name), record.pack()
    )


async def change[T](call: Call, decide: Callable[[], tuple[Sequence[Mutation], T]]) -> T:
    """Make the mutations that ``decide`` returns from ``call.state``, and return its other value.

    Each change is conditional on all balancers, listeners and groups, which seldom change. So no two calls
    can together take a port twice, or delete a group that a new rule forwards to.
    """

    def offer(state: ClusterState) -> tuple[Offer | None, T]:
        mutations, value = decide()
        label = f"elbv2 {call.operation}".strip()
        return Offer(
            tuple(mutations), ranges=_WANTED, at=state.revision, label=label
        ) if mutations else None, value

    return await call.change(offer)


def changes(decide: Callable[[Call], Decision]) -> calls.Handler[Any]:
    """Make a handler of a function that returns the mutations and the response, as for ``change``."""

    @wraps(decide)
    async def handler(call: Call) -> Answer:
        return await change(call, lambda: decide(call))

    return handler


def paged[T](call: Call, member: str, items: Mapping[str, T], show: Callable[[T], Answer]) -> Answer:
    """Return a page of ``items``, in the order of their keys."""
    found, more = call.paginate(items, most=PAGE_MAX)
    return {member: [show(items[key]) for key in found], **more}
