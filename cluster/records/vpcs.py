"""VPCs, subnets and security groups, under EC2's names. PURE.

A load balancer's groups and subnets are in its own record, and a task's in its ``networkConfiguration``.
"""

from collections.abc import Mapping
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Network

from cluster.codec import Record, empty_map
from cluster.kinds import digest
from journal.util.lazy import dataclass

ALL_PROTOCOLS = "-1"
PROTOCOL_NUMBERS = {"icmp": 1, "tcp": 6, "udp": 17, "icmpv6": 58}
ANY = -1
"""As an ICMP type or code, and as the ports of a protocol that has none."""
PORT_MAX = 65_535
EVERYWHERE = "0.0.0.0/0"
DEFAULT_GROUP_NAME = "default"
_PROTOCOLS = frozenset({ALL_PROTOCOLS, *PROTOCOL_NUMBERS}) | {
    str(number) for number in range(256) if number not in PROTOCOL_NUMBERS.values()
}


def derived_id(prefix: str, seed: str) -> str:
    """Return an id of EC2's form that is the same in every process."""
    return f"{prefix}-{digest(f'{prefix}/{seed}')[:17]}"


DEFAULT_VPC = derived_id("vpc", "default")


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkResource(Record):
    id: str
    team: str = ""
    """The team that owns it; empty: the operator."""
    tags: Mapping[str, str] = empty_map()


@dataclass(frozen=True, slots=True, kw_only=True)
class Vpc(NetworkResource):
    """A scope for subnets and groups; it isolates nothing. The default VPC has a record only once changed."""

    cidr_block: str = ""
    """In a rule, it stands for what was launched in the VPC's subnets. Empty for the default VPC."""
    attributes: Mapping[str, bool] = empty_map()
    main_table_id: str = ""
    """Empty: the route table that came with the VPC."""

    def problem(self) -> str | None:
        return _cidr_problem(self.cidr_block, IPv4Network)


@dataclass(frozen=True, slots=True, kw_only=True)
class Subnet(NetworkResource):
    """A default subnet has a record only once it was changed."""

    vpc_id: str
    zone: str
    """It may be a zone without machines, so it does not constrain placement."""
    cidr_block: str = ""
    """In a rule, it stands for the tasks and load balancers that were launched in the subnet. Empty for a
    default subnet, whose addresses are the real ones."""
    attributes: Mapping[str, bool] = empty_map()

    def problem(self) -> str | None:
        return _cidr_problem(self.cidr_block, IPv4Network)


@dataclass(frozen=True, slots=True, kw_only=True)
class InternetGateway(NetworkResource):
    vpc_id: str = ""
    """Empty: it is not attached."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Address(NetworkResource):
    """An elastic IP, which a NAT gateway must name. It has no address: tasks go out with their machine's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NatGateway(NetworkResource):
    vpc_id: str
    subnet_id: str
    allocation_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AclRule(Record):
    """Allows all traffic of IPv4, or of IPv6, in one direction."""

    number: int
    egress: bool = False
    is_ipv6: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkAcl(NetworkResource):
    """The only one of a VPC. It restricts nothing, and has a record only once it was changed."""

    vpc_id: str
    rules: tuple[AclRule, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteTable(NetworkResource):
    vpc_id: str
    gateway_id: str = ""
    """The internet or NAT gateway of its default route, if one was added."""
    subnets: Mapping[str, str] = empty_map()
    """By the id of the association."""

    def without(self, subnet: str) -> RouteTable:
        return replace(self, subnets={name: it for name, it in self.subnets.items() if it != subnet})


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityGroupRule(Record):
    """Allows traffic from one peer or, if ``egress``, to it: a range of addresses or a group's members."""

    id: str
    egress: bool = False
    protocol: str = ALL_PROTOCOLS
    """``-1``, a name in ``PROTOCOL_NUMBERS``, or the number of another protocol."""
    from_port: int = ANY
    to_port: int = ANY
    """Of TCP and UDP, the first and last port. Of ICMP, the type and the code."""
    cidr_ipv4: str = ""
    cidr_ipv6: str = ""
    group_id: str = ""
    description: str = ""
    tags: Mapping[str, str] = empty_map()

    def problem(self) -> str | None:
        if sum(map(bool, (self.cidr_ipv4, self.cidr_ipv6, self.group_id))) != 1:
            return "a rule needs exactly one of an IPv4 range, an IPv6 range and a group"
        if self.protocol not in _PROTOCOLS:
            return f"expected protocol tcp, udp, icmp, icmpv6 or -1 to 255, got {self.protocol[:60]!r}"
        return (
            self._ports_problem()
            or _cidr_problem(self.cidr_ipv4, IPv4Network)
            or _cidr_problem(self.cidr_ipv6, IPv6Network)
        )

    def _ports_problem(self) -> str | None:
        first, last = self.from_port, self.to_port
        if self.protocol in ("tcp", "udp"):
            is_valid, expected = 0 <= first <= last <= PORT_MAX, f"ascending ports from 0 to {PORT_MAX}"
        elif self.protocol in ("icmp", "icmpv6"):
            is_valid = first == last == ANY or (0 <= first <= 255 and ANY <= last <= 255)
            expected = "an ICMP type and code from -1 to 255, and no code without a type"
        else:
            is_valid, expected = first == last == ANY, f"no ports with protocol {self.protocol}"
        return None if is_valid else f"expected {expected}, got {first} and {last}"


@dataclass(frozen=True, slots=True, kw_only=True)
class SecurityGroup(NetworkResource):
    """Its rules are in the same record, so that a change of several takes effect at once."""

    name: str
    vpc_id: str = DEFAULT_VPC
    description: str = ""
    rules: tuple[SecurityGroupRule, ...] = ()

    def problem(self) -> str | None:
        return next(filter(None, (rule.problem() for rule in self.rules)), None)


def default_group(vpc_id: str, team: str = "") -> SecurityGroup:
    """Return the group that a VPC starts with: its members reach each other, and everything outside."""
    own = derived_id("sg", vpc_id)
    rules = (
        SecurityGroupRule(id=derived_id("sgr", f"{own}/in"), group_id=own),
        SecurityGroupRule(id=derived_id("sgr", f"{own}/out"), egress=True, cidr_ipv4=EVERYWHERE),
    )
    description = "default VPC security group"
    return SecurityGroup(
        id=own, team=team, name=DEFAULT_GROUP_NAME, vpc_id=vpc_id, description=description, rules=rules
    )


DEFAULT_GROUP = default_group(DEFAULT_VPC)
"""The only group that exists without a record, until it is changed. It applies only to what names it."""


def _cidr_problem(text: str, family: type[IPv4Network | IPv6Network]) -> str | None:
    try:
        is_valid = not text or ("%" not in text and str(family(text)) == text)
    except ValueError:
        is_valid = False
    return None if is_valid else f"{text[:60]!r} is not a CIDR block in canonical form"
