"""Columns and labels of the metric histories of agents and balancers. PURE."""

from typing import Final, NamedTuple

from cluster.measure.history import Shape

PATH: Final = "/v1/usage"
"""Where both serve it."""

TASK, USED, RESERVED, OFFERED = "task", "used", "reserved", "offered"
"""The label ``kind`` of an agent's tracks. The last three are of its machine: what all tasks use, what they
reserve, and what it offers. A task has the labels ``task``, ``family``, ``service``, ``deployment`` and
``team``, and its reservation in ``cpu`` and ``memory``. A balancer's tracks have ``group`` and ``balancer``,
as CloudWatch's dimensions name them."""
MACHINE: Final = {"of": "machine"}
"""A further label of the machine's three."""


class Use(NamedTuple):
    """CPU in units (1024 a core) and memory in MiB, summed over the samples."""

    time: float
    seconds: float
    """That the samples cover."""
    samples: float
    cpu: float
    cpu_min: float
    cpu_max: float
    memory: float
    memory_min: float
    memory_max: float

    @classmethod
    def of(cls, time: float, seconds: float, cpu: float, memory: float) -> Use:
        return cls(time, seconds, 1, cpu, cpu, cpu, memory, memory, memory)

    def summary(self, resource: str) -> tuple[float, float, float]:
        """Return the sum, minimum and maximum of ``cpu`` or ``memory``."""
        if resource == "cpu":
            return self.cpu, self.cpu_min, self.cpu_max
        return self.memory, self.memory_min, self.memory_max

    def integral(self, resource: str) -> float:
        """Return the amount of ``cpu`` or ``memory`` multiplied by the seconds that it was used for."""
        return self.summary(resource)[0] / self.samples * self.seconds


class Traffic(NamedTuple):
    """Of one target group at one balancer."""

    time: float
    samples: float
    """Of the targets' health. 0 while no balancer process looked: then the minima are ``UNTIMED``."""
    requests: float
    """Or TCP connections."""
    target_2xx: float
    target_3xx: float
    target_4xx: float
    target_5xx: float
    own_5xx: float
    """Responses that no target gave."""
    healthy: float
    healthy_min: float
    healthy_max: float
    unhealthy: float
    unhealthy_min: float
    unhealthy_max: float
    timed: float
    """The responses that ``latency`` is the sum of, in seconds. Without any, the minimum is ``UNTIMED``."""
    latency: float
    latency_min: float
    latency_max: float


def reservation_of(label: str) -> int:
    """Return the number in a task's label ``cpu`` or ``memory``."""
    return int(label) if label.isdecimal() and len(label) < 20 else 0


UNTIMED: Final = 1e9
USE: Final = Shape(Use._fields, "f")
TRAFFIC: Final = Shape(Traffic._fields, "d")
