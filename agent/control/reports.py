"""Batches task status reports into one offer: the journal and its readers pay per commit, not per task."""

from collections.abc import Awaitable, Callable, Sequence

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.replica import InstanceReplica
from agent.decide.actions import Report
from cluster import offers
from cluster.state import At
from journal.client import Journal, OfferRejected
from journal.client.reachability import delayed
from journal.errors import JournalError
from journal.offers import Offer, Reason
from journal.types import Revision
from journal.util.lazy import dataclass

REPORTS_MAX = 32
"""In one offer. One that is too large for the journal all the same is split, like one that is rejected."""
GATHER_S = 0.01
"""How long a report may wait for those of other short tasks."""
REPAIR_S = 60.0


@dataclass(eq=False)
class Reporter:
    """Of one instance. A task has one report under way at most."""

    journal: Journal
    cluster: str
    instance: str
    records: InstanceReplica
    look_at: Callable[[str], None]
    """Called when a task may be reported again."""
    pause: Callable[[], Awaitable[None]]
    """Waits before a retry."""
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self._under_way: set[str] = set()
        self._queued: list[Report] = []
        self.due_at = float("inf")
        """When ``flush`` must be called at the latest."""

    @property
    def is_idle(self) -> bool:
        return not self._under_way

    def add(self, reports: Sequence[Report]) -> list[Report]:
        """Queue those of tasks that have none under way, and return them."""
        fresh = [report for report in reports if report.task not in self._under_way]
        self._under_way.update(report.task for report in fresh)
        if fresh and not self._queued:
            self.due_at = trio.current_time() + GATHER_S
        self._queued += fresh
        return fresh

    def flush(self, nursery: trio.Nursery, *, expected: int) -> None:
        """Send what is queued, unless as many more are ``expected`` soon, and may still be waited for."""
        if trio.current_time() < self.due_at and len(self._queued) <= min(expected, REPORTS_MAX - 1):
            return
        for start in range(0, len(self._queued), REPORTS_MAX):
            nursery.start_soon(self.send, self._queued[start : start + REPORTS_MAX])
        self._queued, self.due_at = [], float("inf")

    async def send(self, reports: Sequence[Report]) -> None:
        """Offer them together. If that fails, offer each alone at once, so that only the culprit waits."""
        parts = [self._offer(report) for report in reports]
        label = f"agent {self.instance}: reports of {len(parts)} tasks"
        try:
            revision = await self.journal.offer(
                parts[0] if len(parts) == 1 else offers.together(*parts, label=label)
            )
        except JournalError as error:
            if len(reports) > 1:
                async with trio.open_nursery() as nursery:
                    for report in reports:
                        nursery.start_soon(self.send, [report])
                return
            await self._failed(reports[0].task, error)
        else:
            for report in reports:
                self._accepted(report, revision)
        for report in reports:
            self._under_way.discard(report.task)
            self.look_at(report.task)

    def _offer(self, report: Report) -> Offer:
        before = report.before
        return offers.report(
            self.cluster,
            self.instance,
            report.task,
            report.desired.record,
            report.desired.revision,
            report.status,
            before=before.record if before else None,
            before_revision=before.revision if before else Revision(report.unreadable_at),
        )

    async def _failed(self, task: str, error: JournalError) -> None:
        if isinstance(error, OfferRejected):
            # The tail brings what was newer, and then there is something else to report, or nothing.
            self.log.info("report.rejected", task=task, reason=str(error))
            if error.receipt.reason is not Reason.EXPECT:
                await trio.sleep(REPAIR_S)  # the capacity record is invalid
        else:
            delayed(self.log, self.journal, "report.delayed", error, task=task)
        await self.pause()

    def _accepted(self, report: Report, revision: Revision) -> None:
        records, task = self.records, report.task
        known = records.reported.get(task)
        if known is None or known.revision < revision:
            records.reported[task] = At(report.status, revision)
            if records.unreadable_reports.get(task, revision) < revision:
                del records.unreadable_reports[task]
        self.log.info(
            "task.reported",
            task=task,
            status=str(report.status.last_status),
            revision=revision,
            reason=report.status.stopped_reason,
        )
