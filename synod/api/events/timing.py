"""Rules with a ``ScheduleExpression``. PURE.

A target that runs a fixed task becomes a schedule of its cluster (``schedulers.schedule``), which keeps a
record of each run. For all other targets the rule publishes a ``Scheduled Event``, which is routed to them.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from cluster.keys import uuid_of
from cluster.records.events import PUBLISHED, Entry, Fired, Published, Rule, fired_key, rule_key
from cluster.state import At
from cluster.syntax.cron_fields import ExpressionInvalid
from cluster.syntax.schedules import times
from journal.model.clocks import is_future
from journal.offers import Offer, Put
from synod.api.aws.arns import Arns
from synod.api.events.arns import Sink, rule_arn, sink_of
from synod.api.events.inputs import depends_on_event
from synod.api.stream.derive import SCHEDULED_SOURCE


def started_by(rule: str) -> str:
    return f"events-rule/{rule}"


def has_schedule(target: Mapping[str, Any]) -> bool:
    """Say whether a target of a scheduled rule is run by a schedule of its own."""
    return sink_of(target["Arn"])[0] is Sink.TASK and not depends_on_event(target)


def schedules_of(rule: Rule) -> dict[tuple[str, str], Mapping[str, Any]]:
    """Return those targets, by the cluster and name of their schedule."""
    start = f"rule-{rule.name.replace('.', '_')}"
    return {
        (sink_of(target["Arn"])[1], f"{start}-{uuid_of(f'{rule.name}/{name}')[:8]}"): target
        for name, target in rule.targets.items()
        if rule.schedule and has_schedule(target)
    }


def fires(rule: Rule) -> bool:
    """Say whether a rule publishes scheduled events."""
    return bool(rule.schedule) and rule.enabled and not all(map(has_schedule, rule.targets.values()))


def next_due(rule: Rule, fired: Fired | None) -> float | None:
    """Return when a rule's next event is or was due."""
    if not fires(rule):
        return None
    after = max(fired.due_at if fired else 0.0, rule.scheduled_at)
    try:
        due = times(rule.schedule, UTC, _moment(rule.created_at)).after(_moment(after))
    except ExpressionInvalid, OverflowError:
        return None
    return due.timestamp() if due else None


def repair(at: At[Rule], fired: Fired | None, fired_revision: int, now: float) -> Offer | None:
    """Return the offer that resets to ``now`` what a wrong clock put in the future; None if nothing is."""
    rule, key = at.record, fired_key(at.record.name)
    puts = []
    if fired is not None and is_future(fired.due_at, now):
        puts.append(Put(key, Fired(due_at=now).pack()))
    if is_future(rule.scheduled_at, now):
        puts.append(Put(rule_key(rule.name), replace(rule, scheduled_at=now).pack()))
    if not puts:
        return None
    expect = ((rule_key(rule.name), at.revision), (key, fired_revision))
    return Offer(tuple(puts), expect=expect, label=f"rule {rule.name}: reset from the future")


def _moment(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def fire(rule: Rule, due_at: float, arns: Arns, *, rule_revision: int, fired_revision: int) -> Offer:
    """Return the offer that publishes a scheduled event. Of any number of them, one is accepted."""
    entry = Entry(
        id=uuid_of(f"{rule.name} {due_at}"),
        source=SCHEDULED_SOURCE,
        detail_type="Scheduled Event",
        time=due_at,
        resources=(rule_arn(arns, rule.name),),
    )
    key = fired_key(rule.name)
    return Offer(
        (Put(key, Fired(due_at=due_at).pack()), Put(PUBLISHED, Published(entries=(entry,)).pack())),
        expect=((rule_key(rule.name), rule_revision), (key, fired_revision)),
        label=f"rule {rule.name} is due",
    )
