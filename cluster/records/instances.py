"""Records of container instances: agent registration, operator settings and remaining capacity. PURE."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Self

from cluster.codec import Record, RecordInvalid, empty_map
from cluster.records.common import RESOURCE_FIELD, Attribute, InstanceStatus, Resource, Tag, attributes
from journal.util.endpoints import host_of
from journal.util.lazy import dataclass

NOT_NAMED = frozenset({"CPU", "MEMORY", "PORTS", "PORTS_UDP"})
"""Resources that have fields of their own in a capacity record."""

HOST_ATTRIBUTE, ADDRESS_ATTRIBUTE = "synod.host", "synod.address"
"""For placement constraints: an instance's ``host`` and ``address``."""
MACHINE_NAME_ATTRIBUTE = "machine"
"""The name of an instance's machine, as `synod machine list` shows it."""
GRACE_S_DEFAULT = 60.0
"""How long an agent may be away before its tasks are lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionInfo(Record):
    agent_version: str = ""
    agent_hash: str = ""
    docker_version: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Tunnel(Record):
    """What other agents need to reach a machine's tasks by WireGuard."""

    public_key: str = ""
    is_required: bool = False
    """It allows no direct routes."""
    why_not: str = ""
    """Why it cannot have a tunnel."""
    link_mtu: int = 0
    serves_host_ports: bool = False
    """Balancers reach its host ports at its subnet's gateway, by the tunnel."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerInstance(Record):
    """The registration of an agent. ``status`` belongs to operators, the rest to the agent."""

    status: InstanceStatus = InstanceStatus.ACTIVE
    status_reason: str = ""
    registered_resources: tuple[Resource, ...]
    attributes: tuple[Attribute, ...] = ()
    version_info: VersionInfo | None = None
    ec2_instance_id: str = ""
    """The machine's id, where it has one; any name on hosts of one's own."""
    registered_at: float = 0.0
    host: str = ""
    """The machine's name, for people and for ``synod logs``."""
    folder: str = ""
    """The agent's folder on that machine."""
    logs: str = ""
    """Where the agent serves what its containers wrote, ``host:port``; "": nowhere."""
    task_subnet: str = ""
    """Addresses of its tasks in the network mode awsvpc, such as ``10.5.1.0/24``; "": other machines do not
    reach them."""
    address: str = ""
    """The machine's own, by which the others reach its tasks."""
    tunnel: Tunnel | None = None
    """None: it has no ``task_subnet``."""
    filled_by: tuple[str, ...] = ()
    """Workloads (``workload_name``) whose files keep it from taking tasks. They get no other machine."""

    def resource(self, name: str) -> int:
        """Return an integer resource, 0 where it is not registered."""
        for resource in self.registered_resources:
            if resource.name == name and resource.integer_value is not None:
                return resource.integer_value
        return 0

    @property
    def cpu(self) -> int:
        return self.resource("CPU")

    @property
    def memory(self) -> int:
        return self.resource("MEMORY")

    @property
    def ports(self) -> tuple[int, ...]:
        """Return the TCP ports that the machine keeps for itself."""
        return self._reserved("PORTS")

    @property
    def ports_udp(self) -> tuple[int, ...]:
        return self._reserved("PORTS_UDP")

    @property
    def named(self) -> dict[str, int]:
        """Return the further integer resources, by name."""
        return {
            resource.name: resource.integer_value
            for resource in self.registered_resources
            if resource.name not in NOT_NAMED and resource.integer_value is not None
        }

    @property
    def reached_at(self) -> str:
        """Return where other machines reach it; empty where nobody knows."""
        return self.address or (host_of(self.logs) if self.logs else "")

    def with_host_attributes(self) -> ContainerInstance:
        """Return it with its name and address as attributes too, unless its operator has set those."""
        own = {HOST_ATTRIBUTE: self.host, ADDRESS_ATTRIBUTE: self.reached_at}
        given = {attribute.name: attribute.value or "" for attribute in self.attributes}
        return replace(self, attributes=attributes({name: it for name, it in own.items() if it} | given))

    def capacity(self) -> Capacity:
        """Return what there is to claim while nothing is claimed."""
        return Capacity(
            cpu=self.cpu,
            memory=self.memory,
            ports=self.ports,
            ports_udp=self.ports_udp,
            resources=self.named,
        )

    def attribute(self, name: str) -> str | None:
        """Return an attribute's value, "" where it has none, None where it does not exist."""
        for attribute in self.attributes:
            if attribute.name == name:
                return attribute.value or ""
        return None

    def problem(self) -> str | None:
        names = [resource.name for resource in self.registered_resources]
        if len(set(names)) != len(names):
            return "registeredResources names a resource twice"
        for resource in self.registered_resources:
            if resource.integer_value is not None and resource.integer_value < 0:
                return f"resource {resource.name} is negative"
        for name in ("PORTS", "PORTS_UDP"):
            try:
                ports = self._reserved(name)
            except ValueError:
                return f"{name} has an invalid port"
            if any(not 0 < port < 65536 for port in ports):
                return f"{name} holds a port outside 1 to 65535"
        return None

    def _reserved(self, name: str) -> tuple[int, ...]:
        for resource in self.registered_resources:
            if resource.name == name:
                return tuple(sorted({int(port) for port in resource.string_set_value or ()}))
        return ()


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceSettings(Record):
    """What operators say of an instance: attributes over the agent's own, and tags."""

    attributes: tuple[Attribute, ...] = ()
    tags: tuple[Tag, ...] = ()

    def problem(self) -> str | None:
        names = [attribute.name for attribute in self.attributes]
        return "attributes has a duplicate name" if len(set(names)) != len(names) else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity(Record):
    """What is left to claim on an instance, and which host ports are taken.

    ``adjust`` works on the fields of the map itself: so a further resource ``GPU`` is its field
    ``resource:GPU``.
    """

    cpu: int
    memory: int
    ports: tuple[int, ...] = ()
    ports_udp: tuple[int, ...] = ()
    resources: Mapping[str, int] = empty_map()

    @property
    def is_overdrawn(self) -> bool:
        """Say whether room is held that tasks still use."""
        return min(self.cpu, self.memory, *self.resources.values()) < 0

    def numbers(self) -> dict[str, int]:
        """Return the amounts, with the keys of ``Claim.numbers``."""
        named = {RESOURCE_FIELD + name: number for name, number in self.resources.items()}
        return {"cpu": self.cpu, "memory": self.memory, **named}

    def to_map(self) -> dict[str, Any]:
        packed = Record.to_map(self)
        packed.pop("resources", None)
        packed.update((RESOURCE_FIELD + name, self.resources[name]) for name in sorted(self.resources))
        return packed

    @classmethod
    def from_map(cls, value: object, where: str = "") -> Self:
        if not isinstance(value, dict):
            raise RecordInvalid(where, f"expected a map, got {type(value).__name__}")
        plain: dict[Any, Any] = {}
        named: dict[str, Any] = {}
        for key in value:
            if isinstance(key, str) and key.startswith(RESOURCE_FIELD):
                named[key.removeprefix(RESOURCE_FIELD)] = value[key]
            else:
                plain[key] = value[key]
        if named:
            plain["resources"] = named
        return super(Capacity, cls).from_map(plain, where)


@dataclass(frozen=True, slots=True, kw_only=True)
class Alive(Record):
    """An agent is connected. Bound to its lease, so it goes when the agent does."""

    incarnation: str
    """Drawn anew by each agent process: a second one for the same instance is noticed."""
    connected_at: float = 0.0
    trouble: str = ""
    """Why it cannot start tasks at present, so that none is placed there."""
    takes_processes: bool = False
    """The trouble is Docker's, and it can still start processes."""
    takes_pinned: bool | None = None
    """Its only trouble is a nearly full disk, so it still takes services whose pinned volumes are there."""
    warning: str = ""
    """What its operator should repair, though tasks are still placed there."""
    lacks_room: bool | None = None
    """Whether ``warning`` is about a nearly full disk, or logs near their limit. None without a warning."""
    refused_services: tuple[str, ...] = ()
    """As ``workload_name`` names them. Their tasks have filled its disk, and would fail to start."""


def workload_name(team: str, group: str, task_definition: str) -> str:
    """Return what a task has in common with its retries and its replacements."""
    return f"{team}/{group} {task_definition}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Away(Record):
    """An agent is not connected. A lease that ended tells no time, so a scheduler does."""

    since: float
    """When a scheduler first saw it so."""
