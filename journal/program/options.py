"""What a node is told when it starts, and what follows from it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from datetime import timedelta
from pathlib import Path

from journal.endpoints import host_port
from journal.lazy import dataclass
from journal.limits import Limits
from journal.node import NodeConfig
from journal.paxos.config import PaxosConfig
from journal.paxos.membership import Member, Membership
from journal.program.rejoin_plan import WAYS
from journal.program.secure import find_identity, node_access
from journal.rpc.server.edge import EdgeLimits
from journal.security.access import Access
from journal.security.authority import LIFE
from journal.security.policy import Policy
from journal.status import DISK_FREE_BYTES_MIN
from journal.types import NodeId
from journal.workload import Workload

ROLES_MODES = ("enforce", "warn")


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """What ``synod node`` is told."""

    node: int
    dir: Path
    listen: str
    """Where to listen, ``host:port``."""
    cluster: str
    members: Mapping[int, str] = field(default_factory=dict)
    """The endpoint of every node of the cluster's first membership, this one's included; for a node
    that joins: of those that are members now, without it. Needed only where a folder is made, which
    keeps it: what a later start is told does not change history."""
    create: bool = False
    """The folder is to be made, of a new cluster's node: without this an empty one is refused."""
    join: bool = False
    """The folder is to be made, of a node that joins a cluster which runs already."""
    rejoin: str = ""
    """As what it comes back by itself where its data is lost: one of ``rejoin_plan.WAYS``. Empty: not at all,
    it says what an operator has to do."""
    limits: Limits = field(default_factory=Limits)
    edge_limits: EdgeLimits = field(default_factory=EdgeLimits)
    election_timeout_s: float = 1.0
    heartbeat_interval_s: float = 0.1
    direct_listen: str = ""
    """Where the direct port is (``rpc.direct``), ``host:port``. Empty: there is none."""
    identity: Path | None = None
    """The folder of its identity. None: ``dir/identity``, if that is there; else it has none."""
    tls: str = ""
    """Who is heard at its ports: off, allow, local or require (``credentials.Tls``). Empty: require with an
    identity, else off."""
    certificate_life: timedelta = LIFE
    """Of the certificates that it signs."""
    policy: Policy | None = None
    """What each role may do. None: whoever has an identity may do everything."""
    roles: str = "enforce"
    """What becomes of what the policy is against: it is refused, or (``warn``) logged and served."""
    audit_log: Path | None = None
    """Where refusals are noted. None: ``audit/audit.log`` in ``dir``."""
    http_listen: str = ""
    """Where ``/metrics``, ``/livez`` and ``/readyz`` are served, ``host:port``. Empty: nowhere."""
    disk_free_bytes_min: int = DISK_FREE_BYTES_MIN
    """With less than this left on the data folder's file system, ``health`` raises an alarm."""
    retain_revisions: int = 0
    """While it leads, it compacts what is older than the last so many revisions. 0: not by number."""
    retain_s: float = 0.0
    """While it leads, it compacts what is older than so many seconds. 0: not by time."""
    bounds_history: bool | None = None
    """Whether a new journal starts with the default retention. None: if the node has an identity."""
    workload: Workload = field(default_factory=Workload)
    log_level: str = "info"
    log_format: str = "kv"

    def membership(self) -> Membership | None:
        """Return what ``members`` says, None where it says nothing. Raises ``ValueError``."""
        if self.create and self.join:
            raise ValueError("a node either creates a new cluster or joins one, not both")
        if self.rejoin and (self.create or self.join):
            raise ValueError("a node can rejoin only on a later start, not when it is created or joins")
        if self.rejoin and self.rejoin not in WAYS:
            raise ValueError(f"a node rejoins as {' or '.join(WAYS)}, not {self.rejoin!r}")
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
        """Return the members that are not this node."""
        return {node: endpoint for node, endpoint in self.members.items() if node != self.node}

    def access(self, node: NodeId) -> Access | None:
        """Return how it speaks as ``node``; None: plain. Raises ``ValueError``, ``CredentialsUnusable``."""
        folder = find_identity(self.identity, self.dir)
        return node_access(folder, self.tls, cluster=self.cluster, node=node, life=self.certificate_life)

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
        return config

    def _bounds_history(self) -> bool:
        if self.bounds_history is None:
            return find_identity(self.identity, self.dir) is not None
        return self.bounds_history


def membership_of(members: Mapping[int, str]) -> Membership | None:
    """Return the membership with these voters, None where there are none."""
    if not members:
        return None
    return Membership(tuple(Member(NodeId(node), endpoint) for node, endpoint in sorted(members.items())))
