"""What a node is given: its settings, and the ports to time and network that a simulator swaps."""

from __future__ import annotations

import random
from dataclasses import field

from journal.lazy import dataclass
from journal.limits import Limits
from journal.paxos.config import PaxosConfig
from journal.paxos.relocation import Relocation
from journal.ports import Clock, Log
from journal.status import DISK_FREE_BYTES_MIN, Counters
from journal.storage import Storage
from journal.storage.usage import Disk
from journal.types import NodeId
from journal.workload import Workload


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """Everything that may be set about a node. ``validate`` checks it."""

    node: NodeId
    cluster: str
    """The cluster's id: peers and clients of another cluster are refused."""
    mark: str = ""
    """Of its history, as the folder has it (``journal.witness``)."""
    endpoint: str
    """Where clients and peers reach this node, ``host:port``."""
    paxos: PaxosConfig
    limits: Limits = field(default_factory=Limits)

    tick_interval_s: float = 0.025
    read_timeout_s: float = 3.0
    """How long a read waits for a leader to confirm it, or for a revision to arrive."""
    stop_timeout_s: float = 3.0
    """How long a stop waits for the handover and for what is in flight."""
    flush_interval_s: float = 0.1
    """How long folded state may wait for a log write to ride with."""
    retain_revisions: int = 0
    """The leader compacts what is older than the last so many revisions. 0: it does not by number."""
    retain_s: float = 0.0
    """The leader compacts what is older than so many seconds. 0: it does not by time."""
    bounds_history: bool = False
    """As leader of an empty journal, it records the default retention (``journal.retention``)."""
    workload: Workload = field(default_factory=Workload)
    pipeline_slots_max: int = 2
    """Slots in flight past which a part-full entry waits for more offers."""
    disk_free_bytes_min: int = DISK_FREE_BYTES_MIN
    """With less than this left on the data folder's file system, ``health`` raises an alarm."""
    http_port: int = 0
    """Where it is watched, for its status; 0: nowhere."""
    relocation: Relocation | None = None
    """Where the members are, if all of them were moved while nobody ran (``paxos.relocation``)."""

    def validate(self) -> None:
        """Raise ValueError that names the field that is wrong."""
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
    """What every part of a node may use."""

    config: NodeConfig
    storage: Storage
    clock: Clock
    rng: random.Random
    log: Log
    counters: Counters
    disk: Disk | None = None
    """The storage again, if its space can be measured and reclaimed."""
