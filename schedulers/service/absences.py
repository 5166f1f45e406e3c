"""Records in the journal when each agent became unreachable: an expired lease has no timestamp. PURE.

Every copy of the scheduler sees the same at the same moment, so each waits a while of its own: the first
one writes, and the others see that it was done. What is over sooner is not worth a record.
"""

from collections.abc import Iterable

from cluster import offers
from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from cluster.records import InstanceStatus

NOTED_AFTER_S = (1.0, 3.0)


class AbsenceController(Controller):
    """Its keys are (cluster, instance)."""

    name = "absences"
    kinds = (Kind.INSTANCE, Kind.ALIVE, Kind.AWAY)

    def __init__(self) -> None:
        self._seen: dict[Key, tuple[float, float]] = {}
        """Of instances whose record is out of date: since when, and when to write (monotonic)."""

    def keys(self, context: Context) -> Iterable[Key]:
        state = context.state
        return [(cluster, name) for cluster in state.clusters for name in state.instance_ids(cluster)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        return [(changed.cluster, changed.instance)]

    def reconcile(self, context: Context, key: Key) -> Result:
        view = context.state.instance(*key)
        if view is None or view.status is InstanceStatus.INACTIVE or view.connected == (view.away is None):
            self._seen.pop(key, None)
            return Result()
        first = context.now, context.monotonic + context.rng.uniform(*NOTED_AFTER_S)
        since, due_at = self._seen.setdefault(key, first)
        if context.monotonic < due_at:
            return Result(wake_at=context.now + due_at - context.monotonic)
        if view.away is not None:
            return Result([offers.note_back(view.cluster, view.id, view.away.revision)])
        assert view.registration is not None
        return Result(
            [offers.note_away(view.cluster, view.id, since, registration=view.registration.revision)]
        )
