"""Keeps composite alarms in the state that their rules call for. PURE."""

from collections.abc import Iterable

from cluster.alarms import alarms, composites
from cluster.controller import Context, Controller, Key, Result
from cluster.kinds import Kind

PAUSE_S = 0.2


class CompositeController(Controller):
    """It has one key, because alarms depend on each other. Each is a part of its own."""

    name = "composite-alarms"
    kinds = (*alarms.KINDS, Kind.ALARM_STATE)

    def keys(self, context: Context) -> Iterable[Key]:
        return [("rules",)]

    def reconcile(self, context: Context, key: Key) -> Result:
        return Result(parts=dict(composites.changes(context.state, context.now)), pause_s=PAUSE_S)
