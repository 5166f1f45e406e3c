"""Alarms as the state shows them, and the offers that change them. PURE.

An alarm's history is a ring of keys. Its state record counts the entries, and every offer is conditional on
that record, so nobody has to read the history to add to it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from cluster.kinds import Kind, digest
from cluster.offers.common import label_of
from cluster.records.alarms import Alarm, AlarmHistoryItem, AlarmState, HistoryType
from cluster.state import ClusterState
from journal.offers import Delete, DeleteRange, Offer, Put, prefix_range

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


def find(state: ClusterState, name: str) -> AlarmView | None:
    return by_digest(state, digest(name))


def by_digest(state: ClusterState, key: str) -> AlarmView | None:
    """Return the alarm whose keys end so. One that lies under another name's key does not exist."""
    at, known = state.records(Kind.ALARM).get(key), state.records(Kind.ALARM_STATE).get(key)
    if at is None or digest(at.record.name) != key:
        return None
    if known is None:
        return AlarmView(at.record, AlarmState(since=at.record.updated_at), at.revision)
    return AlarmView(at.record, known.record, at.revision, known.revision)


def every(state: ClusterState) -> Iterator[AlarmView]:
    """Yield all alarms, in no useful order."""
    return filter(None, (by_digest(state, key) for key in state.records(Kind.ALARM)))


def put(old: AlarmView | None, alarm: Alarm) -> Offer:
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
    puts = (Put(Kind.ALARM.key(alarm.name), alarm.pack()), *_recorded(state, item))
    expect = _unchanged(old) if old else ((Kind.ALARM.key(alarm.name), 0),)
    return Offer(puts, expect=expect, label=label_of(f"alarm {alarm.name} {summary}"))


def retag(old: AlarmView, alarm: Alarm) -> Offer:
    key = Kind.ALARM.key(alarm.name)
    return Offer(
        (Put(key, alarm.pack()),), expect=((key, old.revision),), label=label_of(f"tag {alarm.name}")
    )


def set_state(old: AlarmView, new: AlarmState, now: float) -> Offer:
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
    return Offer(_recorded(new, item), expect=_unchanged(old), label=label_of(f"alarm {name} {new.value}"))


def confirm(view: AlarmView, through: float) -> Offer:
    """Return the offer that records an evaluation which left the state as it is."""
    name, state = view.alarm.name, replace(view.state, confirmed_through=through)
    puts = (Put(Kind.ALARM_STATE.key(name), state.pack()),)
    return Offer(puts, expect=_unchanged(view), label=label_of(f"alarm {name} evaluated"))


def delete(name: str) -> tuple[Delete | DeleteRange, ...]:
    """Return what deletes an alarm with its state and history, also if it cannot be decoded."""
    history = DeleteRange(*prefix_range(Kind.ALARM_HISTORY.key(name)))
    return Delete(Kind.ALARM.key(name)), Delete(Kind.ALARM_STATE.key(name)), history


def _recorded(state: AlarmState, item: AlarmHistoryItem) -> tuple[Put, Put]:
    return (
        Put(Kind.ALARM_STATE.key(item.name), replace(state, entries=item.number + 1).pack()),
        Put(Kind.ALARM_HISTORY.key(item.name, str(item.number % HISTORY_MAX)), item.pack()),
    )


def _unchanged(view: AlarmView) -> tuple[tuple[bytes, int], ...]:
    name = view.alarm.name
    alarm = (Kind.ALARM.key(name), view.revision)
    # A state record that is set aside has no revision here: it is replaced.
    return (alarm, (Kind.ALARM_STATE.key(name), view.state_revision)) if view.state_revision else (alarm,)
