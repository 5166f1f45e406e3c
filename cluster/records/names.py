"""Service discovery records: Cloud Map namespaces, services and instances, and ECS services' settings. PURE.

Cloud Map's "service" is a *registry* here, as ECS calls it, and its "instance" an *endpoint*: both words are
taken. Every agent reads these records, so they hold addresses and ports and nothing else of a task.
"""

from collections.abc import Mapping
from enum import StrEnum
from ipaddress import IPv4Address

from cluster.codec import Record, empty_map
from cluster.keys import uuid_of
from cluster.records.common import HealthStatus, Tag
from cluster.syntax.dns_names import LABEL
from cluster.syntax.dns_names import name_problem as name_problem
from journal.util.lazy import dataclass

TTL_S_MAX = 2**31 - 1
DNS_ATTRIBUTE = "synod.dns"
PORT_MAX = 65_535
ALIAS_NUMBERS = 1 << 22


class DnsMode(StrEnum):
    """The value of an instance's ``DNS_ATTRIBUTE``."""

    ON = "on"
    OFF = "off"
    UNPRIVILEGED = "unprivileged"
    """It serves DNS, but needs root to be its tasks' resolver."""
    FAILED = "failed"
    """It serves DNS as root, but not to all its tasks: port 53 is taken, or it cannot mount or add routes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Named(Record):
    """What namespaces and registries share."""

    name: str
    description: str = ""
    creator_request_id: str = ""
    created_at: float = 0.0
    tags: tuple[Tag, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Namespace(Named):
    in_dns: bool = True
    """False: only DiscoverInstances finds what is in it."""
    negative_ttl: int = 15
    """Seconds for which a resolver may remember that a name has no answer."""

    @property
    def id(self) -> str:
        return namespace_id(self.name)

    def problem(self) -> str | None:
        return _ttl_problem(self.negative_ttl) or (name_problem(self.name) if self.in_dns else None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Registry(Named):
    """One name in a namespace."""

    namespace: str
    """Its id."""
    ttls: Mapping[str, int] = empty_map()
    """Seconds, by type of DNS record. Empty: it is not in DNS."""
    routing_policy: str = "MULTIVALUE"
    has_custom_health: bool = False
    is_srv_first: bool = False
    """The order in which its records were given. Terraform replaces a service whose order changes."""

    @property
    def id(self) -> str:
        return registry_id(self.namespace, self.name)

    def problem(self) -> str | None:
        return next(filter(None, map(_ttl_problem, self.ttls.values())), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint(Record):
    """What a name leads to: a task, or something that was registered by hand."""

    id: str
    address: str = ""
    port: int = 0
    health: HealthStatus = HealthStatus.HEALTHY
    """UNKNOWN: it is given out only where none is HEALTHY."""
    cluster: str = ""
    """Of a task."""
    attributes: Mapping[str, str] = empty_map()
    """Of one that was registered by hand."""
    networks: Mapping[str, tuple[str, ...]] = empty_map()
    """Of a container, in no registry: its names by network. It has no address until it runs."""

    def problem(self) -> str | None:
        if self.address and not is_ipv4(self.address):
            return f"{self.address[:60]!r} is not an IPv4 address"
        return None if 0 <= self.port <= PORT_MAX else f"port {self.port} is outside 1 to {PORT_MAX}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Aliases(Record):
    """The Service Connect aliases that one cluster's tasks see."""

    numbers: Mapping[str, int] = empty_map()
    """By DNS name: see ``cluster.network.aliases.addresses_of``."""

    def problem(self) -> str | None:
        fit = all(0 <= number < ALIAS_NUMBERS for number in self.numbers.values())
        return None if fit else f"a number is outside 0 to {ALIAS_NUMBERS - 1}"


# -- parts of an ECS service ----------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceRegistry(Record):
    registry_arn: str = ""
    port: int = 0
    container_name: str = ""
    container_port: int = 0

    @property
    def registry(self) -> str:
        return self.registry_arn.rpartition("/")[2]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientAlias(Record):
    port: int
    dns_name: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectedPort(Record):
    port_name: str
    discovery_name: str = ""
    client_aliases: tuple[ClientAlias, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceConnect(Record):
    enabled: bool = False
    namespace: str = ""
    services: tuple[ConnectedPort, ...] = ()


# -- ids ------------------------------------------------------------------------------
# They are digests of names: no name is given twice, and DNS finds a record without an index.


def namespace_id(name: str) -> str:
    return f"ns-{_digest(name.lower())[:16]}"


def registry_id(namespace: str, name: str) -> str:
    return f"srv-{_digest(f'{namespace} {name.lower()}')[:16]}"


def endpoint_label(endpoint: str) -> str:
    """Return what stands for an endpoint's id in keys and in DNS."""
    return endpoint.lower() if LABEL.fullmatch(endpoint) else _digest(endpoint)


def is_ipv4(text: str) -> bool:
    try:
        IPv4Address(text)
    except ValueError:
        return False
    return True


def _ttl_problem(ttl: int) -> str | None:
    return None if 0 <= ttl <= TTL_S_MAX else f"TTL {ttl} is outside 0 to {TTL_S_MAX}"


def _digest(text: str) -> str:
    return uuid_of(text).replace("-", "")
