"""Makes the health checks that no engine makes, each in its time. ``agent.decide.health`` counts them."""

from collections.abc import Awaitable, Callable, Hashable

import trio

from agent.decide import health
from cluster.records import HealthCheck, HealthStatus


class Checks:
    """Begins anew with each agent process: until then a container's health is UNKNOWN."""

    def __init__(self, wall: Callable[[], float]) -> None:
        self._wall = wall
        self._known: dict[tuple[str, str], tuple[Hashable, health.Health]] = {}

    def status(self, where: tuple[str, str], run: Hashable) -> HealthStatus:
        """``where``: the task and the container. ``run``: what tells its starts apart."""
        known = self._of(where, run)
        return known.status if known else HealthStatus.UNKNOWN

    def forget(self, where: tuple[str, str]) -> None:
        self._known.pop(where, None)

    async def until_changed(
        self,
        where: tuple[str, str],
        run: Hashable,
        check: HealthCheck,
        started_at: float,
        passes: Callable[[], Awaitable[bool]],
    ) -> None:
        """Check a container until its status changes."""
        known = self._of(where, run) or health.first(check, self._wall())
        self._known[where] = run, known
        status = known.status
        base = self._wall() - trio.current_time()  # a jump of the wall clock must not end the start period
        while known.status is status:
            await trio.sleep(min(max(known.next_at - base - trio.current_time(), 0.0), check.interval))
            passed = await passes()
            now = base + trio.current_time()
            known = health.checked(check, known, passed=passed, started_at=started_at, now=now)
            self._known[where] = run, known

    def _of(self, where: tuple[str, str], run: Hashable) -> health.Health | None:
        of_run, known = self._known.get(where, (None, None))
        return known if of_run == run else None
