"""Records of membership in security groups and subnets. PURE."""

from collections.abc import Container
from ipaddress import IPv4Address

from cluster.codec import Record
from cluster.records.names import ALIAS_NUMBERS, PORT_MAX
from journal.util.lazy import dataclass

UID_MAX = 2**32 - 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership(Record):
    """The groups and created subnets that existed when they were named.

    It is decided once, by the API. So a group that is deleted later allows nothing, while an id that never
    named a group restricts nothing.
    """

    groups: tuple[str, ...] = ()
    subnets: tuple[str, ...] = ()

    @property
    def ids(self) -> tuple[str, ...]:
        return (*self.groups, *self.subnets)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberAlias(Record):
    """An alias of Service Connect that leads to a task."""

    number: int
    """See ``cluster.network.aliases.addresses_of``."""
    port: int
    container_port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Member(Record):
    """A task or a balancer process, as the rules of other tasks see it."""

    membership: Membership
    address: str = ""
    """Empty for a balancer, which has its machine's addresses."""
    is_routed: bool = False
    """Whether its cluster's other machines route to that address. If not, they may use it themselves."""
    machine: str = ""
    """Its machine's address; empty if that knows only its loopback."""
    host: str = ""
    aliases: tuple[MemberAlias, ...] = ()
    is_proxy: bool = False
    """Of a balancer: it applies tasks' rules to the clients of their aliases, so tasks admit it there."""
    listeners: tuple[int, ...] = ()
    """Of a balancer: the ports at which it needs to see members' own addresses."""

    def is_on(self, host: str, addresses: Container[str]) -> bool:
        return self.machine in addresses if self.machine else self.host == host

    def problem(self) -> str | None:
        ports = (*self.listeners, *(port for it in self.aliases for port in (it.port, it.container_port)))
        if not all(0 < port <= PORT_MAX for port in ports):
            return f"a port is outside 1 to {PORT_MAX}"
        if not all(0 <= it.number < ALIAS_NUMBERS for it in self.aliases):
            return f"an alias's number is outside 0 to {ALIAS_NUMBERS - 1}"
        wrong = [it for it in (self.address, self.machine) if it and not ipv4_or_empty(it)]
        return f"{wrong[0][:60]!r} is not an IPv4 address" if wrong else None


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerUser(Record):
    """The user of a balancer that is a member, by which its machine's agent tells it from others."""

    uid: int

    def problem(self) -> str | None:
        return None if 0 <= self.uid <= UID_MAX else f"the uid is outside 0 to {UID_MAX}"


def ipv4_or_empty(text: str) -> str:
    """Return an IPv4 address that can be reached from outside a network namespace; else ""."""
    try:
        address = IPv4Address(text)
    except ValueError:
        return ""
    return "" if address.is_loopback or address.is_unspecified else text
