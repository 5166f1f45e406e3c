"""Provider records: the pools that a live scheduler can start machines for, and the machine specs. PURE."""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Provider(Record):
    """What a scheduler's provider program said of one pool. Bound to that scheduler's lease.

    It never names the program: nothing in the journal decides what a scheduler executes.
    """

    cpu: int = 0
    """That a new machine offers; 0 until the program has described the pool."""
    memory: int = 0
    resources: Mapping[str, int] = empty_map()
    attributes: Mapping[str, str] = empty_map()
    machines_max: int | None = None
    """The most machines that it starts for this pool in one cluster; None: it names no limit."""
    clusters: tuple[str, ...] | None = None
    """Those to which its scheduler is bound; None: it is not."""
    host: str = ""
    """Where the scheduler runs, for people."""
    error: str = ""
    """Why its last ``describe`` or ``list`` failed."""

    @property
    def is_described(self) -> bool:
        return self.cpu > 0 and self.memory > 0

    @property
    def is_pending(self) -> bool:
        """Say whether the first ``describe`` is still under way."""
        return not self.is_described and not self.error

    def serves(self, cluster: str) -> bool:
        return self.clusters is None or cluster in self.clusters

    def problem(self) -> str | None:
        amounts = self.cpu, self.memory, self.machines_max or 0, *self.resources.values()
        return "an amount is negative" if min(amounts) < 0 else None
