"""The network's resources as one call sees them, with or without records. Lookups raise ``ApiError``."""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, NamedTuple

from cluster.kinds import NAME, Kind
from cluster.records import vpcs
from cluster.records.vpcs import (
    Address,
    InternetGateway,
    NatGateway,
    NetworkAcl,
    NetworkResource,
    RouteTable,
    SecurityGroup,
    Subnet,
    Vpc,
)
from cluster.update import SetAside
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError, invalid, shortened
from synod.api.aws.model import regions
from synod.api.core.calls import Call
from synod.api.ec2.defaults import BUILT_IN, Zones, default_acl, default_subnet, main_table

Answer = Mapping[str, Any]


class ResourceType[R: NetworkResource](NamedTuple):
    record: type[R]
    kind: Kind
    name: str
    """In ARNs and tag specifications."""
    prefix: str
    not_found: str
    count_max: int

    def missing(self, name: str) -> ApiError:
        return ApiError(self.not_found, f"The {self.kind} '{shortened(name)}' does not exist")


VPC = ResourceType(Vpc, Kind.VPC, "vpc", "vpc", "InvalidVpcID.NotFound", 100)
SUBNET = ResourceType(Subnet, Kind.SUBNET, "subnet", "subnet", "InvalidSubnetID.NotFound", 800)
GROUP = ResourceType(SecurityGroup, Kind.SECURITY_GROUP, "security-group", "sg", "InvalidGroup.NotFound", 800)
GATEWAY = ResourceType(
    InternetGateway,
    Kind.INTERNET_GATEWAY,
    "internet-gateway",
    "igw",
    "InvalidInternetGatewayID.NotFound",
    100,
)
TABLE = ResourceType(RouteTable, Kind.ROUTE_TABLE, "route-table", "rtb", "InvalidRouteTableID.NotFound", 800)
NAT = ResourceType(NatGateway, Kind.NAT_GATEWAY, "natgateway", "nat", "NatGatewayNotFound", 300)
ADDRESS = ResourceType(
    Address, Kind.ELASTIC_IP, "elastic-ip", "eipalloc", "InvalidAllocationID.NotFound", 300
)
ACL = ResourceType(
    NetworkAcl, Kind.NETWORK_ACL, "network-acl", "acl", "InvalidNetworkAclID.NotFound", VPC.count_max
)
IN_VPC: tuple[ResourceType[Any], ...] = (SUBNET, GROUP, GATEWAY, TABLE, NAT, ACL)
TYPES: tuple[ResourceType[Any], ...] = (VPC, *IN_VPC, ADDRESS)
RULE_TYPE, RULE_PREFIX = "security-group-rule", "sgr"


def type_of(record: NetworkResource) -> ResourceType[Any]:
    return next(each for each in TYPES if isinstance(record, each.record))


def missing_rule(name: str) -> ApiError:
    return ApiError(
        "InvalidSecurityGroupRuleId.NotFound", f"The security group rule '{shortened(name)}' does not exist"
    )


def required(params: Answer, name: str) -> Any:
    """Return a parameter that botocore's model has as optional."""
    if not params.get(name):
        raise ApiError("MissingParameter", f"The request must contain the parameter {name}")
    return params[name]


