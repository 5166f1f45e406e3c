"""Process nemesis for the control plane: kills or pauses individual processes, then restores them."""

import contextlib
import heapq
import itertools
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable

from synod.local import LocalCluster
from synod.local.state import LocalClusterError
from tests.chaos.mesos.load import MASTERS, FrameworkLoad

NODES = 3
AGENTS = 5
SCHEDULERS = 3
BALANCERS = 2
FAULT_WEIGHTS = {"agent": 2, "scheduler": 2, "schedulers": 1, "node": 1, "pause": 1, "api": 1, "balancer": 2}
VICTIM_EVERY_S = (2.0, 5.0)
"""The range of the interval between faults of a Mesos master or framework."""
MASTER_PAUSED = 0.3
"""The fraction of a Mesos master's faults that are pauses, not kills. Long pauses make its leases expire."""


class ProcessNemesis:
    """Kills and pauses processes, and counts the faults by kind. Another thread may call ``spare``."""

    def __init__(
        self,
        cluster: LocalCluster,
        frameworks: FrameworkLoad,
        rng: random.Random,
        counts: Counter[str],
        tell: Callable[[str], None],
        can_lose: Callable[[str], bool],
    ) -> None:
        self.tell, self._can_lose = tell, can_lose
        self._cluster, self._frameworks, self._rng, self._counts = cluster, frameworks, rng, counts
        self._recoveries: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._down: set[str] = set()
        self._spared: frozenset[str] = frozenset()
        self._lock = threading.Lock()

    def spare(self, names: Iterable[str]) -> None:
        """Exempt these processes from further faults, replacing the previous exemptions."""
        with self._lock:
            self._spared = frozenset(names)

    def are_spared_up(self) -> bool:
        return not any(name in self._down for name in self._spared)

    def note(self, kind: str, text: str) -> None:
        self._counts[kind] += 1
        self.tell(text)

    def recover(self, now: float) -> None:
        """Restart or resume the processes whose downtime is over."""
        while self._recoveries and self._recoveries[0][0] <= now:
            heapq.heappop(self._recoveries)[2]()

    def harm(self) -> None:
        with self._lock:
            self._inject()

    def _inject(self) -> None:
        what = self._rng.choices(list(FAULT_WEIGHTS), list(FAULT_WEIGHTS.values()))[0]
        match what:
            case "agent":
                number = self._rng.randint(1, AGENTS)
                self._kill(what, f"agent-{number}", lambda: self._cluster.start_agent(number), 4.0)
            case "scheduler":
                number = self._rng.randint(1, SCHEDULERS)
                self._kill(what, f"scheduler-{number}", self._cluster.start_schedulers, 4.0)
            case "schedulers":
                for number in range(1, SCHEDULERS + 1):
                    self._kill(what, f"scheduler-{number}", self._cluster.start_schedulers, 2.0)
            case "node" | "pause":
                if any(name.startswith("node-") for name in self._down):
                    return  # keep a majority up
                number = self._rng.randint(1, NODES)
                if what == "node":
                    self._kill(what, f"node-{number}", lambda: self._cluster.start_node(number), 5.0)
                else:
                    self._pause(what, f"node-{number}", 3.0)
            case "balancer":
                self._kill(
                    what, f"balancer-{self._rng.randint(1, BALANCERS)}", self._cluster.start_extras, 6.0
                )
            case "api":
                self._kill(what, "api", self._cluster.start_api, 1.0)

    def inject_mesos_fault(self, name: str) -> None:
        if name in MASTERS and self._rng.random() < MASTER_PAUSED:
            self._pause("mesos pause", name, 14.0)
        elif name in MASTERS:
            self._kill("mesos", name, self._cluster.start_extras, 4.0)
        elif name not in self._down:
            self._frameworks.kill(name)
            self._schedule_recovery(
                "framework", name, lambda: self._frameworks.spawn(name), self._rng.uniform(0.2, 4.0)
            )

    def _may_target(self, name: str) -> bool:
        return name not in self._down and name not in self._spared and self._can_lose(name)

    def _kill(self, what: str, name: str, restart: Callable[[], object], down_s: float) -> None:
        if not self._may_target(name):
            return
        try:
            self._cluster.kill(name, signal.SIGKILL)
        except LocalClusterError:
            return  # the process is just starting, or has exited
        self._schedule_recovery(what, name, restart, self._rng.uniform(0.2, down_s))

    def _pause(self, what: str, name: str, down_s: float) -> None:
        if not self._may_target(name):
            return
        with contextlib.suppress(LocalClusterError):
            self._cluster.kill(name, signal.SIGSTOP)
            self._schedule_recovery(
                what, name, lambda: self._cluster.kill(name, signal.SIGCONT), self._rng.uniform(0.3, down_s)
            )

    def _schedule_recovery(self, what: str, name: str, restart: Callable[[], object], down_s: float) -> None:
        self._down.add(name)
        self.note(what, f"{what} {name} down for {down_s:.1f} s")

        def run_recovery() -> None:
            restart()
            self._down.discard(name)

        heapq.heappush(self._recoveries, (time.monotonic() + down_s, next(self._order), run_recovery))
