"""Applies rules to events, and delivers what they match. Every API process has a dispatcher.

One of them works at a time, under a lock, so that a webhook is not called once by each. Nothing else rests
on the lock: every offer stands on what it replaces. Until there is a rule, it does nothing.

It is not a controller: it must see every commit in order, from a stored cursor, and it calls other servers.
"""

import math
from collections import Counter
from collections.abc import Iterable
from functools import partial

import trio
lazy from prometheus_client import Metric

from cluster.records.events import ALL_RULES, DISPATCHER, ROUTED, Delivery, Routed, Rule, readable, routed
from journal.client.reachability import delayed
from journal.commits import Commit
from journal.errors import JournalError
from journal.offers import Offer, prefix_range
from journal.recipes import lock
from synod.api.core.calls import Api, Background
from synod.api.ecs.arns import EcsArns
from synod.api.events import pings, routing
from synod.api.events.outbox import BUG_RETRY_S, Outbox
from synod.api.events.timers import RuleTimers, dead_letters
from synod.api.stream.event import Event
from synod.api.stream.reading import earliest, read_after
lazy from journal.program.metric_families import counter_by, gauge

LOCK_TTL_S = 10.0
RETRY_S = 1.0
CURSOR_REVISIONS = 1_000
"""Where nothing matches, the cursor is still written after so many: a successor reads no more than that."""
CURSOR_S = 60.0
"""...or so long after the first of them: else a quiet journal's compaction would look like a loss."""


class Dispatcher:
    def __init__(self, api: Api) -> None:
        self.attempts: Counter[str] = Counter(delivered=0, retried=0, dead=0)
        self._outbox: Outbox | None = None
        self._api = api
        self._arns = api.arns(EcsArns)

    @property
    def backlog(self) -> int:
        return sum(map(len, self._outbox.lanes.values())) if self._outbox else 0

    def metrics(self) -> Iterable[Metric]:
        yield gauge("synod_api_event_backlog", "Events that wait for a target of a rule.", self.backlog)
        yield counter_by(
            "synod_api_event_attempts",
            "Attempts to deliver an event to a target, by result (delivered, retried, dead).",
            "result",
            self.attempts,
        )

    async def run(self) -> None:
        """Work, or stand by, until cancelled."""
        api = self._api
        while True:
            try:
                async with api.journal.replica(ALL_RULES) as rules:
                    while not len(rules):
                        await rules.changed(rules.revision)
                async with lock(api.journal, DISPATCHER, ttl_s=LOCK_TTL_S):
                    api.log.info("events.dispatching")
                    await self.work()
            except* JournalError as errors:
                delayed(api.log, api.journal, "events.delayed", errors.exceptions[0])
            except* Exception as errors:
                api.log.error("api.bug", exc_info=errors)
                await trio.sleep(BUG_RETRY_S)
            await trio.sleep(RETRY_S)

    async def work(self) -> None:
        """Raises a group of ``JournalError``; it can begin again at any time."""
        self._outbox = Outbox(self._api, self._arns, self.attempts)
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._outbox.run)
                await self._route(self._outbox)
        finally:
            self._outbox = None

    async def _offer(self, offer: Offer) -> int:
        """Offer what may hold dead letters, and count them."""
        revision = await self._api.journal.offer(offer)
        self.attempts["dead"] += dead_letters(offer)
        return revision

    async def _cursor(self) -> tuple[Routed, int]:
        """Return where to go on, and the revision of the cursor's record."""
        journal = self._api.journal
        at = await journal.get(ROUTED)
        cursor = routed(at)
        rules = await journal.scan(*prefix_range(ALL_RULES))
        needed = max(cursor.revision, min((rule.create for _, rule in rules.items), default=rules.revision))
        start = await earliest(journal, needed)
        if start > needed:
            why = "these revisions were compacted; any events in them that were not routed are lost"
            self._api.log.warning("events.skipped", after=needed, through=start, reason=why)
            missed = (
                routing.compacted(rule, max(needed, one.create), start, self._api.wall())
                for _, one in rules.items
                if (rule := readable(Rule, one.value))
            )
            for offer in filter(None, missed):
                await self._offer(offer)
            cursor = Routed(revision=start)
            return cursor, await journal.offer(routing.move(cursor, at.mod if at else 0))
        return cursor if start == cursor.revision else Routed(revision=start), at.mod if at else 0

    async def _route(self, outbox: Outbox) -> None:
        journal = self._api.journal
        cursor, written = await self._cursor()
        then = await journal.scan(*prefix_range(ALL_RULES), at=cursor.revision)
        rules = {key: rule for key, at in then.items if (rule := readable(Rule, at.value))}
        saved, save_at = cursor.revision, math.inf
        async with read_after(journal, cursor.revision, self._arns, also=[ALL_RULES]) as reading:
            while True:
                step = []
                with trio.move_on_at(save_at):
                    step = await reading.step()
                for batch in routing.batches(await self._matched(step, rules, cursor)):
                    written = await self._offer(routing.enqueue(batch, written, outbox.backlog.refusal))
                    saved = reading.revision - 1
                if reading.revision - saved >= CURSOR_REVISIONS or trio.current_time() >= save_at:
                    saved, save_at = reading.revision, math.inf
                    written = await journal.offer(routing.move(Routed(revision=saved), written))
                elif reading.revision > (written if written == saved + 1 else saved):
                    save_at = min(save_at, trio.current_time() + CURSOR_S)

    async def _matched(
        self, step: list[tuple[Commit, list[Event]]], rules: dict[bytes, Rule], cursor: Routed
    ) -> list[Delivery]:
        """Keep ``rules`` as they were at each commit, and return the deliveries."""
        due = []
        for commit, events in step:
            for key, value, _ in commit.changes:
                if key.startswith(ALL_RULES) and (rule := readable(Rule, value)):
                    rules[key] = rule
                else:
                    rules.pop(key, None)
            for event in events:
                for delivery in routing.deliveries(event, rules.values(), cursor, self._api.wall()):
                    if delivery is None:
                        await trio.lowlevel.checkpoint()
                    else:
                        due.append(delivery)
                await trio.lowlevel.checkpoint()
        return due


def background(api: Api) -> Background:
    dispatcher = Dispatcher(api)
    timers = RuleTimers(api.arns(EcsArns), dispatcher.attempts)
    return Background([timers], [dispatcher.run, partial(pings.run, api)], dispatcher.metrics)
