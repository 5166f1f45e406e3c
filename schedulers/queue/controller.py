"""The queue's scheduler as a controller. Its keys are (cluster,), and each run is a part. PURE."""

from __future__ import annotations

from collections.abc import Iterable

from cluster.controller import Context, Controller, Key, Result
from cluster.keys import Kind, Parsed
from journal.offers import Offer
from schedulers.queue.order import owner_of
from schedulers.queue.reconcile import TURNS_MAX, reconcile

PAUSE_S = 0.05
"""While no run finds room, a queue is reconciled at most this often."""
OWNERS_REMEMBERED_MAX = 10_000
"""The one that was served longest ago is forgotten: it goes first either way."""


class QueueController(Controller):
    name = "queue"
    kinds = (
        *(Kind.QUEUE, Kind.TASK_DEFINITION, Kind.VOLUME, Kind.INVENTORY),
        *(Kind.CAPACITY, Kind.INSTANCE, Kind.SETTINGS, Kind.ALIVE),
    )

    def __init__(self) -> None:
        self._served: dict[str, int] = {}
        """By owner, a number that is higher the later a task of theirs was placed."""
        self._turn = 0

    def keys(self, context: Context) -> Iterable[Key]:
        return [(cluster,) for cluster in context.state.clusters if context.state.queue(cluster)]

    def keys_for(self, context: Context, changed: Parsed) -> Iterable[Key]:
        queue = context.state.queue(changed.cluster)
        if changed.kind is Kind.QUEUE:
            if (at := queue.get(changed.name)) and at.record.placed:  # perhaps by another copy
                self._serve(owner_of(at.record))
        elif not queue:
            return [] if changed.cluster else self.keys(context)
        return [(changed.cluster,)]

    def reconcile(self, context: Context, key: Key) -> Result:
        decided = reconcile(
            context.state,
            key[0],
            served=self._served,
            now=context.now,
            rng=context.rng,
            turns_max=context.batch(TURNS_MAX),
            passed_over=context.held,
        )
        parts: dict[str, Offer | Exception] = {one.name: one.offer for one in decided.given}
        owners = {one.name: owner_of(one.run.record) for one in decided.given if one.tasks}
        return Result(
            parts={**parts, **decided.errors},
            wake_at=decided.wake_at,
            pause_s=PAUSE_S if not parts and context.state.queue(key[0]) else 0.0,
            on_accepted=lambda run: self._serve(owners[run]) if run in owners else None,
        )

    def _serve(self, owner: str) -> None:
        self._turn += 1
        self._served.pop(owner, None)
        self._served[owner] = self._turn
        if len(self._served) > OWNERS_REMEMBERED_MAX:
            del self._served[next(iter(self._served))]
