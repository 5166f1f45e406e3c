"""Runs controllers on one feed, each in a task of its own.

A round reconciles the keys that are due, all at one revision, and submits their offers together. The next
round begins when the state shows what became of them. Nothing that a controller raises ends the runtime.
"""

import random
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from time import thread_time
from typing import NamedTuple

import trio
from structlog.typing import FilteringBoundLogger

from cluster import keys
from cluster.access.upgrades import with_advice
from cluster.controller import ALL, Context, Controller, Key, Result
from cluster.controller.outages import Outages
from cluster.controller.runner import Runner
from cluster.controller.work import Failure, WorkQueue
from cluster.feed import SharedFeed
from cluster.reports.invalid import logging_invalid
from cluster.update import seal
from journal.client import Journal, OffersUnresolved, OfferUnknown
from journal.commits import Commit
from journal.errors import JournalError, Overloaded, Unavailable
from journal.offers import Expired, Offer, Rejected, Verdict
from journal.security.access import Access

ROUND_OFFERS_MAX = 256
"""A round takes no further key once it has this many offers."""
TICK_S = 10.0
"""The longest sleep: how soon it is noticed that the clock was set."""
CLOCK_STEP_S = 1.0
"""A larger step of the wall clock makes every timer wrong."""
WAKE_MIN_S = 0.001
WAKE_IN_OUTAGE_MIN_S = 0.25
"""A grace that an outage has paused just before its end must not wake its key all the time."""
LONG_ROUND_S, REST_PER_ROUND, REST_S_MAX = 0.05, 3, 5.0
LABELS_LOGGED = 8
SHELL_AGAIN_S = 5.0
SHELL_RECOVERED_S = 60.0
"""For so long after a shell has raised, its error is listed."""


class Reading(Controller):
    """A controller of records that are too many to follow: ``read`` is called before ``reconcile``."""

    async def read(self, journal: Journal, context: Context, key: Key) -> None:
        """Fetch and keep what ``reconcile`` needs for this key. It must not write."""


class Surroundings(NamedTuple):
    """What a controller's shell works with."""

    journal: Journal
    feed: SharedFeed
    access: Access | None
    """As whom the process asks agents and balancers; None: as nobody."""
    wall: Callable[[], float]
    log: FilteringBoundLogger
    wake: Callable[[Key], None]
    """Has a key reconciled soon."""


class Shelled(Controller):
    """A controller that depends on the world outside the journal, such as what tasks use."""

    @abstractmethod
    async def shell(self, surroundings: Surroundings) -> None:
        """Do the I/O that ``reconcile`` must not, until cancelled. If it raises, it is started again.

        It leaves what it has observed where ``reconcile`` reads it, and wakes the key.
        """


class Calling(Shelled):
    """``reconcile`` adds keys to ``runner``, and ``shell`` runs it. Keys whose calls fail are listed."""

    runner: Runner


class _Attempt(NamedTuple):
    key: Key
    began: float
    result: Result
    offers: list[tuple[str, Offer]]
    """Each with its part."""
    failures: dict[str, Failure]


