"""The settings of a simulated cluster: its size, its network, and the rates of its faults."""

from journal.node import NodeConfig
from journal.paxos.config import PaxosConfig
from journal.types import NodeId
from journal.util.lazy import dataclass

LULL_PERIOD_S = 2.0


def endpoint(number: int) -> str:
    return f"node-{number}:7400"


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The settings of one run. By default it has no faults."""

    seed: int
    nodes: int = 3
    clients: int = 3
    storm_s: float = 8.0
    """The duration of the fault phase, in virtual seconds. Afterwards everything is healed."""
    election_timeout_s: float = 0.5
    """The unit in which faults draw their durations."""

    # -- the network: per message ------------------------------------------------------
    latency_s: float = 0.001
    link_mbit: float = 0.0
    """The bandwidth of each link between nodes. If set, the nodes use their default limits and timers."""
    shared_uplink: bool = False
    """If true, all links of a node share one uplink of ``link_mbit``."""
    loss: float = 0.0
    repeat: float = 0.0
    reorder: float = 0.0
    """The fraction of messages delayed by up to ``reorder_s``, so that later ones overtake them."""
    reorder_s: float = 0.05
    edge_loss: float = 0.0
    """The fraction of client requests and responses that are lost."""
    edge_late: float = 0.0
    """The fraction of requests that arrive seconds late, after the client has switched nodes."""
    edge_repeat: float = 0.0
    """The fraction of clients' batches of offers that arrive twice."""
    one_address: bool = False
    """If true, clients reach only a load balancer, so followers must forward their calls to the leader."""

    # -- faults: mean seconds between two of a kind; 0: none ---------------------------
    partition_s: float = 0.0
    clog_s: float = 0.0
    crash_s: float = 0.0
    crash_leader: float = 0.5
    """The fraction of crashes that target the leader."""
    power_s: float = 0.0
    """Mean seconds between power losses, each of one node, several or all."""
    sync_error_s: float = 0.0
    slow_disk_s: float = 0.0
    pause_node_s: float = 0.0
    clock_jump_s: float = 0.0
    transfer_s: float = 0.0
    stop_s: float = 0.0
    install_crash: float = 0.0
    """The fraction of snapshot installations that are interrupted by a crash."""
    wiped_returns: bool = False
    """If true, a wiped node mistakenly restarts under its old id; otherwise it stays down until replaced."""
    fill_disks_s: float = 0.0
    """Mean seconds between filling disks, in runs without other faults, where availability is checked too."""
    down_s: float = 0.5
    """The mean downtime of a crashed node."""
    disk_s: float = 0.0003
    """The mean latency of a synced write."""
    sync_s: float = 0.0
    """A fixed additional latency of every synced write, which persists after the fault phase."""
    clock_rates: float = 0.0
    """The maximum drift of a node's clock rate, as a fraction."""
    lull: float = 0.0
    """The fraction of each ``LULL_PERIOD_S`` without new faults, so that the cluster makes progress."""

    def node_config(self, number: int) -> NodeConfig:
        """Return the configuration of node ``number``: the default limits and timers."""
        node = NodeId(number)
        return NodeConfig(node=node, cluster="sim", endpoint=endpoint(number), paxos=PaxosConfig(node=node))
