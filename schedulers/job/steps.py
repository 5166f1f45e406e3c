"""Working copy of a job's step during a round: its sets of tasks, and their readiness. PURE."""

from collections.abc import Iterable
from dataclasses import replace
from functools import reduce
from operator import or_
from typing import NamedTuple

from cluster.records.jobs import Attempt, Step, StepProgress, When
from cluster.syntax.index_sets import below, lowest, packed, unpacked
from schedulers.job.relays import Pace


class Ended(NamedTuple):
    """The tasks of a step for which a dependency has ended, and those for which it has succeeded."""

    over: int
    succeeded: int
    at: float = 0.0
    unneeded: int = 0
    """Those for which it has not succeeded only because there was no failure to handle."""

    @property
    def broken(self) -> int:
        return self.over & ~self.succeeded & ~self.unneeded


class StepDraft:
    def __init__(self, step: Step, progress: StepProgress) -> None:
        self.step, self.all = step, below(step.count)
        self.stored = self.record = progress
        """``record`` has the fields that are no sets."""
        self.begun, self.rerun = unpacked(progress.begun), unpacked(progress.rerun)
        self.succeeded, self.failed = unpacked(progress.succeeded), unpacked(progress.failed)
        self.skipped, self.cancelled = unpacked(progress.skipped), unpacked(progress.cancelled)
        self.running: dict[int, Attempt] = {}
        self.retrying: dict[int, Attempt] = {}
        """Its open attempts, by index."""
        self.unreachable: list[Attempt] = []
        """Those of ``running`` that wait to be replaced."""
        self.in_grace: list[Attempt] = []
        """Those of a gang whose machines have been unreachable for less long."""
        self.ready, self.ready_since = 0, 0.0
        """The tasks whose dependencies let them run."""
        self.unneeded = 0
        """The tasks that were skipped though nothing before them has failed."""
        self.pace = Pace()

    @property
    def slots(self) -> int:
        """Return how many of its tasks may be running at once."""
        return sum(attempt.is_placed for attempt in self.running.values())

    @property
    def over(self) -> int:
        return (self.succeeded | self.failed | self.skipped | self.cancelled) & self.all

    @property
    def has_ended(self) -> bool:
        return self.over == self.all

    @property
    def fresh(self) -> int:
        """Return the tasks that wait for their first attempt."""
        return self.all & ~self.begun & ~self.over

    def first_attempt(self, index: int) -> int:
        return self.record.rerun_from if self.rerun >> index & 1 else 1

    def as_dependency(self, of: StepDraft, *, each: bool) -> Ended:
        at = self.record.ended_at or 0.0
        over, succeeded = of.all * self.has_ended, of.all * (self.succeeded & self.all == self.all)
        if each:
            return Ended(over | self.over, succeeded | self.succeeded, at, self.unneeded)
        return Ended(over, succeeded, at, of.all * ((self.succeeded | self.unneeded) & self.all == self.all))

    def excuse(self, dependencies: Iterable[Ended]) -> None:
        """Work out ``unneeded``."""
        broken = reduce(or_, (each.broken for each in dependencies), 0)
        if self.step.sequential and (own := broken | self.failed | self.cancelled):
            broken |= ~below(lowest(own) + 1)
        self.unneeded = self.skipped & ~broken

    @property
    def failures(self) -> int:
        """Return how many of its tasks have failed since its job was submitted or retried."""
        return self.failed.bit_count() - (self.record.earlier_failures or 0)

    def judge(self, dependencies: Iterable[Ended], submitted_at: float) -> int:
        """Work out ``ready``; return the tasks that never will be.

        Nothing is decided until all dependencies have ended, so that a clean-up after a skipped step does not
        start while tasks before that step still run.
        """
        over, succeeded, broken, self.ready_since = self.all, self.all, 0, submitted_at
        for each in dependencies:
            over, succeeded, broken = over & each.over, succeeded & each.succeeded, broken | each.broken
            self.ready_since = max(self.ready_since, each.at)
        wanted = {When.SUCCESS: succeeded, When.FAILURE: broken, When.ALWAYS: self.all}[self.step.when]
        self.ready, doomed = over & wanted, over & ~wanted
        if self.step.sequential:
            self.ready &= self.succeeded << 1 | 1
            if broken := self.over & ~self.succeeded | doomed:
                doomed |= self.all & ~below(lowest(broken) + 1)
        return doomed & ~self.over

    def set_back(self, indexes: int) -> None:
        """Let ended tasks wait again. Their attempts go on from a number that none of the step has had."""
        self.rerun |= indexes & self.begun
        self.begun, self.succeeded, self.failed, self.skipped, self.cancelled = (
            each & ~indexes
            for each in (self.begun, self.succeeded, self.failed, self.skipped, self.cancelled)
        )
        self.record = replace(self.record, rerun_from=self.record.highest_attempt + 1, ended_at=None)

    def blame(self, reason: str) -> None:
        if not self.record.reason:
            self.record = replace(self.record, reason=reason)

    def progress(self) -> StepProgress:
        """Return its record as it is now."""
        names = ("begun", "succeeded", "failed", "skipped", "cancelled", "rerun")
        changed = {
            name: packed(indexes)
            for name in names
            if (indexes := getattr(self, name)) != unpacked(getattr(self.stored, name))
        }
        return replace(self.record, **changed) if changed else self.record  # type: ignore[arg-type]