class Runtime:
    """The controllers of one process. ``feed`` must follow ``prefixes_of(controllers)`` too."""

    def __init__(
        self,
        journal: Journal,
        feed: SharedFeed,
        controllers: Iterable[Controller],
        *,
        rng: random.Random,
        wall: Callable[[], float],
        log: FilteringBoundLogger,
        access: Access | None = None,
    ) -> None:
        self.access = access
        self.journal, self.feed, self.rng, self.wall, self.log = journal, feed, rng, wall, log
        silence_s = 2 * journal.counters.answer_interval_s
        self._outages, self._revision = Outages(trio.current_time(), silence_s), feed.revision
        self.workers = [Worker(self, controller) for controller in controllers]
        self._hears_state = any(worker.controller.kinds for worker in self.workers)
        if missing := set(prefixes_of(it.controller for it in self.workers)) - set(feed.also):
            raise ValueError(f"the feed does not follow {sorted(missing)}")

    def context(self) -> Context:
        feed, journal, now = self.feed, self.journal, trio.current_time()
        self._outages.observe(now, now if feed.revision != self._revision else journal.counters.answered_at)
        self._revision = feed.revision
        return Context(
            feed.state,
            self.wall(),
            self.rng,
            now,
            feed.records,
            history=journal.history,
            outages=self._outages,
        )

    def errors(self) -> list[str]:
        """Return a line for each failing key, and for each record that is set aside."""
        failing = [
            f"{worker.controller.name} {shown(key)}: {reason}"
            for worker in self.workers
            for key, reason in worker.failing()
        ]
        failing += filter(None, (worker.shell_error() for worker in self.workers))
        invalid = sorted(self.feed.state.invalid_so_far.items())
        return failing + [f"record {key.decode()} is set aside: {reason}" for key, reason in invalid]

    async def run(self, rounds_of: Callable[[str], Callable[[], None]] = lambda _name: lambda: None) -> None:
        """Run until cancelled. ``rounds_of``: see ``Monitoring.rounds_of``."""
        stop_listening = self.feed.listen(self._hear)
        try:
            with logging_invalid(self.feed, self.log):
                async with trio.open_nursery() as nursery:
                    for worker in self.workers:
                        nursery.start_soon(worker.run, rounds_of(worker.controller.name))
                        if isinstance(worker.controller, Shelled):
                            nursery.start_soon(worker.run_shell, worker.controller)
        finally:
            stop_listening()

    def _hear(self, commit: Commit | None) -> None:
        parse = keys.parse if self._hears_state else lambda _key: None
        changed = commit and [(change.key, parse(change.key)) for change in commit.changes]
        context = self.context()
        for worker in self.workers:
            worker.hear(context, changed)


