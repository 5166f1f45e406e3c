"""Quota backfill: a team's later work borrows the quota a task waits for, until a recall suffices. PURE.

If it were kept idle, team-mates would wait for hours beside idle machines.
"""

from collections.abc import Sequence

from cluster.records.shares import Amounts, Quota
from schedulers.preemption import Victim, fit_one_offer


def to_recall(loans: Sequence[Victim], quota: Quota, charge: Amounts) -> list[Victim] | None:
    """Return as few tasks as make the quota enough for a charge; None if all of them would not."""
    lacking = {name: value - quota.left(name) for name, value in charge.items() if value > quota.left(name)}

    def is_enough(victims: Sequence[Victim]) -> bool:
        return all(sum(it.charge.get(name, 0) for it in victims) >= value for name, value in lacking.items())

    def part(victim: Victim) -> float:
        return sum(min(1.0, victim.charge.get(name, 0) / value) for name, value in lacking.items())

    chosen, left = [], dict(lacking)
    for each in sorted(loans, key=lambda it: (-part(it), it.cost)):
        if any(value > 0 and each.charge.get(name) for name, value in left.items()):
            chosen.append(each)
            left = {name: value - each.charge.get(name, 0) for name, value in left.items()}
    if not fit_one_offer(chosen) or not is_enough(chosen):
        return None
    for each in list(chosen):  # a later one may have made an earlier one unnecessary
        if is_enough(rest := [it for it in chosen if it is not each]):
            chosen = rest
    return chosen
