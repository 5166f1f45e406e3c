"""Load balancers."""

from dataclasses import replace
from functools import partial
from itertools import cycle
from string import ascii_lowercase

from cluster import keys
from cluster.network.memberships import membership_of
from cluster.records import Balancer, Listener
from cluster.records.protections import Protection
from cluster.state import ClusterState
from journal.offers import Delete
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.ec2.network import SUBNET, Network
from synod.api.ecs.security_groups import check_groups, check_references, require_known, with_kept
from synod.api.elbv2 import lookup
from synod.api.elbv2.lookup import Answer, Call, Decision, NotFound
from synod.api.elbv2.tags import tags_of

BALANCERS_MAX = 200
HOSTED_ZONE_ID = "Z00000000SYNOD"
"""There is no Route 53 here, but Terraform and CloudFormation templates pass the id on."""
_ADDRESSES = "SubnetMappings(AllocationId PrivateIPv4Address IPv6Address)"
_SOURCE_NAT = {
    "EnablePrefixForIpv6SourceNat SubnetMappings.SourceNatIpv6Prefix": "there are no UDP listeners"
}
_PRIVATE_LINK = "EnforceSecurityGroupInboundRulesOnPrivateLinkTraffic"
_SUBNETS = "Subnets SubnetMappings.SubnetId"


@acts_on(
    f"Name Type Scheme SecurityGroups Tags(Key Value) {_SUBNETS}",
    stored="IpAddressType",
    ignored=_SOURCE_NAT,
    unenforced={f"{_ADDRESSES} CustomerOwnedIpv4Pool IpamPools": Protection.FIXED_ADDRESSES},
)
@lookup.changes
def create_load_balancer(call: Call) -> Decision:
    if call.get("Type") == "gateway":
        raise lookup.not_served("A gateway load balancer")
    new = Balancer(
        name=call.get("Name"),
        id=lookup.new_id(call),
        type=call.get("Type", "application"),
        scheme=call.get("Scheme", "internet-facing"),
        tags=tags_of(call),
        created_at=call.now(),
    )
    puts, balancer = lookup.create(
        call, "Load balancer", _with_network(call, new), call.state.balancers, BALANCERS_MAX
    )
    return puts, {"LoadBalancers": [_shown(call, Network(call), balancer)]}


def _with_network(call: Call, balancer: Balancer) -> Balancer:
    ids = call.get("SecurityGroups", ())
    membership = membership_of(call.state, ids, ())
    checked = with_kept(call.state, ids, lookup.subnets_in(call), balancer.security_groups, balancer.subnets)
    check_references(call, call.state, "SecurityGroups", *checked)
    require_known(call.state, "SecurityGroups", ids, balancer.security_groups)
    check_groups(call, "SecurityGroups", ids, membership.groups if membership else ())
    return replace(
        balancer,
        subnets=tuple(lookup.subnets_in(call) or balancer.subnets),
        security_groups=tuple(call.get("SecurityGroups", balancer.security_groups)),
        ip_address_type=call.get("IpAddressType", balancer.ip_address_type),
        private_link_rules=call.get(_PRIVATE_LINK, balancer.private_link_rules),
    )


@acts_on(
    f"LoadBalancerArn SecurityGroups {_SUBNETS}",
    stored=f"IpAddressType {_PRIVATE_LINK}",
    ignored=_SOURCE_NAT,
    unenforced={_ADDRESSES: Protection.FIXED_ADDRESSES},
    serves="SetIpAddressType SetSecurityGroups SetSubnets",
)
@lookup.changes
def set_network(call: Call) -> Decision:
    new = _with_network(call, lookup.balancer_of(call, call.get("LoadBalancerArn")))
    return [lookup.put(new)], {
        **_shown(call, Network(call), new),
        "SecurityGroupIds": list(new.security_groups),
    }


@acts_on("LoadBalancerArn")
@lookup.changes
def delete_load_balancer(call: Call) -> Decision:
    try:
        old = lookup.balancer_of(call, call.get("LoadBalancerArn"))
    except NotFound:
        return [], {}
    if old.attributes.get("deletion_protection.enabled") == "true":
        raise ApiError("OperationNotPermitted", f"Load balancer '{old.name}' has deletion protection enabled")
    listeners = [Delete(keys.listener(each.id)) for each in listeners_of(call.state, old)]
    return [Delete(keys.balancer(old.name)), *listeners], {}


@acts_on("LoadBalancerArns Names Marker PageSize")
async def describe_load_balancers(call: Call) -> Answer:
    if call.get("Names") and call.get("LoadBalancerArns"):
        raise invalid("Load balancer names and ARNs cannot be specified at the same time")
    found = [lookup.balancer_of(call, arn) for arn in call.get("LoadBalancerArns", [])]
    found = found or lookup.named(call, "Load balancer", call.state.balancers)
    return lookup.paged(
        call, "LoadBalancers", {one.name: one for one in found}, partial(_shown, call, Network(call))
    )


@acts_on("LoadBalancerArn")
async def describe_capacity_reservation(call: Call) -> Answer:
    """Say that nothing is reserved: Terraform asks at every read."""
    lookup.balancer_of(call, call.get("LoadBalancerArn"))
    return {"CapacityReservationState": []}


def listeners_of(state: ClusterState, balancer: Balancer) -> list[Listener]:
    return [at.record for at in state.listeners.values() if at.record.balancer == balancer.name]


def _shown(call: Call, network: Network, balancer: Balancer) -> Answer:
    subnets = network.all(SUBNET)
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
        "LoadBalancerArn": lookup.arn_of(call, balancer),
        "LoadBalancerName": balancer.name,
        "DNSName": next((one.reached_at for one in processes), None),
        "CanonicalHostedZoneId": HOSTED_ZONE_ID,
        "CreatedTime": balancer.created_at,
        "Scheme": balancer.scheme,
        "State": state,
        "Type": balancer.type,
        "VpcId": network.vpc_of(balancer.subnets),
        "AvailabilityZones": [
            {
                "SubnetId": subnet,
                "ZoneName": subnets[subnet].zone if subnet in subnets else call.arns.region + letter,
            }
            for subnet, letter in zip(balancer.subnets, cycle(ascii_lowercase))
        ],
        "SecurityGroups": list(balancer.security_groups),
        "IpAddressType": balancer.ip_address_type,
        _PRIVATE_LINK: balancer.private_link_rules or None,
    }