class Network:
    """Valid until the state changes, so it is never kept across an ``await``."""

    def __init__(self, call: Call[Any]) -> None:
        self._call = call
        self._by_kind: dict[Kind, dict[str, Any]] = {}

    @cached_property
    def zones(self) -> Zones:
        return Zones(self._call.state, self._call.arns.region, regions())

    def all[R: NetworkResource](self, of: ResourceType[R]) -> Mapping[str, R]:
        if of.kind not in self._by_kind:
            implied = self._implied(of.kind)
            stored = {name: at.record for name, at in self._call.state.records(of.kind).items()}
            self._by_kind[of.kind] = {it.id: it for it in implied if isinstance(it, of.record)} | stored
        return self._by_kind[of.kind]

    def _implied(self, kind: Kind) -> Iterable[NetworkResource]:
        if kind is Kind.NETWORK_ACL:
            return map(default_acl, self.all(VPC).values())
        return map(default_subnet, self.zones.machines) if kind is Kind.SUBNET else BUILT_IN

    def visible[R: NetworkResource](self, of: ResourceType[R]) -> dict[str, R]:
        """A team is shown its own and the operator's, so another team's tags cannot mislead its lookups."""
        who = self._call.who
        sees_all = not who.teams or who.may(Need("synod:DescribeJournal"))
        return {
            name: it for name, it in self.all(of).items() if sees_all or not it.team or who.is_member(it.team)
        }

    def get[R: NetworkResource](self, of: ResourceType[R], name: str) -> R:
        found = self.all(of).get(name)
        if NAME.fullmatch(name) and (reason := self._call.state.invalid_so_far.get(of.kind.key(name))):
            raise invalid(str(SetAside(of.kind.key(name), reason)))
        if found is None:
            raise of.missing(name)
        return found

    def holder(self, name: str) -> NetworkResource:
        """Return the resource with an id of any type; for a rule, its group."""
        prefix = name.partition("-")[0]
        if prefix == RULE_PREFIX:
            if name not in self._groups_by_rule:
                raise missing_rule(name)
            return self.get(GROUP, self._groups_by_rule[name])
        for of in TYPES:
            if of.prefix == prefix:
                found: NetworkResource = self.get(of, name)
                return found
        prefixes = ", ".join(f"{of.prefix}-" for of in TYPES)
        raise ApiError(
            "InvalidID", f"Expected an id that begins with {prefixes} or sgr-, got '{shortened(name)}'"
        )

    @cached_property
    def _groups_by_rule(self) -> dict[str, str]:
        return {rule.id: group.id for group in self.all(GROUP).values() for rule in group.rules}

    def group_named(self, name: str, vpc_id: str = vpcs.DEFAULT_VPC) -> SecurityGroup | None:
        groups = self.all(GROUP).values()
        return next((it for it in groups if it.vpc_id == vpc_id and it.name.lower() == name.lower()), None)

    def group(self, params: Answer, vpc_id: str = vpcs.DEFAULT_VPC) -> SecurityGroup:
        """Return the group with the ``GroupId`` of ``params``, or else with its ``GroupName`` in a VPC."""
        if params.get("GroupId") or not params.get("GroupName"):
            return self.get(GROUP, required(params, "GroupId"))
        if found := self.group_named(params["GroupName"], vpc_id):
            return self.get(GROUP, found.id)
        raise GROUP.missing(params["GroupName"])

    def main_table_id(self, vpc_id: str) -> str:
        vpc = self.all(VPC).get(vpc_id)
        return vpc.main_table_id if vpc and vpc.main_table_id else main_table(vpc_id).id

    def associations(self, table: RouteTable) -> dict[str, str]:
        """Return a table's subnets, by the id of the association. The main association has none."""
        is_main = table.id == self.main_table_id(table.vpc_id)
        return ({vpcs.derived_id("rtbassoc", table.id): ""} if is_main else {}) | dict(table.subnets)

    def associated_table(self, association: str) -> RouteTable:
        for table in self.all(TABLE).values():
            if association in self.associations(table):
                return table
        raise ApiError(
            "InvalidAssociationID.NotFound", f"No table has the association '{shortened(association)}'"
        )

    def blocks(self, vpc_id: str) -> list[str]:
        vpc = self.all(VPC).get(vpc_id)
        return [vpc.cidr_block] if vpc and vpc.cidr_block else self.zones.blocks

    def vpc_of(self, subnets: Iterable[str]) -> str:
        """Return the VPC of what was launched in these subnets. Unknown ids count as the default VPC's."""
        stored = self._call.state.records(Kind.SUBNET)
        return next((stored[name].record.vpc_id for name in subnets if name in stored), vpcs.DEFAULT_VPC)

    def arn(self, record: NetworkResource) -> str:
        return str(self._call.arns.arn("ec2", f"{type_of(record).name}/{record.id}"))
