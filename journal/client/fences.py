"""Fences: the conditions that a client adds to the writes made inside a lock's block.

The fences are in a context variable, so a task that starts in the block inherits them, and keeps them after
the block has ended. Its writes are then rejected, as a paused holder's are.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar

from journal.client.errors import LeaseLost, OffersUnresolved
from journal.connection import LINEARIZABLE
from journal.errors import JournalError, Unavailable
from journal.offers import Offer, Reason, Rejected, Verdict
lazy from journal.client.reads import Reads
lazy from journal.client.submitter import Submitter
lazy from journal.versions import Record


def is_held(record: Record | None, lease: int, token: int) -> bool:
    """Return whether a claim's current record still stands for the holder with this lease and token."""
    return record is not None and record.lease == lease and record.create <= token


class Fence:
    """The condition that the key of a held lock is unchanged."""

    def __init__(self, client: bytes, name: bytes, key: bytes, token: int, lease: int) -> None:
        self.client = client
        self.name = name
        self.key = key
        self.token = token
        self.lease = lease
        self.revision = token
        """The key's last known modification revision: a holder may change its value."""
        self.has_ended = False

    def loss(self) -> LeaseLost:
        why = f"the write was rejected, because {self.name!r} is no longer held"
        if self.has_ended:
            why += " by the block that started this task (recipes.unfenced() writes without the lock)"
        return LeaseLost(self.lease, why=why)


FENCES: ContextVar[tuple[Fence, ...]] = ContextVar("journal.client.fences", default=())
LIFTED: ContextVar[tuple[Fence, ...]] = ContextVar("journal.client.fences.lifted", default=())


def add_fence(fence: Fence) -> None:
    """Fence the current task. This replaces the fence of an earlier, ended block of the same lock."""
    lock = fence.client, fence.name
    kept = [other for other in FENCES.get() if not (other.has_ended and (other.client, other.name) == lock)]
    FENCES.set((*kept, fence))


def remove_fence(fence: Fence) -> None:
    FENCES.set(tuple([other for other in FENCES.get() if other is not fence]))


@contextmanager
def fencing(fence: Fence) -> Iterator[None]:
    """Fence the writes of a block, and of the tasks that it starts."""
    add_fence(fence)
    try:
        yield
    finally:
        fence.has_ended = True
        remove_fence(fence)


@contextmanager
def unfenced() -> Iterator[None]:
    """Write without the fences of the locks around this block; tasks that start in it have none either.

    Use a plain ``with`` under all three clients.
    """
    token = LIFTED.set(FENCES.get())
    try:
        yield
    finally:
        LIFTED.reset(token)


def fences_of(client: bytes) -> list[Fence]:
    """Return the fences on the current task's writes through the client of this ``lineage``."""
    lifted = LIFTED.get()
    return [fence for fence in FENCES.get() if fence.client == client and fence not in lifted]


def with_fences(offer: Offer, fences: Sequence[Fence]) -> Offer:
    """Return ``offer`` with the fences as further conditions, after its own."""
    if not isinstance(offer, Offer):  # the submitter reports that
        return offer
    return offer._replace(expect=(*offer.expect, *[(fence.key, fence.revision) for fence in fences]))


def failed_fence(offer: Offer, fences: Sequence[Fence], result: Verdict | JournalError) -> Fence | None:
    """Return the fence for which ``with_fences(offer, fences)`` was rejected, if that was the reason."""
    if isinstance(result, Rejected) and result.reason is Reason.EXPECT:
        for index, fence in enumerate(fences, len(offer.expect)):
            if result.where == f"expect[{index}]":
                return fence
    return None


async def offer_fenced(
    submitter: Submitter, reads: Reads, offer: Offer, timeout_s: float | None
) -> Verdict | JournalError:
    """Submit ``offer`` under the current task's fences. Raises ``LeaseLost`` if one of them fails."""
    fences = fences_of(submitter.lineage)
    while True:
        result = await submitter.offer(with_fences(offer, fences), timeout_s)
        if (fence := failed_fence(offer, fences, result)) is None:
            return result
        await _refresh(fence, result, reads, timeout_s)


async def offer_many_fenced(
    submitter: Submitter, reads: Reads, offers: Sequence[Offer], timeout_s: float | None
) -> list[Verdict]:
    """Like ``offer_fenced``, for independent offers. Raises ``OffersUnresolved``, too."""
    fences, offers = fences_of(submitter.lineage), list(offers)
    results: dict[int, Verdict | JournalError] = {}
    indexes: Sequence[int] = range(len(offers))
    while indexes:
        try:
            verdicts: Sequence[Verdict | JournalError] = await submitter.offer_many(
                [with_fences(offers[index], fences) for index in indexes], timeout_s
            )
        except OffersUnresolved as unresolved:
            verdicts = unresolved.verdicts
        results.update(zip(indexes, verdicts, strict=True))
        failed = {
            index: fence
            for index in indexes
            if (fence := failed_fence(offers[index], fences, results[index]))
        }
        indexes = list(failed)
        try:
            for fence, index in {fence: index for index, fence in failed.items()}.items():
                await _refresh(fence, results[index], reads, timeout_s)
        except Unavailable as error:  # it applies only to these offers
            results.update(dict.fromkeys(indexes, error))
            break
    final = [result for result in results.values() if not isinstance(result, JournalError)]
    if len(final) < len(results):
        raise OffersUnresolved(list(results.values()))
    return final


async def _refresh(fence: Fence, rejected: object, reads: Reads, timeout_s: float | None) -> None:
    """Update a fence that failed only because its key has a new value. Otherwise raise ``LeaseLost``."""
    assert isinstance(rejected, Rejected)
    record = await reads.get(fence.key, None, LINEARIZABLE, timeout_s) if rejected.revision else None
    if record is None or not is_held(record, fence.lease, fence.token):
        raise fence.loss()
    fence.revision = record.mod
