"""Publishes the scheduled events of rules when they are due. PURE."""

from collections import Counter
from collections.abc import Iterable

from cluster.codec import RecordInvalid
from cluster.controller import Context, Controller, Key, Result
from cluster.records.events import DEAD, FIRED, RULES, Fired, Rule, fired_key, readable, rule_key
from cluster.records.schedules import STARTING_DEADLINE_S
from cluster.state import At
from journal.model.clocks import RepairSchedule
from journal.offers import Offer, Put
from journal.types import Revision
from synod.api.aws.arns import Arns
from synod.api.events import timing
from synod.api.events.routing import gap_letters
from synod.api.stream.event import iso

FROM_THE_FUTURE = "a wrong clock had dated its last run in the future"


class RuleTimers(Controller):
    """Its keys are (rule,). ``attempts``: where it counts its dead letters."""

    name = "rules"
    prefixes = (RULES, FIRED)

    def __init__(self, arns: Arns, attempts: Counter[str]) -> None:
        self._arns, self._attempts = arns, attempts
        self._repairs = RepairSchedule()

    def keys(self, context: Context) -> Iterable[Key]:
        self._repairs.forget(context.monotonic)
        return [_key(key) for key in context.records if key.startswith(RULES)]

    def keys_for_record(self, context: Context, changed: bytes) -> Iterable[Key]:
        return [_key(changed)]

    def reconcile(self, context: Context, key: Key) -> Result:
        (name,), now = key, context.now
        if (stored := context.records.get(rule_key(name))) is None:
            return Result()
        try:
            rule = Rule.unpack(stored[0])
        except RecordInvalid as error:
            return Result(parts={"record": error})  # so that ``synod status`` lists it
        at = At(rule, stored[1])
        value, revision = context.records.get(fired_key(name), (None, Revision(0)))
        fired = readable(Fired, value)
        if repair := timing.repair(at, fired, revision, now):
            wait_s = self._repairs.wait_s(name, context.monotonic)
            return Result(wake_at=now + wait_s) if wait_s > 0 else Result([repair], warning=FROM_THE_FUTURE)
        due_at = timing.next_due(rule, fired)
        if due_at is None or due_at > now:
            return Result(wake_at=due_at)
        if late := _overdue(at, due_at, now, fired_revision=revision, revision=context.state.revision):
            return Result([late], on_accepted=lambda _: self._attempts.update(dead=dead_letters(late)))
        return Result(
            [timing.fire(rule, due_at, self._arns, rule_revision=at.revision, fired_revision=revision)]
        )


def _overdue(at: At[Rule], due_at: float, now: float, *, fired_revision: int, revision: int) -> Offer | None:
    """Return the offer that skips and lists all that is past the starting deadline, if ``due_at`` is."""
    rule, limit = at.record, now - STARTING_DEADLINE_S
    if due_at > limit:
        return None
    why = f"too late: the events due from {iso(due_at, 'seconds')} to {iso(limit, 'seconds')} were skipped"
    targets = [name for name, target in rule.targets.items() if not timing.has_schedule(target)]
    key = fired_key(rule.name)
    return Offer(
        (Put(key, Fired(due_at=limit).pack()), *gap_letters(rule, targets, revision, why, now)),
        expect=((rule_key(rule.name), at.revision), (key, fired_revision)),
        label=f"rule {rule.name} is overdue",
    )


def dead_letters(offer: Offer) -> int:
    return sum(isinstance(it, Put) and it.key.startswith(DEAD) for it in offer.mutations)


def _key(record: bytes) -> Key:
    return (record.removeprefix(RULES).removeprefix(FIRED).decode(errors="replace"),)
