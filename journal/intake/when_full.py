"""The leader's admission policy while a disk is full. PURE.

Deletes are admitted. But stopping a task or purging a queue also needs writes, so the workload declares some
keys urgent. Offers that write only those are charged to an allowance, a small part of the disk's reserve.
Nothing else can spend it, and each compaction renews it.
"""

from collections.abc import Sequence
from typing import Any, Final

from journal.model import retention
from journal.model.workload import Workload
from journal.offer_parts import KEY, KIND, MUTATIONS, PUT_VALUE, SEQUENCE
from journal.offers import GROWING, LEASE_GRANT, PUT, RawBatch
from journal.space import Space

ALLOWANCE_PARTS: Final = 16
"""Urgent writes on a full disk may use 1/N of ``disk_reserve_bytes``. Write amplification is about four."""
MUTATION_BYTES: Final = 256
"""Disk space charged per mutation of an urgent write on a full disk, in addition to its key and value."""


class Allowance:
    def __init__(self, space: Space, workload: Workload, reserve_bytes: int) -> None:
        self._space = space
        self._workload = workload
        self._bytes = reserve_bytes // ALLOWANCE_PARTS
        self._spent = 0
        self._compacted = space.compacted

    def renew(self) -> None:
        self._spent, self._compacted = 0, self._space.compacted

    def admits(self, batch: RawBatch, *, deletes: bool) -> bool:
        """Return whether ``batch`` may be written to a full disk, and if so charge it to the budget for
        urgent writes. ``deletes``: there is space for the history that deletes add."""
        if self._space.compacted != self._compacted:
            self.renew()
        cost = 0
        for offer in batch.offers:
            growing = [mutation for mutation in offer[MUTATIONS] if mutation[KIND] in GROWING]
            if batch.client and self._space.outcome(batch.client, offer[SEQUENCE]) is not None:
                continue  # a retry of a decided offer writes nothing
            if not deletes and len(growing) < len(offer[MUTATIONS]):
                return False
            if (
                len(growing) == 1
                and growing[0][KEY] == retention.KEY
                and _cost(growing[0]) < 2 * MUTATION_BYTES
            ):
                continue  # always allow changing the retention policy, which frees space
            cost += sum(map(_cost, growing))
            if self._spent + cost > self._bytes or not all(map(self._is_urgent, growing)):
                return False
        self._spent += cost
        return True

    def _is_urgent(self, mutation: Sequence[Any]) -> bool:
        if mutation[KIND] == LEASE_GRANT:  # a restarted process needs a lease before it can do anything
            return True
        return self._workload.is_urgent(mutation[KEY], exists=self._space.get(mutation[KEY]) is not None)


def _cost(mutation: Sequence[Any]) -> int:
    if mutation[KIND] == PUT:
        return MUTATION_BYTES + len(mutation[KEY]) + len(mutation[PUT_VALUE])
    return MUTATION_BYTES + len(repr(mutation))
