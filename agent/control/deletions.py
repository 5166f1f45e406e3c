"""Deletes the journal's records of tasks that stopped long ago, and of those that are handed back."""

from collections.abc import Awaitable, Callable, Container
from dataclasses import field

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.replica import InstanceReplica
from agent.decide.actions import ForgetRecords
from cluster import offers
from journal.client import Journal, OfferRejected
from journal.errors import JournalError
from journal.offers import Offer
from journal.util.lazy import dataclass

TASKS_AT_ONCE_MAX = 100
URGENT_RETRY_S, RETRY_S = 0.5, 60.0
"""After the journal has failed. Thousands of tasks may be due."""
OUTCOME_S = 15.0
"""Between tries to delete a task whose end the job scheduler, or its framework, has not taken note of."""


@dataclass(eq=False)
class Deleter:
    """Of one agent. ``local``: the tasks on its machine."""

    journal: Journal
    cluster: str
    instance: str
    records: InstanceReplica
    local: Container[str]
    look_at: Callable[[str], None]
    pause: Callable[[], Awaitable[None]]
    log: FilteringBoundLogger
    under_way: set[str] = field(default_factory=set, init=False)

    def start(self, nursery: trio.Nursery, actions: list[ForgetRecords]) -> None:
        """Begin those that are not under way. Each task is looked at again when its attempt has ended."""
        fresh = [action for action in actions if action.task not in self.under_way]
        self.under_way.update(action.task for action in fresh)
        for start in range(0, len(fresh), TASKS_AT_ONCE_MAX):
            nursery.start_soon(self._delete, nursery, fresh[start : start + TASKS_AT_ONCE_MAX])

    async def _delete(self, nursery: trio.Nursery, actions: list[ForgetRecords]) -> None:
        """Delete the records of tasks in one offer; if that is rejected, each task's alone."""
        parts, first = list(map(self._offer_for, actions)), actions[0]
        is_urgent = any(action.reported is None for action in actions)  # those wait to be placed again
        label = f"forget {len(parts)} tasks" if len(parts) > 1 else ""
        try:
            await self.journal.offer(offers.together(*parts, label=label))
        except OfferRejected as rejected:  # the tail brings what was newer
            if len(actions) > 1:
                for action in actions:
                    nursery.start_soon(self._delete, nursery, [action])
                return
            self.log.info("forget.rejected", task=first.task, reason=str(rejected))
            awaits_outcome = first.desired.record.job or first.desired.record.framework
            await trio.sleep(OUTCOME_S if awaits_outcome and not is_urgent else 0)
            await self.pause()
        except JournalError as error:
            self.log.info("forget.delayed", task=first.task, tasks=len(actions), reason=str(error))
            await trio.sleep(URGENT_RETRY_S if is_urgent else RETRY_S)
        else:
            for action in actions:
                # The response may come before the tail does, and the records would be deleted a second time.
                if (self.records.desired or {}).get(action.task) == action.desired:
                    self.records.hear_task(action.task, None, action.desired.revision)
                    if action.reported is not None:
                        self.records.hear_status(action.task, None, action.reported.revision)
                if action.task in self.local and action.task not in (self.records.desired or ()):
                    self.records.gone.add(action.task)  # the commit is as good as a consistent read
        for action in actions:
            self.under_way.discard(action.task)
            self.look_at(action.task)

    def _offer_for(self, action: ForgetRecords) -> Offer:
        task, where = (
            action.desired.record,
            (self.cluster, self.instance, action.task, action.desired.revision),
        )
        if action.reported is None:
            return offers.hand_back(*where)
        job, is_launched = task.job.job if task.job else "", task.framework is not None
        return offers.forget(
            *where, action.reported.record, action.reported.revision, job=job, is_launched=is_launched
        )
