"""Permissions for each EC2 operation. Ids are random, so a resource's team is in its record, not its name."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from cluster.records.shares import TEAM_TAG
from cluster.records.vpcs import NetworkResource, Vpc
from synod.api.auth.policy.builtin import Json, Permissions, allow
from synod.api.auth.policy.charging import OWNER, on_owned
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError
from synod.api.core.calls import Call
from synod.api.ec2.network import ADDRESS, GROUP, SUBNET, TYPES, VPC, Network

_CREATED = {f"Create{of.record.__name__}": of for of in TYPES} | {"AllocateAddress": ADDRESS}


def needs(call: Call[Any]) -> Iterator[Need]:
    action, network = f"ec2:{call.operation}", Network(call)
    if call.operation.startswith("Describe"):
        yield Need(action)
        return

    on = partial(on_owned, call.arns, action)
    if of := _CREATED.get(call.operation):
        yield on(call.arns.arn("ec2", f"{of.name}/*"), creating_team(call))
    # Of what does not exist, a team is told so by the handler.
    unknown = on("*", next(iter(call.who.teams), ""))
    lookups = list(_lookups(call, network))
    if not lookups and not of:
        yield unknown
    for lookup in lookups:
        try:
            record = lookup()
        except ApiError:
            yield unknown
            continue
        is_open = call.operation == "CreateSecurityGroup" and isinstance(record, Vpc) and not record.team
        yield on(network.arn(record), creating_team(call) if is_open else record.team)


def to_join(call: Call[Any], groups: Sequence[str], subnets: Sequence[str]) -> Iterator[Need]:
    """A load balancer passes the rules that name its groups and created subnets, so it needs their use."""
    network = Network(call)
    joined: list[NetworkResource] = [it for name in groups if (it := network.all(GROUP).get(name))]
    joined += [each for name in subnets if (each := network.all(SUBNET).get(name)) and each.cidr_block]
    return (
        on_owned(call.arns, "ec2:CreateNetworkInterface", network.arn(record), record.team)
        for record in joined
    )


def _lookups(call: Call[Any], network: Network) -> Iterator[Callable[[], NetworkResource]]:
    for of in TYPES:
        if name := call.get("AllocationId" if of is ADDRESS else f"{of.record.__name__}Id"):
            yield partial(network.get, of, name)
    if call.given("GroupId", "GroupName") and call.operation not in _CREATED:
        yield partial(network.group, call.params)
    if association := call.get("AssociationId"):
        yield partial(network.associated_table, association)
    for name in call.get("Resources", []):
        yield partial(network.holder, name)


def creating_team(call: Call[Any]) -> str:
    """Return the owner of a new resource: the team in its tag, else the caller's that fits best."""
    tags = {
        tag.get("Key"): tag.get("Value")
        for it in call.get("TagSpecifications", [])
        for tag in it.get("Tags", [])
    }
    if tags.get(TEAM_TAG):
        return str(tags[TEAM_TAG])
    network = Network(call)
    parent = network.all(VPC).get(call.get("VpcId", "")) or (
        network.all(SUBNET).get(call.get("SubnetId")) if call.get("SubnetId") else None
    )
    named = call.api.teams.owner((call.get("GroupName") or tags.get("Name") or "")[:255])
    choices = (parent.team if parent else "", named, *call.who.teams)
    return next((team for team in choices if team and call.who.is_member(team)), "")


def _of_team(team: str, _others: Sequence[str]) -> Iterator[Json]:
    yield allow(["ec2:*"], arn_like={OWNER: [f"arn:aws:ecs:*:*:cluster/{team}"]})


_SHARED = """Addresses AddressesAttribute AvailabilityZones InternetGateways NatGateways NetworkAcls
    NetworkInterfaces Regions RouteTables SecurityGroups SecurityGroupRules Subnets Tags VpcAttribute Vpcs"""
PERMISSIONS = Permissions(
    read=["ec2:Describe*"], shared=[f"ec2:Describe{what}" for what in _SHARED.split()], team=_of_team
)
