"""Resources that a machine withholds from its tasks, and the order of OOM kills. PURE."""

from enum import StrEnum
from typing import NamedTuple

from agent.decide.memory import task_limit
from agent.decide.model import LocalTask
from cluster.records import ContainerDefinition
from journal.util.lazy import dataclass

PROCESSES_ALL_PERCENT, PROCESSES_EACH_PERCENT = 75, 15
"""Of the machine's processes and threads. The second is systemd's default for a service."""
OOM_SCORE_ADJ_MAX = 1000


class ReserveFor(StrEnum):
    """What runs on a machine besides tasks."""

    WORKER = "worker"
    SERVER = "server"


class _Reserve(NamedTuple):
    """``least`` is for idle programs. The rest grows with the machine, as their work does."""

    least: int
    percent: int
    most: int
    percent_max: int
    """So that a small machine is left with something to offer."""

    def of(self, total: int) -> int:
        return min(self.least + total * self.percent // 100, self.most, total * self.percent_max // 100)


_CPU = {ReserveFor.WORKER: _Reserve(96, 1, 1024, 25), ReserveFor.SERVER: _Reserve(224, 2, 2048, 25)}
_MEMORY_MIB = {ReserveFor.WORKER: _Reserve(320, 3, 4096, 50), ReserveFor.SERVER: _Reserve(768, 6, 8192, 75)}


def offered(cpu: int, memory_mib: int, reserve: ReserveFor | None) -> tuple[int, int]:
    """Return the CPU units and MiB that a machine of this size has for tasks."""
    if reserve is None:
        return cpu, memory_mib
    return cpu - _CPU[reserve].of(cpu), memory_mib - _MEMORY_MIB[reserve].of(memory_mib)


@dataclass(frozen=True, slots=True)
class Bounds:
    """What a reserve means for each container, in either runtime. The defaults are for no reserve."""

    offered_mib: int = 0
    machine_processes: int = 0

    @property
    def processes_each(self) -> int:
        return self.machine_processes * PROCESSES_EACH_PERCENT // 100

    @property
    def processes_all(self) -> int:
        return self.machine_processes * PROCESSES_ALL_PERCENT // 100

    def oom_score_adj(self, local: LocalTask, container: ContainerDefinition) -> int:
        """Return what makes the kernel kill the process that is furthest over its container's claim.

        The kernel adds this to a process's use, in thousandths of the memory, and kills the highest.
        """
        if not self.offered_mib:
            return 0
        of_task = task_limit(local)
        claim_mib = container.memory_reservation or container.memory or (of_task.mib if of_task else 0)
        return max(OOM_SCORE_ADJ_MAX - OOM_SCORE_ADJ_MAX * claim_mib // self.offered_mib, 1)


UNBOUNDED = Bounds()
