"""Events that can no longer be made, after a long outage: each target gets a dead letter that says so. PURE.

Such a letter holds no event, so it cannot be sent again.
"""

from __future__ import annotations

from collections.abc import Iterable

from api.events import timing
from api.events.routing import order_of
from api.stream.event import Position, iso
from cluster.records.events import Delivery, Fired, Rule, fired_key, rule_key
from cluster.records.schedules import STARTING_DEADLINE_S
from cluster.state import At
from journal.offers import Offer, Put


def compacted(rule: Rule, after: int, through: int, now: float) -> Offer | None:
    """Return the offer that lists revisions which a rule never saw; None if it had nothing to miss."""
    if after >= through or not (rule.enabled and rule.pattern and rule.targets):
        return None
    why = f"events may be lost: revisions {after + 1} to {through} were compacted before they were routed"
    return Offer(_letters(rule, rule.targets, through, why, now), label=f"rule {rule.name} missed revisions")


def overdue(at: At[Rule], due_at: float, now: float, *, fired_revision: int, revision: int) -> Offer | None:
    """Return the offer that skips and lists all that is past the starting deadline, if ``due_at`` is."""
    rule, limit = at.record, now - STARTING_DEADLINE_S
    if due_at > limit:
        return None
    why = f"too late: the events due from {iso(due_at, 'seconds')} to {iso(limit, 'seconds')} were skipped"
    targets = [name for name, target in rule.targets.items() if not timing.has_schedule(target)]
    key = fired_key(rule.name)
    return Offer(
        (Put(key, Fired(due_at=limit).pack()), *_letters(rule, targets, revision, why, now)),
        expect=((rule_key(rule.name), at.revision), (key, fired_revision)),
        label=f"rule {rule.name} is overdue",
    )


def _letters(rule: Rule, targets: Iterable[str], revision: int, why: str, now: float) -> tuple[Put, ...]:
    order = order_of(Position(revision, 0))  # no event has this number
    letters = (
        Delivery(rule=rule.name, target=target, order=order, event="", queued_at=now, error=why)
        for target in targets
    )
    return tuple(Put(letter.dead_key, letter.pack()) for letter in letters)
