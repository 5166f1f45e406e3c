"""Alarms as the state shows them, and the offers that change them. PURE.

An alarm's history is a ring of keys. Its state record counts the entries, and every offer is conditional on
that record, so nobody has to read the history to add to it.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from cluster.kinds import Kind, digest
from cluster.offers.common import label_of, put_if
from cluster.records.alarms import Alarm, AlarmHistoryItem, AlarmState, BaseAlarm, CompositeAlarm, HistoryType
from cluster.state import ClusterState
from journal.offers import Delete, DeleteRange, Offer, Put, prefix_range

KINDS = (Kind.ALARM, Kind.COMPOSITE_ALARM)
HISTORY_MAX = 50
"""Entries that each alarm keeps."""


class AlarmView(NamedTuple):
    alarm: Alarm
    state: AlarmState
    revision: int = 0
    state_revision: int = 0

    @property
    def acting(self) -> tuple[str, ...]:
        """The ARNs of the actions that apply now."""
        return self.alarm.actions(self.state.value)


class CompositeView(NamedTuple):
    alarm: CompositeAlarm
    state: AlarmState
    revision: int = 0
    state_revision: int = 0


AnyView = AlarmView | CompositeView


def find_any(state: ClusterState, name: str) -> AnyView | None:
    return any_by_digest(state, digest(name))


def any_by_digest(state: ClusterState, key: str) -> AnyView | None:
    return by_digest(state, key) or _view(CompositeView, Kind.COMPOSITE_ALARM, state, key)


def composites(state: ClusterState) -> Iterator[CompositeView]:
    views = (any_by_digest(state, key) for key in state.records(Kind.COMPOSITE_ALARM))
    return (view for view in views if isinstance(view, CompositeView))


def find(state: ClusterState, name: str) -> AlarmView | None:
    """Return a metric alarm."""
    return by_digest(state, digest(name))


def by_digest(state: ClusterState, key: str) -> AlarmView | None:
    return _view(AlarmView, Kind.ALARM, state, key)


def _view[V: (AlarmView, CompositeView)](
    view: type[V], kind: Kind, state: ClusterState, key: str
) -> V | None:
    """Return the alarm whose keys end so. One that lies under another name's key does not exist."""
    at, known = state.records(kind).get(key), state.records(Kind.ALARM_STATE).get(key)
    if at is None or digest(at.record.name) != key:
        return None
    if known is None:
        return view(at.record, AlarmState(since=at.record.updated_at), at.revision)
    return view(at.record, known.record, at.revision, known.revision)


def every(state: ClusterState) -> Iterator[AlarmView]:
    """Yield all metric alarms, in no useful order."""
    return filter(None, (by_digest(state, key) for key in state.records(Kind.ALARM)))


def put(old: AnyView | None, alarm: BaseAlarm) -> Offer:
    """Return the offer that creates or replaces an alarm. Its state stays."""
    state = old.state if old else AlarmState(since=alarm.updated_at)
    summary = "updated" if old else "created"
    item = AlarmHistoryItem(
        name=alarm.name,
        number=state.entries,
        type=HistoryType.CONFIGURATION,
        created_at=alarm.updated_at,
        summary=f'Alarm "{alarm.name[:200]}" {summary}',
    )
    puts = (Put(_key(alarm), alarm.pack()), *_recorded(state, item))
    expect = unchanged(old) if old else _absent(alarm.name)
    return Offer(puts, expect=expect, label=label_of(f"alarm {alarm.name} {summary}"))


def retag(old: AnyView, alarm: BaseAlarm) -> Offer:
    return put_if(_key(alarm), old.revision, alarm, f"tag {alarm.name}")


def set_state(old: AnyView, new: AlarmState, now: float) -> Offer:
    """Return the offer that changes an alarm's state, unless the alarm or its state has changed."""
    name = old.alarm.name
    item = AlarmHistoryItem(
        name=name,
        number=old.state.entries,
        type=HistoryType.STATE,
        created_at=now,
        summary=f"Alarm updated from {old.state.value} to {new.value}",
        old=old.state,
        new=new,
    )
    return Offer(_recorded(new, item), expect=unchanged(old), label=label_of(f"alarm {name} {new.value}"))


def confirm(view: AlarmView, through: float) -> Offer:
    """Return the offer that records an evaluation which left the state as it is."""
    name, state = view.alarm.name, replace(view.state, confirmed_through=through)
    puts = (Put(Kind.ALARM_STATE.key(name), state.pack()),)
    return Offer(puts, expect=unchanged(view), label=label_of(f"alarm {name} evaluated"))


def delete(name: str) -> tuple[Delete | DeleteRange, ...]:
    """Return what deletes an alarm with its state and history, also if it cannot be decoded."""
    history = DeleteRange(*prefix_range(Kind.ALARM_HISTORY.key(name)))
    return *(Delete(kind.key(name)) for kind in (*KINDS, Kind.ALARM_STATE)), history


def _absent(name: str) -> tuple[tuple[bytes, int], ...]:
    return tuple((kind.key(name), 0) for kind in KINDS)


def _key(alarm: BaseAlarm) -> bytes:
    return (Kind.COMPOSITE_ALARM if isinstance(alarm, CompositeAlarm) else Kind.ALARM).key(alarm.name)


def _recorded(state: AlarmState, item: AlarmHistoryItem) -> tuple[Put, Put]:
    return (
        Put(Kind.ALARM_STATE.key(item.name), replace(state, entries=item.number + 1).pack()),
        Put(Kind.ALARM_HISTORY.key(item.name, str(item.number % HISTORY_MAX)), item.pack()),
    )


def unchanged(view: AnyView) -> tuple[tuple[bytes, int], ...]:
    name = view.alarm.name
    alarm = (_key(view.alarm), view.revision)
    # A state record that is set aside has no revision here: it is replaced.
    return (alarm, (Kind.ALARM_STATE.key(name), view.state_revision)) if view.state_revision else (alarm,)
