"""Empties the outbox. Each target has a *lane* with a worker of its own, so none waits for another.

A lane is delivered in order. Only keys are held in memory; the events stay in the journal.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import trio
from sortedcontainers import SortedSet

from cluster.records.events import DEAD, OUTBOX, Delivery, Rule, readable, rule_key
from cluster.state import At
from cluster.update import SetAside
from journal.client import OfferRejected, SnapshotPage
from journal.errors import JournalError, OfferInvalid
from journal.model.clocks import is_future
from journal.offers import Delete, Offer
from synod.api.core.calls import Api
from synod.api.ecs.arns import EcsArns
from synod.api.events import retries
from synod.api.events.backlog import Backlog
from synod.api.events.deliver import Courier
from synod.api.events.regions import arns_for
from synod.api.events.retries import Undelivered
from synod.api.events.store import RULE_TABLE
from synod.api.events.webhooks import WAIT_S_MAX

BATCH_MAX = 32
BUG_RETRY_S = 30.0
CONFLICT_S = 0.1
LOOK_AGAIN_S = 10.0
"""How soon a worker that waits for a retry notices that its target was removed."""


class Outbox:
    """``attempts`` counts by result. ``run`` ends only by cancellation, or with a ``JournalError``."""

    def __init__(self, api: Api, arns: EcsArns, attempts: Counter[str]) -> None:
        self.lanes: dict[bytes, SortedSet] = {}
        self.backlog = Backlog(api.teams.owner)
        self._api = api
        self._arns = arns
        self._attempts = attempts

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """It has started once ``backlog`` knows all that the outbox holds."""
        journal = self._api.journal
        async with journal.tail(None, (OUTBOX, DEAD), snapshot=True) as tail, trio.open_nursery() as workers:
            async for message in tail:
                changes: list[tuple[bytes, bytes | None]]
                if isinstance(message, SnapshotPage):
                    if message.first:
                        self.backlog.clear()
                    changes = [(key, at.value) for key, at in message.items]
                else:
                    changes = [(it.key, it.value) for one in message.commits for it in one.changes]
                for key, value in changes:
                    self._note(key, value, workers)
                if isinstance(message, SnapshotPage) and message.last:
                    task_status.started()
                    task_status = trio.TASK_STATUS_IGNORED
                while evicted := self.backlog.evict(BATCH_MAX):
                    await journal.offer(Offer(tuple(map(Delete, evicted)), label="drop old dead letters"))

    def _note(self, key: bytes, value: bytes | None, workers: trio.Nursery) -> None:
        self.backlog.note(key, None if value is None else len(value))
        if value is not None and key.startswith(OUTBOX):
            lane = key[: key.rindex(b"/") + 1]
            if lane not in self.lanes:
                self.lanes[lane] = SortedSet()
                workers.start_soon(self._work, lane)
            self.lanes[lane].add(key)

    async def _work(self, lane: bytes) -> None:
        waiting, most = self.lanes[lane], 1
        while waiting:
            # Keys are taken out while they are worked on, so that one that is put again meanwhile stays.
            taken = [waiting.pop(0) for _ in range(min(len(waiting), most))]
            batch, settled = await self._read(taken), 0
            if batch:
                try:
                    settled = await self._step(batch)
                except OfferRejected:  # another dispatcher was faster, or the queue was purged
                    await trio.sleep(CONFLICT_S)
                except SetAside:  # its events wait until the rule is repaired or deleted
                    await trio.sleep(LOOK_AGAIN_S)
                except Exception as error:  # from an impossible value, which must hold up no other lane
                    if isinstance(error, JournalError) and not isinstance(error, OfferInvalid):
                        raise
                    self._api.log.error("api.bug", lane=lane.decode(errors="replace"), exc_info=error)
                    await trio.sleep(BUG_RETRY_S)
            waiting.update(at.record.key for at in batch[settled:])
            most = min(2 * settled, BATCH_MAX) or 1
        del self.lanes[lane]

    async def _read(self, keys: Sequence[bytes]) -> list[At[Delivery]]:
        records = (await self._api.journal.get_many(keys)).records
        return [
            At(delivery, at.mod)
            for key, at in zip(keys, records, strict=True)
            if at and (delivery := readable(Delivery, at.value)) and delivery.key == key
        ]

    async def _rule(self, delivery: Delivery) -> Rule | None:
        """A rule that is newer than the event only has the name of the one that matched."""
        at = await self._api.journal.get(key := rule_key(delivery.rule))
        return RULE_TABLE.decode(key, at.value) if at and at.create <= delivery.revision else None

    async def _step(self, batch: Sequence[At[Delivery]]) -> int:
        """Do what is next for a lane; return how many of its first deliveries have left the outbox."""
        api, first = self._api, batch[0].record
        rule = await self._rule(first)
        if rule is None or (target := rule.targets.get(first.target)) is None:
            await api.journal.offer(retries.done(batch[:1], "drop"))
            return 1
        now, courier = api.wall(), Courier(api, arns_for(rule, self._arns), target, rule)
        if now < first.retry_at and not is_future(first.retry_at - WAIT_S_MAX, now):
            await trio.sleep(min(first.retry_at - now, LOOK_AGAIN_S))
            return 0
        if now >= retries.expires_at(first, target):
            failed = replace(
                first, retry_at=0.0, error=f"too old: {first.error or 'it waited for earlier events'}"
            )
        else:
            try:
                return await self._attempt(courier, batch)
            except Undelivered as error:
                failed = retries.failed(first, target, error, api.wall())
        at, result = At(failed, batch[0].revision), "retried" if failed.retry_at else "dead"
        await (api.journal.offer(retries.later(at)) if failed.retry_at else courier.give_up(at))
        self._attempts[result] += 1
        api.log.warning(f"events.{result}", rule=failed.rule, target=failed.target, reason=failed.error)
        return 0 if failed.retry_at else 1

    async def _attempt(self, courier: Courier, batch: Sequence[At[Delivery]]) -> int:
        try:
            delivered = await courier.deliver(batch)
        except OfferInvalid as error:
            raise Undelivered(str(error), is_final=True) from None
        except Undelivered, JournalError:
            raise
        except Exception as error:  # a bug that one event shows must not stop all others
            self._api.log.error("api.bug", exc_info=error)
            raise Undelivered("internal error; see the API's log", is_final=True) from None
        self._attempts["delivered"] += delivered
        return delivered
