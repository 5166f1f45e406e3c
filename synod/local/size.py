"""The CPU and memory of each agent of a local cluster: its share of this machine."""

from agent.host.size import Size, measure

CPU_LEAST, MEMORY_LEAST_MIB = 256, 128
"""Room for two tasks as `synod run` makes them, so that many agents can be tried on a small machine."""


def share(agents: int, size: Size | None = None) -> tuple[int, int]:
    """Return CPU units and MiB for each of ``agents`` on a machine of that size (None: this one)."""
    size = size or measure()
    return max(size.cpu // agents, CPU_LEAST), max(size.memory // agents, MEMORY_LEAST_MIB)
