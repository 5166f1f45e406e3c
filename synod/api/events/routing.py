"""From events to deliveries in the outbox. PURE.

An event meets the rules as they were at its revision, so every dispatcher comes to the same deliveries in
the same order. The offer that writes some of them moves a cursor past them, and stands on that cursor: each
is written once, however many dispatchers run and wherever they are killed.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial

from cluster.records.events import ROUTED, Delivery, Routed, Rule, bus_of
from journal.offers import Offer, Put
from synod.api.events import documents, patterns, regions
from synod.api.events.timing import has_schedule
from synod.api.stream.event import Event, Position, Type

EVENT_BYTES_MAX = 256 * 1024
OFFER_DELIVERIES_MAX = 200


def order_of(position: Position) -> str:
    return f"{position.revision:018d}.{position.number:010d}"


def _behind(delivery: Delivery) -> Routed:
    return Routed(revision=delivery.revision - 1, last=(delivery.order, delivery.rule, delivery.target))


def deliveries(event: Event, rules: Iterable[Rule], cursor: Routed, now: float) -> Iterator[Delivery | None]:
    """Yield those deliveries of an event that the cursor has not passed, in order.

    None comes at each pause in matching: the caller lets other tasks run then. No rule is
    given up for its cost, since that would lose events.
    """
    order, text = order_of(event.position), cache(partial(regions.translated, event))
    fields = cache(lambda region: patterns.Fields(documents.load(text(region))))
    seen: set[str] = set()
    for rule in sorted((rule for rule in rules if rule.enabled and rule.targets), key=lambda rule: rule.name):
        if seen and rule.region not in seen:
            yield None  # the event is parsed again for each region
        seen.add(rule.region)
        for target in sorted((yield from _targets(event, rule, fields))):
            if (order, rule.name, target) > cursor.last:
                yield Delivery(
                    rule=rule.name, target=target, order=order, event=text(rule.region), queued_at=now
                )


def _targets(
    event: Event, rule: Rule, fields: Callable[[str], patterns.Fields]
) -> Generator[None, None, Iterable[str]]:
    if event.bus != bus_of(rule.name):
        return ()
    if event.type is Type.SCHEDULED:
        is_own = event.resource.endswith(f":rule/{rule.name}")
        return [name for name, it in rule.targets.items() if is_own and not has_schedule(it)]
    scopes = {event.cluster, f"{event.cluster}/{event.team}"}
    if not rule.pattern or (rule.clusters is not None and scopes.isdisjoint(rule.clusters)):
        return ()
    try:
        pattern, prepared = patterns.read(rule.pattern), fields(rule.region)
    except ValueError:
        return ()  # it was written past the API's checks, and must not stop the other rules
    if prepared.is_pause_due(len(rule.pattern) // 4):  # it may just have been parsed
        yield
    return rule.targets if (yield from pattern.matching(prepared)) else ()


def batches(due: Iterable[Delivery]) -> Iterator[list[Delivery]]:
    """Split deliveries into what fits one offer."""
    batch: list[Delivery] = []
    size = 0
    for delivery in due:
        batch.append(delivery)
        size += len(delivery.event)
        if size >= EVENT_BYTES_MAX or len(batch) == OFFER_DELIVERIES_MAX:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def enqueue(batch: Sequence[Delivery], cursor_revision: int, refusal: Callable[[Delivery], str]) -> Offer:
    """Return the offer that puts deliveries into the outbox, and moves the cursor past them.

    Those that ``refusal`` gives a reason for become dead letters at once.
    """
    moved = move(_behind(batch[-1]), cursor_revision)
    puts = (_put(delivery, refusal(delivery)) for delivery in batch)
    return moved._replace(mutations=(*moved.mutations, *puts), label=f"route {len(batch)} events")


def _put(delivery: Delivery, refusal: str) -> Put:
    if len(delivery.event) > EVENT_BYTES_MAX:
        dead = replace(delivery, event="", error=f"the event is larger than {EVENT_BYTES_MAX} bytes")
    elif refusal:
        dead = replace(delivery, error=refusal)
    else:
        return Put(delivery.key, delivery.pack())
    return Put(dead.dead_key, dead.pack())


def move(cursor: Routed, revision: int) -> Offer:
    """Return the offer that replaces the cursor which was written at ``revision``."""
    return Offer((Put(ROUTED, cursor.pack()),), expect=((ROUTED, revision),), label="events are routed")


def compacted(rule: Rule, after: int, through: int, now: float) -> Offer | None:
    """Return the offer that lists revisions which a rule never saw; None if it had nothing to miss."""
    if after >= through or not (rule.enabled and rule.pattern and rule.targets):
        return None
    why = f"events may be lost: revisions {after + 1} to {through} were compacted before they were routed"
    return Offer(
        gap_letters(rule, rule.targets, through, why, now), label=f"rule {rule.name} missed revisions"
    )


def gap_letters(rule: Rule, targets: Iterable[str], revision: int, why: str, now: float) -> tuple[Put, ...]:
    """Return dead letters that say which events an outage has lost. They hold none, so cannot be retried."""
    order = order_of(Position(revision, 0))  # no event has this number
    letters = (
        Delivery(rule=rule.name, target=target, order=order, event="", queued_at=now, error=why)
        for target in targets
    )
    return tuple(Put(letter.dead_key, letter.pack()) for letter in letters)
