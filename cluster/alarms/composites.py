"""Evaluates a composite alarm from the states of its children. PURE."""

from collections.abc import Iterable, Iterator

from cluster.alarms import alarms
from cluster.alarms.alarms import AnyView, CompositeView
from cluster.records.alarm_rule import parse
from cluster.records.alarms import BUILT_IN, AlarmState, StateValue
from cluster.state import ClusterState
from journal.offers import Offer

REASON_CHILDREN_MAX = 3


def with_descendants(state: ClusterState, names: Iterable[str]) -> dict[str, AnyView | None]:
    """Return these alarms and all that they depend on, by name. None: it does not exist."""
    reached: dict[str, AnyView | None] = {}
    waiting = list(names)[::-1]
    while waiting:
        if (name := waiting.pop()) not in reached:
            view = reached[name] = alarms.find_any(state, name)
            waiting += view.alarm.children if isinstance(view, CompositeView) else ()
    return reached


def due(state: ClusterState, view: CompositeView) -> StateValue | None:
    """Return the state to change to; None: it stays. A child that was deleted has insufficient data."""
    if view.alarm.name.startswith(BUILT_IN) and view.state.value is StateValue.INSUFFICIENT_DATA:
        return None  # it is new, and about to be raised
    children = _children(state, view)
    written = max([view.revision, *(child.state_revision for child in children)])
    if view.state.is_by_hand and view.state_revision > written:
        return None
    states = dict.fromkeys(view.alarm.children, StateValue.INSUFFICIENT_DATA)
    states.update((child.alarm.name, child.state.value) for child in children)
    value = StateValue.ALARM if parse(view.alarm.rule).holds(states) else StateValue.OK
    return None if value is view.state.value else value


def changes(state: ClusterState, now: float) -> Iterator[tuple[str, Offer]]:
    """Yield the changes that are due, by name.

    An alarm waits until all below it are up to date, or it could pass through a state that never held.
    """
    unsettled = {view.alarm.name: view for view in alarms.composites(state)}
    waiting = dict(unsettled)
    while ready := [it for it in waiting.values() if unsettled.keys().isdisjoint(it.alarm.children)]:
        for view in ready:
            del waiting[view.alarm.name]
            if value := due(state, view):
                yield view.alarm.name, _change(view, _children(state, view), value, now)
            else:
                del unsettled[view.alarm.name]


def _children(state: ClusterState, view: CompositeView) -> list[AnyView]:
    return [child for name in view.alarm.children if (child := alarms.find_any(state, name))]


def _change(view: CompositeView, children: list[AnyView], value: StateValue, now: float) -> Offer:
    latest = sorted(children, key=lambda child: -child.state.since)[:REASON_CHILDREN_MAX]
    causes = "".join(f"; {child.alarm.name} is {child.state.value}" for child in latest)
    reason = f"The rule is {'true' if value is StateValue.ALARM else 'false'}{causes}."
    offer = alarms.set_state(view, AlarmState(value=value, reason=reason, since=now), now)
    return offer._replace(
        expect=(*offer.expect, *(it for child in children for it in alarms.unchanged(child)))
    )
