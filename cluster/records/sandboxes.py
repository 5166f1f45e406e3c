"""The limits of a task that runs untrusted code. ``cluster.containers.sandbox`` has the rules. PURE."""

from cluster.codec import Record
from journal.util.lazy import dataclass

MIB = 1 << 20
RANGES = {
    "processes": (16, 32_768, ""),  # a container runtime needs some threads to start
    "output": (1, 1024 * MIB, " bytes"),
    "scratch": (1, 1024 * 1024, " MiB"),
    "timeout": (1, 7 * 24 * 3600, " s"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Sandbox(Record):
    """A task that reaches one of these is killed. Its memory limit is its ``memory``, as for any task."""

    processes: int = 64
    """Processes and threads at one time."""
    output: int = MIB
    """Bytes of standard output and standard error together."""
    scratch: int = 64
    """MiB of files."""
    timeout: int = 60
    """Seconds from its start."""

    def problem(self) -> str | None:
        for name, (low, high, unit) in RANGES.items():
            if not low <= (value := getattr(self, name)) <= high:
                return f"{name} {value} is outside {low} to {high}{unit}"
        return None
