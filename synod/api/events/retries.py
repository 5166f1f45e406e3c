"""Outcomes of a delivery attempt: done, retried later, or dead-lettered. PURE.

Each of these offers stands on the delivery's record. Joined with a message for a queue or a run of a task,
it makes that happen exactly once.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from cluster.records.events import Delivery
from cluster.state import At
from journal.offers import Delete, Offer, Put
from journal.util.backoff import doubled_s

RETRIES = 185
AGE_S = 24 * 3_600
DELAY_S_MAX = 300.0
ERROR_CHARACTERS_MAX = 500


class Undelivered(Exception):
    """An attempt failed. ``is_final``: another one would fail too. ``wait_s``: what the target asked for."""

    def __init__(self, why: str, *, is_final: bool = False, wait_s: float = 0.0) -> None:
        super().__init__(why[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode())
        self.is_final = is_final
        self.wait_s = wait_s


def expires_at(delivery: Delivery, target: Mapping[str, Any]) -> float:
    return delivery.queued_at + float(target.get("RetryPolicy", {}).get("MaximumEventAgeInSeconds", AGE_S))


def failed(delivery: Delivery, target: Mapping[str, Any], error: Undelivered, now: float) -> Delivery:
    """Return a delivery after a failed attempt. Without a ``retry_at`` it is to be given up."""
    retries = target.get("RetryPolicy", {}).get("MaximumRetryAttempts", RETRIES)
    delay_s = max(doubled_s(1.0, delivery.attempts, DELAY_S_MAX), error.wait_s)
    is_over = error.is_final or delivery.attempts >= retries
    retry_at = 0.0 if is_over else min(now + delay_s, expires_at(delivery, target))
    return replace(delivery, attempts=delivery.attempts + 1, error=str(error), retry_at=retry_at)


def done(batch: Sequence[At[Delivery]], what: str = "deliver") -> Offer:
    first = batch[0].record
    return Offer(
        tuple(Delete(at.record.key) for at in batch),
        expect=tuple((at.record.key, at.revision) for at in batch),
        label=f"rule {first.rule}, target {first.target}: {what} {len(batch)}",
    )


def later(at: At[Delivery]) -> Offer:
    return done([at], "retry")._replace(mutations=(Put(at.record.key, at.record.pack()),))


def bury(at: At[Delivery]) -> Offer:
    """Move a delivery to the list of dead letters."""
    moved = (Delete(at.record.key), Put(at.record.dead_key, at.record.pack()))
    return done([at], "give up")._replace(mutations=moved)


def revive(at: At[Delivery], now: float) -> Offer:
    """Move a dead letter back to the outbox."""
    new = replace(at.record, attempts=0, retry_at=0.0, error="", queued_at=now)
    moved = (Delete(new.dead_key), Put(new.key, new.pack()))
    return Offer(moved, expect=((new.dead_key, at.revision),), label=f"rule {new.rule}: retry a dead letter")
