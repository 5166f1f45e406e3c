"""A node's settings, and its injected dependencies, which the simulator replaces."""

import random
from dataclasses import field

from journal.limits import Limits
from journal.model.workload import Workload
from journal.paxos.config import PaxosConfig
from journal.paxos.relocation import Relocation
from journal.ports import Clock, Log
from journal.status import DISK_FREE_BYTES_MIN, Counters
from journal.storage import Storage
from journal.storage.usage import Disk
from journal.types import NodeId
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """A node's settings. Check them with ``validate``."""

    node: NodeId
    cluster: str
    """The cluster's id: peers and clients of another cluster are refused."""
    mark: str = ""
    """Random id that tells a cluster restored from a backup from the original; empty if never restored."""
    endpoint: str
    """This node's address for clients and peers, ``host:port``."""
    paxos: PaxosConfig
    limits: Limits = field(default_factory=Limits)

    tick_interval_s: float = 0.025
    read_timeout_s: float = 3.0
    """How long a read waits for a leader to confirm it, or for a revision to arrive."""
    stop_timeout_s: float = 3.0
    """Time limit of a graceful stop, which waits for the leadership transfer and in-flight offers."""
    flush_interval_s: float = 0.1
    """Maximum time that the fold's writes to the key space wait to share a disk write with the log."""
    retain_revisions: int = 0
    """The leader compacts all but this many recent revisions. 0: no limit by count."""
    retain_s: float = 0.0
    """The leader compacts revisions older than this. 0: no limit by age."""
    bounds_history: bool = False
    """If true, the leader of an empty journal writes the default history limits (``model.retention``)."""
    workload: Workload = field(default_factory=Workload)
    pipeline_slots_max: int = 2
    """With this many slots in flight, a partly filled entry waits for more offers."""
    disk_free_bytes_min: int = DISK_FREE_BYTES_MIN
    """The node raises an alarm if the data directory's file system has less free space than this."""
    http_port: int = 0
    """Port of the HTTP monitoring listener, reported in the status. 0: none."""
    relocation: Relocation | None = None
    """The members' new addresses, if all moved while the cluster was down (``paxos.relocation``)."""

    def validate(self) -> None:
        """Raise ``ValueError``, naming the invalid field."""
        self.limits.validate()
        self.paxos.validate()
        if not self.cluster or len(self.cluster) > 64:
            raise ValueError(f"cluster must have 1 to 64 characters, not {self.cluster!r}")
        if self.paxos.node != self.node:
            raise ValueError(f"paxos.node is {self.paxos.node}, but node is {self.node}")
        if self.paxos.window_slots_max != self.limits.window_slots_max:
            raise ValueError("paxos.window_slots_max and limits.window_slots_max must be equal")
        for name in ("tick_interval_s", "read_timeout_s", "stop_timeout_s", "flush_interval_s"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} must be positive")
        if self.retain_revisions < 0 or self.retain_s < 0:
            raise ValueError("retain_revisions and retain_s must not be negative")
        if self.disk_free_bytes_min < 0:
            raise ValueError("disk_free_bytes_min must not be negative")
        if not 1 <= self.pipeline_slots_max <= self.limits.window_slots_max:
            raise ValueError("pipeline_slots_max must be between 1 and window_slots_max")


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """Dependencies shared by all components of a node."""

    config: NodeConfig
    storage: Storage
    clock: Clock
    rng: random.Random
    log: Log
    counters: Counters
    disk: Disk | None = None
    """The same object as ``storage``, if its disk usage can be measured and reclaimed."""
