"""Health checks of targets that get no requests: new ones, and those that are down.

HAProxy checks at the group's interval, and cannot be told to check now: a new task would idle for up to
30 seconds. So the balancer makes the same check itself, in quick succession, until the target is up.

HAProxy cannot read a gRPC status, which comes in trailers. It only connects to gRPC targets, and their checks
go on here, at the group's interval, while they get requests.
"""

from collections.abc import Callable, Mapping, Set
from weakref import WeakValueDictionary

import trio

from balancer.checks import TIMED_OUT, check
from balancer.seen import DENIED, Probed
from balancer.slots import Place
from cluster.records import TargetGroup

PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 1.0
AT_ONCE_MAX, GROUP_AT_ONCE_MAX = 256, 64
"""Checks under way. Targets whose last check timed out have as many again, and so hold up no others."""


class Probes:
    """One task for each target that is being checked. ``wake`` is called when there is news."""

    def __init__(self, nursery: trio.Nursery, wake: Callable[[], None]) -> None:
        self.found: dict[Place, Probed] = {}
        self.refused: Mapping[Place, str] = {}
        """Targets that fail without a connection, and why."""
        self.gateways: Mapping[str, str] = {}
        """As in ``Wanted``."""
        self._nursery = nursery
        self._wake = wake
        self._groups: Mapping[Place, TargetGroup] = {}
        self._serving: Set[Place] = frozenset()
        self._scopes: dict[Place, trio.CancelScope] = {}
        self._of_all = {is_silent: trio.CapacityLimiter(AT_ONCE_MAX) for is_silent in (False, True)}
        self._of_group: WeakValueDictionary[tuple[str, bool], trio.CapacityLimiter] = WeakValueDictionary()

    def watch(self, places: Mapping[Place, TargetGroup], serving: Set[Place] = frozenset()) -> None:
        """Check these from now on, and forget all others. ``serving``: those of them that get requests."""
        # What HAProxy took out is checked again at once: that it passed an interval ago says nothing.
        taken_out = {place for place in self._serving - serving if not self.found.get(place, Probed()).is_out}
        self._groups, self._serving = places, serving
        for place in (self._scopes.keys() - places.keys()) | taken_out:
            self._scopes.pop(place).cancel()
            self.found.pop(place, None)
        for place in places.keys() - self._scopes.keys():
            scope = self._scopes[place] = trio.CancelScope()
            self._nursery.start_soon(self._probe, place, scope)

    async def _probe(self, place: Place, scope: trio.CancelScope) -> None:
        began, probed = trio.current_time(), Probed()
        with scope:
            while group := self._groups.get(place):
                is_silent = probed.failure == TIMED_OUT
                share = self._of_group.setdefault(
                    (place[0], is_silent), trio.CapacityLimiter(GROUP_AT_ONCE_MAX)
                )
                async with share, self._of_all[is_silent]:
                    why, gateway = self.refused.get(place), self.gateways.get(place[1][0], "")
                    failure = f"{DENIED}/{why}" if why else await check(group, place[1], gateway)
                if scope.cancel_called:
                    return
                for_s, is_serving = trio.current_time() - began, place in self._serving
                probed = self.found[place] = probed.after(group, failure, for_s, is_serving=is_serving)
                if bool(failure) == is_serving:
                    self._wake()
                await trio.sleep(PAUSE_S_MAX if probed.passes else min(PAUSE_S_MAX, PAUSE_S_MIN + for_s / 5))
                if place in self._serving and not probed.is_out:
                    await trio.sleep(max(0, group.health_check_interval_seconds - PAUSE_S_MAX))
