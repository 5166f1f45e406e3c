"""Checks that one iteration (*turn*) of a node's event loop does bounded work, regardless of backlog.

A node exchanges peer messages only between turns, so an unbounded turn causes an election. Work is counted,
not timed. Each kind has a per-turn budget in ``Limits``, and starting more work after the budget is spent is
a violation. The last unit may exceed the budget, because an entry or a message is processed as a whole.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from journal.entries import KIND_OFFERS, kind_of
from journal.errors import JournalError
from journal.intake.fair_queue import FairQueue
from journal.intake.parties import Party
from journal.offer_parts import KIND, LABEL, MUTATIONS, OFFERS
from journal.offers import LEASE_REVOKE
from journal.space.work import OPERATION, UNKNOWN, Steps, work_of
lazy from journal.node import Node
lazy from journal.space import Folded
lazy from synod.testing.sim.machine import Life
lazy from tests.sim.world import World

RULE = "no turn of a node grows with what waits for it"

CHECK_STEP_S: Final = 0.005
EVERYTHING: Final = 1 << 30
Units = Callable[[Any], int]
"""Maps a call's return value to the units of work that it did."""


BUDGETS: Final[dict[str, int]] = {
    "entry_work_max": 40,
    "turn_work_max": 20,
    "arrivals_work_max": 1,
    "turn_answers_max": 4,
    "lease_ends_max": 2,
    "lease_end_keys_max": 5,
    "lease_looks_max": 5,
}
"""Limits on the work per event-loop iteration, small enough for a few clients to reach them."""


def set_small_budgets(node: Node) -> None:
    """Apply the small work limits of ``BUDGETS`` to a node that has not started yet."""
    limits = replace(node.config.limits, **BUDGETS)
    node.config = replace(node.config, limits=limits)
    node.parts.admission._limits = node.parts.leases._limits = node._arrivals._limits = limits
    node._inbox.limits = limits
    node.parts.admission._queue.turn_work = node._arrivals._waiting.turn_work = limits.entry_work_max
    node.parts.folding.work_max = limits.turn_work_max
    node.parts.reads._answers_max = limits.turn_answers_max
    node.parts.leases._leases._checks_max = limits.lease_looks_max
    _pace_checks(node)


def _pace_checks(node: Node) -> None:
    """Let time pass between the steps of a long range check, so that slots and faults come between them."""
    check_step, due_at = node.parts.admission.check_step, 0.0

    def paced() -> bool:
        nonlocal due_at
        assert not node.parts.folding.is_mid_slot, "a check would read a partly folded key space"
        now = node._clock.now()
        if now < due_at <= now + 2 * CHECK_STEP_S:
            node.parts.driver.wake_in(due_at - now)
            return False
        due_at = now + CHECK_STEP_S
        return check_step()

    node.parts.admission.check_step = paced  # type: ignore[method-assign]


class _CongestedQueue(FairQueue):
    """A fair queue that is congested by only a few batches, so that clients overtake each other without
    megabytes of load."""

    reserved_bytes = 40

    @property
    def _has_room(self) -> bool:
        return self.unanswered_bytes < 300

    def must_wait(self, party: Party, client: bytes, size: int) -> bool:
        return super().must_wait(party, client, size * 600)


def congest(node: Node) -> None:
    admission = node.parts.admission
    admission._backlog = _CongestedQueue(admission._queue.resting)
    node.parts.forwarder._backlog = _CongestedQueue()


