"""Task count limits, failure threshold and delays of a deployment, with ECS's rounding. PURE."""

import math
from collections.abc import Callable

from cluster.records import DeploymentCircuitBreaker, ThresholdType
from journal.util.backoff import doubled_s

Deadline = Callable[[float, float], float]
"""``Context.deadline``."""

BREAKER_FAILURES_MIN = 3
BREAKER_FAILURES_MAX = 200

BREAKER_PERCENT = 50

HEALTHY_AFTER_S_DEFAULT = 40.0
"""A task without a health check counts as healthy when it has been RUNNING for so long, as in ECS."""
HEALTHY_AFTER_S_OF_PROJECTS = 5.0
"""At most, in a Compose project: as in Docker Swarm."""
START_ASSUMED_S = 300.0
"""A task whose reported start lies in the future counts as started this long after it was placed."""
SHORT_RUN_S = 60.0
"""A task that ended by itself and ran no longer has failed; one that ran longer had just ended."""
OUTLIVE_FACTOR = 2.0
OUTLIVE_MAX_S = 300.0
"""What ends by itself after a longer run than this says nothing of the other tasks."""
BACKOFF_FREE_PERCENT = 10
BACKOFF_FIRST_S = 1.0
BACKOFF_MAX_S = 900.0
BACKOFF_MAX_S_OF_PROJECTS = 60.0
"""As Docker's."""


def minimum_healthy(desired: int, percent: int) -> int:
    """Return how many tasks must stay healthy: rounded up, as ECS does."""
    return -(-desired * percent // 100)


def maximum_live(desired: int, percent: int) -> int:
    """Return how many tasks may take up room: rounded down, as ECS does."""
    return desired * percent // 100


def breaker_threshold(desired: int, breaker: DeploymentCircuitBreaker | None = None) -> int:
    """Return after how many failures the circuit breaker gives a deployment up."""
    given = breaker.threshold_configuration if breaker else None
    kind, value = (given.type, given.value) if given else (ThresholdType.BOUNDED_PERCENT, BREAKER_PERCENT)
    if kind is ThresholdType.COUNT:
        return max(1, value)
    failures = -(-desired * value // 100)
    if kind is ThresholdType.UNBOUNDED_PERCENT:
        return max(1, failures)
    return max(BREAKER_FAILURES_MIN, min(BREAKER_FAILURES_MAX, failures))


def outlive_s(ran_s: float) -> float:
    """Return how long a task has to run before it is healthy where another ended by itself after ``ran_s``.

    So tasks that keep crashing are not taken for healthy ones between two crashes, however far apart.
    """
    return min(OUTLIVE_MAX_S, OUTLIVE_FACTOR * ran_s) if ran_s < OUTLIVE_MAX_S else 0.0


def backoff_s(failures: int, desired: int) -> float:
    """Return how long to wait after ``failures`` failures in a row.

    They are counted by rounds of ``desired`` tasks, so that six tasks that fail together are
    one failure of the service and not six. A few of many are no crash loop, and are replaced at once.
    """
    if failures * 100 <= desired * BACKOFF_FREE_PERCENT:
        return 0.0
    rounds = math.ceil(failures / max(1, desired))
    return doubled_s(BACKOFF_FIRST_S, rounds - 1, BACKOFF_MAX_S)
