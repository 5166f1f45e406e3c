"""Load balancers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import cycle
from string import ascii_lowercase

from api.aws.arns import Arns
from api.aws.errors import ApiError, invalid
from api.aws.parameters import acts_on
from api.core.calls import Handler
from api.core.quotas import share_refusal
from api.elbv2.lookup import (
    Answer,
    Call,
    arn_of,
    balancer_of,
    change,
    check_name,
    new_id,
    not_served,
    paged,
    put,
)
from api.elbv2.tags import tags_of
from cluster import keys
from cluster.records import (
    Balancer,
    Listener,
)
from cluster.state import ClusterState
from journal.offers import Delete, Put

BALANCERS_MAX = 200
HOSTED_ZONE_ID = "Z00000000SYNOD"
"""There is no Route 53 here, but Terraform and CloudFormation templates pass the id on."""
_NO_VPC = "there is no VPC"
_NETWORK = "Subnets SubnetMappings EnablePrefixForIpv6SourceNat"
_NO_RULES = {
    "SecurityGroups": "security groups have no rules here; use Scheme=internal, source-ip rules or a firewall"
}


@acts_on(
    "Name Type Scheme Tags(Key Value)",
    stored="IpAddressType",
    ignored={f"{_NETWORK} CustomerOwnedIpv4Pool IpamPools": _NO_VPC},
    unenforced=_NO_RULES,
)
async def create_load_balancer(call: Call) -> Answer:
    if call.get("Type") == "gateway":
        raise not_served("A gateway load balancer")
    new = Balancer(
        name=check_name(call.get("Name"), "Load balancer"),
        id=new_id(call),
        type=call.get("Type", "application"),
        scheme=call.get("Scheme", "internet-facing"),
        tags=tags_of(call),
        created_at=call.now(),
    )
    new = _with_network(call, new)

    def decide() -> tuple[list[Put], Balancer]:
        if at := call.state.balancers.get(new.name):
            old = at.record
            if (
                replace(new, id=old.id, tags=old.tags, created_at=old.created_at, attributes=old.attributes)
                != old
            ):
                raise ApiError(
                    "DuplicateLoadBalancerName",
                    f"A load balancer named '{new.name}' exists, with other settings",
                )
            return [], old
        if len(call.state.balancers) >= BALANCERS_MAX:
            raise ApiError("TooManyLoadBalancers", f"There can be at most {BALANCERS_MAX} load balancers")
        owner = call.api.teams.owner
        if why := share_refusal(
            owner(new.name), map(owner, call.state.balancers), BALANCERS_MAX, "load balancers"
        ):
            raise ApiError("TooManyLoadBalancers", why)
        return [put(new)], new

    return {"LoadBalancers": [_shown(call, await change(call, decide))]}


def _with_network(call: Call, balancer: Balancer) -> Balancer:
    mapped = [mapping.get("SubnetId", "") for mapping in call.get("SubnetMappings", [])]
    return replace(
        balancer,
        subnets=tuple(call.get("Subnets") or mapped or balancer.subnets),
        security_groups=tuple(call.get("SecurityGroups", balancer.security_groups)),
        ip_address_type=call.get("IpAddressType", balancer.ip_address_type),
    )


@acts_on(
    "LoadBalancerArn",
    stored="IpAddressType",
    ignored={f"{_NETWORK} EnforceSecurityGroupInboundRulesOnPrivateLinkTraffic": _NO_VPC},
    unenforced=_NO_RULES,
)
async def set_network(call: Call) -> Answer:
    def decide() -> tuple[list[Put], Answer]:
        new = _with_network(call, balancer_of(call, call.get("LoadBalancerArn")))
        return [put(new)], {**_shown(call, new), "SecurityGroupIds": list(new.security_groups)}

    return await change(call, decide)


@acts_on("LoadBalancerArn")
async def delete_load_balancer(call: Call) -> Answer:
    def decide() -> tuple[list[Delete], Answer]:
        try:
            old = balancer_of(call, call.get("LoadBalancerArn"))
        except ApiError as error:
            if error.code != "LoadBalancerNotFound":
                raise
            return [], {}
        if old.attributes.get("deletion_protection.enabled") == "true":
            raise ApiError(
                "OperationNotPermitted", f"Load balancer '{old.name}' has deletion protection enabled"
            )
        listeners = [Delete(keys.listener(each.id)) for each in listeners_of(call.state, old)]
        return [Delete(keys.balancer(old.name)), *listeners], {}

    return await change(call, decide)


@acts_on("LoadBalancerArns Names Marker PageSize")
async def describe_load_balancers(call: Call) -> Answer:
    every, names = call.state.balancers, call.get("Names", [])
    if names and call.get("LoadBalancerArns"):
        raise invalid("Load balancer names and ARNs cannot be specified at the same time")
    if missing := [name for name in names if name not in every]:
        raise ApiError("LoadBalancerNotFound", f"Load balancers '[{', '.join(missing)[:300]}]' not found")
    names = names or [balancer_of(call, arn).name for arn in call.get("LoadBalancerArns", [])] or every
    return paged(
        call, "LoadBalancers", {name: every[name].record for name in names}, lambda one: _shown(call, one)
    )


@acts_on("LoadBalancerArn")
async def describe_capacity_reservation(call: Call) -> Answer:
    """Say that nothing is reserved: Terraform asks at every read."""
    balancer_of(call, call.get("LoadBalancerArn"))
    return {"CapacityReservationState": []}


def listeners_of(state: ClusterState, balancer: Balancer) -> list[Listener]:
    return [at.record for at in state.listeners.values() if at.record.balancer == balancer.name]


def _shown(call: Call, balancer: Balancer) -> Answer:
    processes = [at.record for at in call.state.balancer_processes.values() if at.record.serves]
    ports = {listener.port for listener in listeners_of(call.state, balancer)}
    state = {"Code": "active"}
    if not processes:
        state = {"Code": "provisioning", "Reason": "No `synod balancer` is running."}
    elif troubles := [
        f"{one.host}: {why}" for one in processes if ports - set(one.ports) for why in one.troubles
    ]:
        state = {"Code": "active_impaired", "Reason": "; ".join(troubles)}
    return {
        "LoadBalancerArn": arn_of(call, balancer),
        "LoadBalancerName": balancer.name,
        "DNSName": next((one.address or one.host for one in processes), None),
        "CanonicalHostedZoneId": HOSTED_ZONE_ID,
        "CreatedTime": balancer.created_at,
        "Scheme": balancer.scheme,
        "State": state,
        "Type": balancer.type,
        "AvailabilityZones": [
            {"SubnetId": subnet, "ZoneName": call.arns.region + letter}
            for subnet, letter in zip(balancer.subnets, cycle(ascii_lowercase))
        ],
        "SecurityGroups": list(balancer.security_groups),
        "IpAddressType": balancer.ip_address_type,
    }


HANDLERS: Mapping[str, Handler[Arns]] = {
    "CreateLoadBalancer": create_load_balancer,
    "DeleteLoadBalancer": delete_load_balancer,
    "DescribeCapacityReservation": describe_capacity_reservation,
    "DescribeLoadBalancers": describe_load_balancers,
    **dict.fromkeys(("SetIpAddressType", "SetSecurityGroups", "SetSubnets"), set_network),
}