class TurnBudgetChecker:
    """Counts the work in each event-loop iteration of one node process, and reports any over its limit."""

    def __init__(self, world: World, life: Life) -> None:
        self._world = world
        self._life = life
        self._done: Counter[str] = Counter()
        node, limits = life.node, life.node.config.limits
        work, answers = limits.turn_work_max, limits.turn_answers_max
        admission, reads = node.parts.admission, node.parts.reads

        turn = node._turn

        def counted() -> None:
            if life.host.is_paused:
                life.host.hold(node.parts.driver.wake)
                return
            self._done.clear()
            turn()

        node._turn = counted  # type: ignore[method-assign]
        fail_all, self._has_ended = node._fail_all, False

        def ended(error: JournalError) -> None:
            self._has_ended = True  # a stopping node fails all calls at once, and no peer waits for its turn
            fail_all(error)

        node._fail_all = ended  # type: ignore[method-assign]
        self._count(node.parts.core, "step", "messages stepped", answers, lambda _result: 1)
        self._count_checks(node, work)
        self._count(node.space, "fold", "offers folded", work, self._folded)
        self._count_steps(node, work)
        # Proposing runs twice per turn, before and after the fold. The first time may overshoot by an entry.
        proposed_max = 2 * work + limits.entry_work_max
        self._count(
            admission, "next_entry", "offers proposed", proposed_max, lambda entry: entry.work if entry else 0
        )
        self._count(node.parts.leases._leases, "_scan", "looks at leases", EVERYTHING, self._scanned)
        self._count_replies(reads, "add", "reads answered", 2 * answers)  # plus as many that timed out
        self._count_replies(admission, "submit", "batches answered", 2 * work + 2 * answers)

    def _count(
        self,
        owner: object,
        name: str,
        kind: str,
        units_max: int,
        units: Units,
    ) -> None:
        """Wrap the method ``name`` of ``owner`` to limit its work to ``units_max`` per loop iteration."""
        original = getattr(owner, name)

        def counted(*arguments: Any, **named: Any) -> Any:
            self._begin(kind, units_max)
            result = original(*arguments, **named)
            self._done[kind] += units(result)
            return result

        setattr(owner, name, counted)

    def _count_checks(self, node: Node, work_max: int) -> None:
        """Count the work of validating log entries, except those whose result the node has cached."""
        checked, kind = node._inbox._validator, "offers checked"
        check = checked.check

        def counted(entry: bytes) -> None:
            if kind_of(entry) == KIND_OFFERS and entry not in checked._decoded:
                self._begin(kind, work_max)
            before = checked.work
            check(entry)
            self._done[kind] += checked.work - before

        checked.check = node.parts.core._acceptor.check_value = counted  # type: ignore[method-assign]

    def _count_steps(self, node: Node, work_max: int) -> None:
        """Count the steps of an incremental fold, using the cost that each step reports."""
        kind, fold_in_steps = "offers folded", node.space.fold_in_steps

        def counted(*arguments: Any, **_none: Any) -> Steps[Folded]:
            steps = fold_in_steps(*arguments)
            while True:
                self._begin(kind, work_max)
                try:
                    done = next(steps)
                except StopIteration as over:
                    folded: Folded = over.value
                    self._done[kind] += self._folded(folded)
                    return folded
                self._done[kind] += done
                yield done

        node.space.fold_in_steps = counted  # type: ignore[method-assign]

    def _count_replies(self, owner: object, name: str, kind: str, units_max: int) -> None:
        """Count each invocation of the ``reply`` callbacks that are passed to the method ``name``."""
        original = getattr(owner, name)

        def called(*arguments: Any, **named: Any) -> Any:
            position = 1 if name == "submit" else 0
            reply = arguments[position]

            def counted(result: Any) -> None:
                self._begin(kind, units_max)
                self._done[kind] += 1
                reply(result)

            return original(*arguments[:position], counted, *arguments[position + 1 :], **named)

        setattr(owner, name, called)

    def _begin(self, kind: str, units_max: int) -> None:
        done = self._done[kind]
        if done >= units_max and self._life.is_alive and not self._has_ended:
            node = self._life.host.number
            self._world.violate(RULE, f"node {node}: {done} {kind} in a turn; its share is {units_max}")

    def _scanned(self, leases: int) -> int:
        """Check the limit on leases scanned for expiry per loop iteration. A scan may never overshoot it."""
        done, done_max = self._done["looks at leases"] + leases, self._life.node.config.limits.lease_looks_max
        if done > done_max:
            node = self._life.host.number
            self._world.violate(
                RULE, f"node {node}: {done} looks at leases in a turn; its share is {done_max}"
            )
        return leases

    def _folded(self, folded: Folded) -> int:
        """Return the work of folding a slot. Also check the limits on an entry that has several offers."""
        limits, node = self._life.node.config.limits, self._life.node
        offers = [offer for batch in folded.batches for offer in batch[OFFERS]]
        ended = sum(
            offer[LABEL].endswith(" expired") and offer[MUTATIONS][0][KIND] == LEASE_REVOKE
            for offer in offers
        )
        for kind, count, count_max in (
            ("leases ended by a slot", ended, limits.lease_ends_max),
            (
                "units of work in a slot",
                sum(work_of(offer) % UNKNOWN for offer in offers),
                limits.entry_work_max,
            ),
        ):
            if len(offers) > 1 and count > count_max:
                self._world.violate(RULE, f"node {self._life.host.number}: {count} {kind}, over {count_max}")
        return len(offers) + OPERATION * len(node.space.changed.records)
