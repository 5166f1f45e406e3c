"""A node's startup options, and the configuration derived from them."""

from collections.abc import Mapping
from dataclasses import field
from datetime import timedelta
from pathlib import Path

from journal.limits import Limits
from journal.model.workload import Workload
from journal.node import NodeConfig
from journal.paxos.config import PaxosConfig
from journal.paxos.membership import Member, Membership
from journal.program.exposure import Exposure, named
from journal.program.node_tls import find_identity, node_access, tls_mode
from journal.program.rejoin_plan import REJOIN_MODES
from journal.rpc.server.edge import EdgeLimits
from journal.rpc.server.server import check_transport
from journal.security.access import Access
from journal.security.authority import LIFE
from journal.security.policy import Policy
from journal.status import DISK_FREE_BYTES_MIN
from journal.types import NodeId
from journal.util.endpoints import host_port
from journal.util.lazy import dataclass
from journal.util.transports import chosen_transport

ROLES_MODES = ("enforce", "warn")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """The options of ``synod node``."""

    node: int
    dir: Path
    listen: str
    """Listen address, ``host:port``."""
    cluster: str
    members: Mapping[int, str] = field(default_factory=dict)
    """Endpoints of the cluster's initial members, including this node; for a joining node, those of the
    current members, excluding it. Needed only to create the data directory, which records them; later
    values do not change the initial membership."""
    create: bool = False
    """Create the data directory for a node of a new cluster. Otherwise an empty directory is refused."""
    join: bool = False
    """Create the data directory for a node that joins a running cluster."""
    rejoin: str = ""
    """Role in which to rejoin automatically after data loss: one of ``rejoin_plan.REJOIN_MODES``. Empty: do
    not rejoin, but log instructions for the operator."""
    limits: Limits = field(default_factory=Limits)
    edge_limits: EdgeLimits = field(default_factory=EdgeLimits)
    election_timeout_s: float = 1.0
    heartbeat_interval_s: float = 0.1
    direct_listen: str = ""
    """A second listen address, always served by the built-in HTTP/2. Empty: none."""
    transport: str = ""
    """grpcio or builtin, for ``listen`` and for calling peers. Empty: SYNOD_TRANSPORT, else builtin."""
    identity: Path | None = None
    """Certificate directory. None: ``dir/identity`` if that exists, otherwise no identity."""
    tls: str = ""
    """TLS mode: off, allow, local or require. Empty: require if the node has an identity, otherwise off."""
    is_open: bool = False
    """Whether it may serve other machines without an identity, because ``--tls off`` was given."""
    certificate_life: timedelta = LIFE
    """Validity period of the certificates that this node signs."""
    policy: Policy | None = None
    """Permissions of each role. None: every authenticated caller may do everything."""
    roles: str = "enforce"
    """Handling of policy violations: ``enforce`` refuses the request, ``warn`` logs and serves it."""
    audit_log: Path | None = None
    """File in which refusals are logged. None: ``audit/audit.log`` in ``dir``."""
    http_listen: str = ""
    """Listen address for ``/metrics``, ``/livez`` and ``/readyz``, ``host:port``. Empty: none."""
    disk_free_bytes_min: int = DISK_FREE_BYTES_MIN
    """``health`` raises an alarm if the data directory's file system has less free space than this."""
    retain_revisions: int = 0
    """As leader, compact all but this many recent revisions. 0: no limit by count."""
    retain_s: float = 0.0
    """As leader, compact revisions older than this. 0: no limit by age."""
    bounds_history: bool | None = None
    """Whether a new journal compacts old revisions by default. None: only if the node has an identity."""
    workload: Workload = field(default_factory=Workload)
    log_level: str = "info"
    log_format: str = "kv"

    def membership(self) -> Membership | None:
        """Validate the options and return ``members`` as a membership, or None. Raises ``ValueError``."""
        if self.create and self.join:
            raise ValueError("a node either creates a new cluster or joins one, not both")
        if self.rejoin and (self.create or self.join):
            raise ValueError("a node can rejoin only on a later start, not when it is created or joins")
        if self.rejoin and self.rejoin not in REJOIN_MODES:
            raise ValueError(f"a node rejoins as {' or '.join(REJOIN_MODES)}, not {self.rejoin!r}")
        if self.roles not in ROLES_MODES:
            raise ValueError(f"roles are {' or '.join(ROLES_MODES)}, not {self.roles!r}")
        if self.rejoin and not self.contacts():
            raise ValueError("to rejoin automatically, a node needs the list of the other members")
        if self.join and self.node in self.members:
            raise ValueError(
                f"node {self.node} is joining: the members must list the existing nodes, not itself"
            )
        if self.create and self.node not in self.members:
            raise ValueError(f"node {self.node} is not among the members {sorted(self.members)}")
        if self.join and not self.members:
            raise ValueError("a node that joins needs the list of current members")
        return membership_of(self.members)

    def contacts(self) -> dict[int, str]:
        """Return the endpoints in ``members`` of all nodes but this one."""
        return {node: endpoint for node, endpoint in self.members.items() if node != self.node}

    def access(self, node: NodeId) -> Access | None:
        """Return ``node``'s TLS settings; None: plaintext. Raises ``ValueError``, ``CredentialsUnusable``."""
        folder = find_identity(self.identity, self.dir)
        return node_access(folder, self.tls, cluster=self.cluster, node=node, life=self.certificate_life)

    def exposure(self) -> Exposure:
        listeners = named("--listen", self.listen) | named("--direct-listen", self.direct_listen)
        listeners |= named("--http-listen", self.http_listen)
        tls = tls_mode(find_identity(self.identity, self.dir), self.tls)
        return Exposure(listeners, tls, self.is_open, self.dir / "CURRENT")

    def config(self) -> NodeConfig:
        """Return the node's configuration, validated. Raises ``ValueError``."""
        endpoint = self.members.get(self.node, self.listen)
        config = NodeConfig(
            node=NodeId(self.node),
            cluster=self.cluster,
            endpoint=endpoint,
            limits=self.limits,
            disk_free_bytes_min=self.disk_free_bytes_min,
            retain_revisions=self.retain_revisions,
            retain_s=self.retain_s,
            bounds_history=self._bounds_history(),
            workload=self.workload,
            http_port=host_port(self.http_listen)[1] if self.http_listen else 0,
            paxos=PaxosConfig(
                node=NodeId(self.node),
                window_slots_max=self.limits.window_slots_max,
                election_timeout_s=self.election_timeout_s,
                heartbeat_interval_s=self.heartbeat_interval_s,
            ),
        )
        config.validate()
        self.edge_limits.validate()
        tls = tls_mode(find_identity(self.identity, self.dir), self.tls)
        check_transport(chosen_transport(self.transport), tls, self.direct_listen)
        return config

    def _bounds_history(self) -> bool:
        if self.bounds_history is None:
            return find_identity(self.identity, self.dir) is not None
        return self.bounds_history


def membership_of(members: Mapping[int, str]) -> Membership | None:
    """Return the membership with these voters; None if there are none."""
    if not members:
        return None
    return Membership(tuple(Member(NodeId(node), endpoint) for node, endpoint in sorted(members.items())))