class Worker:
    """Runs one controller."""

    def __init__(self, runtime: Runtime, controller: Controller) -> None:
        self.controller = controller
        self.queue = WorkQueue(runtime.rng)
        self.counts: Counter[str] = Counter()
        """Of ``reconciles``, tasks ``placed``, and offers ``accepted``, ``rejected`` and ``unanswered``."""
        self._runtime = runtime
        self._kinds, self._prefixes = frozenset(controller.kinds), tuple(controller.prefixes)
        self._news = trio.Event()
        self._shell_failed: tuple[str, float] | None = None

    def hear(self, context: Context, changed: Sequence[tuple[bytes, keys.Parsed | None]] | None) -> None:
        """Queue the keys that changed records concern. None: anything may have changed."""
        concerned = [ALL] if changed is None else []
        try:
            for key, parsed in changed or ():
                if parsed is not None and parsed.kind in self._kinds:
                    concerned += _checked(self.controller.keys_for(context, parsed))
                elif key.startswith(self._prefixes):
                    concerned += _checked(self.controller.keys_for_record(context, key))
        except Exception as error:
            self._runtime.log.error("controller.bug", controller=self.controller.name, exc_info=error)
            concerned.append(ALL)
        for each in concerned:
            self.queue.add(each)
        if concerned:
            self._news.set()

    async def run(self, came_round: Callable[[], None]) -> None:
        wall, tick_at = self._runtime.wall, trio.current_time()
        offset = wall() - tick_at
        self.queue.add(ALL)
        while True:
            now, cpu_s = trio.current_time(), thread_time()
            before, offset = offset, wall() - now
            if abs(offset - before) > CLOCK_STEP_S:
                self.queue.add(ALL)
            if now >= tick_at:
                tick_at = now + TICK_S
                self.queue.forget(now)
            if attempts := await self._decide(now):
                await self._submit(attempts)
            elif not isinstance(self.controller, Reading):
                await _rest_after(min(trio.current_time() - now, thread_time() - cpu_s))
            came_round()
            self._news = trio.Event()
            with trio.move_on_at(min(self.queue.next_at(), tick_at)):
                await self._news.wait()

    def wake(self, key: Key) -> None:
        self.queue.add(*_checked([key]))
        self._news.set()

    async def run_shell(self, controller: Shelled) -> None:
        runtime = self._runtime
        around = Surroundings(
            runtime.journal, runtime.feed, runtime.access, runtime.wall, runtime.log, self.wake
        )
        while True:
            try:
                return await controller.shell(around)
            except Exception as error:
                reason = f"{controller.name}: {type(error).__name__}: {error}"
                if reason != self.shell_error():
                    runtime.log.error("controller.shell", controller=controller.name, exc_info=error)
                self._shell_failed = reason, trio.current_time()
            await trio.sleep(SHELL_AGAIN_S)

    def failing(self, *, public: bool = False) -> list[tuple[Key, str]]:
        calls = self.controller.runner.failing if isinstance(self.controller, Calling) else {}
        if public:  # only the error's type: its text may quote a program's output, with credentials
            calls = {key: reason.partition(":")[0] for key, reason in calls.items()}
        return sorted([*self.queue.failing(), *calls.items()])

    def shell_error(self) -> str:
        """Return what its shell has raised lately, if anything."""
        failed = self._shell_failed
        return failed[0] if failed and trio.current_time() - failed[1] < SHELL_RECOVERED_S else ""

    # -- deciding ---------------------------------------------------------------------

    async def _decide(self, now: float) -> list[_Attempt]:
        """Reconcile the keys that are due; return the attempts that have offers."""
        attempts: list[_Attempt] = []
        offers = 0
        for key in self._due(now):
            if attempt := await self._reconcile(key):
                attempts.append(attempt)
                offers += len(attempt.offers)
            if offers >= ROUND_OFFERS_MAX:
                break
        return attempts

    def _due(self, now: float) -> list[Key]:
        controller, queue, context = self.controller, self.queue, self._runtime.context()
        if ALL in queue.due(now) and queue.take(ALL, now):
            failures = {}
            try:
                for key in _checked(controller.keys(context)):
                    queue.add(key)
            except Exception as error:
                failures[""] = self._failure(ALL, error)
            self._settle(ALL, failures, now, won=False)
            if controller.resync_s is not None:
                queue.add_at(ALL, now + controller.resync_s * context.rng.uniform(0.8, 1.0))
        due = queue.due(now) - {ALL}
        try:
            return sorted(due, key=lambda key: controller.rank(context, key))
        except Exception as error:
            self._runtime.log.error("controller.bug", controller=controller.name, exc_info=error)
            return sorted(due)

    async def _reconcile(self, key: Key) -> _Attempt | None:
        controller, queue, runtime, now = self.controller, self.queue, self._runtime, trio.current_time()
        pace = queue.take(key, now)
        if pace is None:
            return None
        self.counts["reconciles"] += 1
        try:
            if isinstance(controller, Reading):
                await controller.read(runtime.journal, runtime.context(), key)
            held = pace.held(now)
            context = replace(
                runtime.context(), rejections=pace.rejections, held=held, contention=pace.contention
            )
            result = controller.reconcile(context, key)
            offers = [("", offer) for offer in result.offers]
            parts = {part: made for part, made in result.parts.items() if part not in held}
            offers += [(part, made) for part, made in parts.items() if not isinstance(made, Exception)]
            for _, made in offers:
                if not isinstance(made, Offer):
                    raise TypeError(f"expected an Offer, got {type(made).__name__}")
            if result.sealed:
                offers = [(part, await seal(runtime.journal, made, result.sealed)) for part, made in offers]
            if result.pause_s:
                queue.pause(key, now + result.pause_s)
            if result.wake_at is not None:
                least_s = WAKE_IN_OUTAGE_MIN_S if context.outages.is_paused(now) else WAKE_MIN_S
                queue.add_at(key, context.monotonic + max(least_s, result.wake_at - context.now))
        except Exception as error:
            self._settle(key, {"": self._failure(key, error)}, now, won=False)
            return None
        races = offers and not isinstance(controller, Reading)  # copies read at different times
        if races and queue.yields(key, [offer for _, offer in offers], now):
            return None
        failures = {part: self._failure(key, it) for part, it in parts.items() if isinstance(it, Exception)}
        if offers:
            return _Attempt(key, now, result, offers, failures)
        self._settle(key, failures, now, won=False)
        return None

    # -- offering ---------------------------------------------------------------------

    async def _submit(self, attempts: Sequence[_Attempt]) -> None:
        offers = [offer for attempt in attempts for _, offer in attempt.offers]
        verdicts: Sequence[Verdict | Exception]
        try:
            verdicts = await self._runtime.journal.offer_many(offers)
        except OffersUnresolved as unresolved:
            verdicts = unresolved.verdicts
        except JournalError as error:
            verdicts = [error] * len(offers)
        left = iter(verdicts)
        for attempt in attempts:
            self._conclude(attempt, [next(left) for _ in attempt.offers])
        if isinstance(self.controller, Reading):
            return  # it reads what became of them
        revisions = (it.revision if isinstance(it, Rejected) else it for it in verdicts)
        await self._runtime.feed.reached(max((it for it in revisions if isinstance(it, int)), default=0))

    def _conclude(self, attempt: _Attempt, verdicts: Sequence[Verdict | Exception]) -> None:
        key, began, result, offers, failures = attempt
        labels, revision = [], 0
        for (part, offer), verdict in zip(offers, verdicts, strict=True):
            if not isinstance(verdict, int):
                self.counts["rejected" if isinstance(verdict, Rejected) else "unanswered"] += 1
                failures[part] = self._failure(key, verdict)
                continue
            self.counts.update(accepted=1, placed=_tasks_placed(offer))
            labels.append(offer.label)
            revision = verdict
            try:
                result.on_accepted(part)
            except Exception as error:
                failures[part] = self._failure(key, error)
        if labels:
            log, more = self._runtime.log, len(labels) - LABELS_LOGGED
            did = "; ".join(labels[:LABELS_LOGGED]) + (f"; and {more} more" if more > 0 else "")
            log.info(f"{self.controller.name}.step", key=shown(key), did=did, revision=revision)
            if result.warning:
                log.warning(f"{self.controller.name}.warning", key=shown(key), reason=result.warning)
        self._settle(key, failures, began, won=bool(labels))

    def _failure(self, key: Key, cause: Rejected | Expired | Exception) -> Failure:
        if isinstance(cause, Rejected):
            return Failure(f"its offers keep being rejected: {cause}", is_transient=True, receipt=cause)
        if isinstance(cause, (Expired, JournalError)):
            is_transient = isinstance(cause, (Expired, Unavailable, Overloaded, OfferUnknown))
            return Failure(with_advice(cause), is_transient)
        self._runtime.log.debug("controller.raised", key=shown(key), exc_info=cause)
        return Failure(f"{type(cause).__name__}: {cause}")

    def _settle(self, key: Key, failures: dict[str, Failure], began: float, *, won: bool) -> None:
        """Tell the queue how an attempt ended, and log what began or ceased to fail."""
        before = dict(self.queue.failing(key))
        self.queue.settle(key, failures, began, trio.current_time(), won=won)
        after, log, name = dict(self.queue.failing(key)), self._runtime.log, self.controller.name
        for each in sorted(after.keys() - before.keys()):
            log.error("controller.failing", controller=name, key=shown(each), reason=after[each])
        for each in sorted(before.keys() - after.keys()):
            log.info("controller.recovered", controller=name, key=shown(each))


async def _rest_after(round_s: float) -> None:
    """After a long round without offers, let the feed catch up. Else another such round would follow each of
    its messages, and all controllers would act on an ever older state."""
    if round_s >= LONG_ROUND_S:
        await trio.sleep(min(REST_PER_ROUND * round_s, REST_S_MAX))


def _checked(given: Iterable[Key]) -> Iterator[Key]:
    """Keys are hashed and sorted later, where an error could not be blamed on their controller."""
    for key in given:
        if not isinstance(key, tuple) or not all(isinstance(part, str) for part in key):
            raise TypeError(f"a key must be a tuple of strings, not {key!r:.80}")
        yield key


def prefixes_of(controllers: Iterable[Controller]) -> list[bytes]:
    return sorted({prefix for controller in controllers for prefix in controller.prefixes})


def shown(key: Key) -> str:
    return "/".join(map(str, key)) or "*"


def _tasks_placed(offer: Offer) -> int:
    created = (keys.parse(key) for key, revision in offer.expect if not revision)
    return sum(parsed is not None and parsed.kind is keys.Kind.TASK for parsed in created)
