"""Alarms that Synod raises itself, such as for a missed backup. PURE.

``cluster.status.problems`` lists them. The API's controller returns ``report(...)`` for each verdict, and
follows ``KINDS``, so that an alarm which somebody deletes or resets is raised again.

Each is a composite alarm whose rule is a constant, and whose description is the reason. So it has events and
a history, and other rules can name it.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace

from cluster.alarms import alarms
from cluster.alarms.alarms import AnyView, CompositeView
from cluster.kinds import Kind, digest
from cluster.offers.common import label_of, together
from cluster.records.alarms import BUILT_IN, AlarmState, CompositeAlarm, StateValue
from cluster.state import ClusterState
from journal.offers import Offer

KINDS = (Kind.COMPOSITE_ALARM, Kind.ALARM_STATE)
NAME_CHARACTERS_MAX = 255
REASON_CHARACTERS_MAX = 1_000
RESOLVED = "The problem is resolved."
GONE = "What it watched was deleted, or turned off."


def report(state: ClusterState, subject: str, problem: str, now: float, reason: str = "") -> list[Offer]:
    """Return the next offer, if any, that raises the alarm ``synod:SUBJECT``; without a problem, clears it.

    Each change of ``problem`` is a commit, so it must not hold the present time. It is shown by itself.
    ``reason`` replaces it in the alarm's state, and so in events.
    """
    name, problem = name_of(subject), problem[:REASON_CHARACTERS_MAX]
    view = alarms.find_any(state, name)
    if view is None:  # a new alarm has no event, so it is raised by the offer after this one
        return [alarms.put(None, CompositeAlarm(name=name, rule="FALSE", updated_at=now))] if problem else []
    if not isinstance(view, CompositeView):  # a user's, from before the name was reserved
        return [_deletion(view)] if problem else []
    value, rule = (StateValue.ALARM, "TRUE") if problem else (StateValue.OK, "FALSE")
    alarm = replace(view.alarm, rule=rule, description=problem or None)
    if alarm == view.alarm and view.state.value is value:
        return []
    since = view.state.since if view.state.value is value else now
    new = AlarmState(value=value, reason=reason or problem or RESOLVED, since=since)
    return [together(alarms.set_state(view, new, now), alarms.retag(view, alarm))]


def raised(state: ClusterState) -> dict[str, str]:
    """Return the problem of each raised alarm, by its name."""
    return {view.alarm.name: text for view in alarms.composites(state) if (text := view.alarm.raised_for)}


def forget_others(
    state: ClusterState, groups: Collection[str], subjects: Iterable[str], now: float
) -> list[Offer]:
    """Return the offers that delete the alarms in these groups, such as ``service``, but for ``subjects``.

    One that is raised is cleared first: a deletion has no event, so nobody would hear of its end.
    """
    kept, prefixes = set(map(name_of, subjects)), tuple(f"{BUILT_IN}{group}/" for group in groups)
    views = (view for view in alarms.composites(state) if view.alarm.name.startswith(prefixes))
    return [
        report(state, view.alarm.name.removeprefix(BUILT_IN), "", now, GONE)[0]
        if view.alarm.raised_for
        else _deletion(view)
        for view in views
        if view.alarm.name not in kept
    ]


def _deletion(view: AnyView) -> Offer:
    name = view.alarm.name
    return Offer(alarms.delete(name), expect=alarms.unchanged(view), label=label_of(f"delete alarm {name}"))


def name_of(subject: str) -> str:
    name = BUILT_IN + subject
    return name if len(name) <= NAME_CHARACTERS_MAX else f"{name[:190]}-{digest(name)}"
