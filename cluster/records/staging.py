"""Settings and progress of blue/green, canary and linear releases. PURE.

Shares of requests are in permille: ECS counts in tenths of a percent.
"""

from enum import StrEnum

from cluster.codec import Record
from journal.util.lazy import dataclass

WHOLE = 1000
STEPS_MAX = 40


class Stage(StrEnum):
    """ECS's lifecycle stages, in order."""

    RECONCILE_SERVICE = "RECONCILE_SERVICE"
    PRE_SCALE_UP = "PRE_SCALE_UP"
    SCALE_UP = "SCALE_UP"
    POST_SCALE_UP = "POST_SCALE_UP"
    TEST_TRAFFIC_SHIFT = "TEST_TRAFFIC_SHIFT"
    POST_TEST_TRAFFIC_SHIFT = "POST_TEST_TRAFFIC_SHIFT"
    PRE_PRODUCTION_TRAFFIC_SHIFT = "PRE_PRODUCTION_TRAFFIC_SHIFT"
    PRODUCTION_TRAFFIC_SHIFT = "PRODUCTION_TRAFFIC_SHIFT"
    POST_PRODUCTION_TRAFFIC_SHIFT = "POST_PRODUCTION_TRAFFIC_SHIFT"
    BAKE_TIME = "BAKE_TIME"
    CLEAN_UP = "CLEAN_UP"


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(Record):
    """A PAUSE hook at one stage."""

    stage: Stage
    timeout_s: float
    continues: bool = False
    """After its timeout; otherwise the release is rolled back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Staging(Record):
    """How a deployment gets its requests. Until it has all, the one before keeps all its tasks."""

    shares: tuple[int, ...] = ()
    """The steps before the whole."""
    step_s: float | None = None
    """How long each lasts; None: until it is promoted."""
    bake_s: float = 0.0
    pauses: tuple[Pause, ...] = ()

    def problem(self) -> str | None:
        is_valid = len(self.shares) <= STEPS_MAX and all(0 < share < WHOLE for share in self.shares)
        return None if is_valid else f"expected up to {STEPS_MAX} shares between 0 and {WHOLE}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Position(Record):
    """How far such a deployment is."""

    step: int = 0
    """Of ``cluster.state.stages.steps_of``."""
    since: float = 0.0
    silent_since: float | None = None
    """Since when the step's time is paused, because nobody can report on the new tasks."""
    is_cleaning_up: bool = False
    """Its tasks are the service's now."""
    is_continued: bool = False
    """Somebody has ended this step's pause."""
    is_promoted: bool = False
    """Nothing is waited for any more, but its tasks' health."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Shift(Record):
    """What one balancer does for such a deployment, and has counted since."""

    share: int = 0
    is_tested: bool = False
    new_requests: int = 0
    new_errors: int = 0
    old_requests: int = 0
    old_errors: int = 0
    """Errors are responses with a status of 500 or more."""
    counted_minutes: int | None = None
    """At this share, while the new release had a target. Upgrade from 1.1.0: never None."""

    def problem(self) -> str | None:
        is_valid = 0 <= self.new_errors <= self.new_requests and 0 <= self.old_errors <= self.old_requests
        return None if is_valid else "expected no more errors than requests"
