"""The submitter's records: offers without a verdict, their callers, and the messages that carry them."""

from collections.abc import Callable
from typing import Any

import trio

from journal.client.router import LeaderAttempt
from journal.errors import JournalError
from journal.offers import Verdict
from journal.types import Revision


class Waiter:
    """A caller that waits for its offers' verdicts. It is woken once at most ``wake_at`` are outstanding."""

    __slots__ = ("left", "offers", "wake", "wake_at")

    def __init__(self, wake: Callable[[], object] | None = None) -> None:
        self.wake = wake  # None: the caller is not waiting
        self.left = 0
        self.wake_at = 0
        self.offers: list[Pending] = []


class Pending:
    """The client's record of one offer, from its submission until its verdict is known."""

    __slots__ = ("deadline", "done", "message", "packed", "result", "sequence", "waiter")

    def __init__(self, sequence: int, packed: bytes, waiter: Waiter, deadline: float) -> None:
        self.sequence = sequence
        self.packed = packed
        self.waiter: Waiter | None = waiter  # None: the caller timed out or was cancelled
        self.deadline = deadline
        self.message: Message | None = None  # None: still in the queue
        self.done = False  # the outcome is final; ``acked`` may advance past it
        self.result: Any = None  # a Verdict, or an exception

    def finish(self) -> None:
        """Mark the outcome as final, and break reference cycles so that memory is freed without the GC."""
        self.done = True
        self.packed = b""
        self.waiter = self.message = None


class Settlement:
    """The outcome of an offer whose caller timed out or was cancelled."""

    __slots__ = ("__weakref__", "ended", "is_known", "verdict")

    def __init__(self) -> None:
        self.ended = trio.Event()  # the outcome is known, or the client is closed
        self.is_known = False
        self.verdict: Verdict | None = None  # None: it never commits


class Message:
    """A batch of offers that is submitted, and retried, until each has its verdict."""

    __slots__ = (
        "base",
        "error",
        "expired_base",
        "in_flight",
        "may_be_applied",
        "offers",
        "overloads",
        "renewals",
        "sent",
        "timeouts",
        "tries",
    )

    def __init__(self, offers: list[Pending]) -> None:
        self.offers = offers  # empty until the first attempt takes them from the queue
        self.sent: list[Pending] = []  # the offers of the last attempt, in order
        self.base: Revision | None = None
        self.expired_base: Revision | None = None  # the base for which the verdict was ``Expired``
        self.in_flight = False  # an attempt is in progress
        self.may_be_applied = False  # an attempt got no response, and may have been applied
        self.tries = 0
        self.timeouts = 0
        self.overloads = 0
        self.renewals = 0
        self.error: JournalError | None = None

    def part(self, offers: list[Pending]) -> Message:
        """Split off ``offers`` as a new batch that keeps this batch's ``base`` revision and retry state."""
        other = Message(offers)
        other.base, other.may_be_applied, other.renewals = self.base, self.may_be_applied, self.renewals
        other.expired_base = self.expired_base
        for pending in offers:
            pending.message = other
        return other


class Flight:
    """The offers that left the queue together, until each has its result. They are one message unless that
    is split, and have at most one attempt in progress."""

    __slots__ = (
        "attempt",
        "cancel",
        "load_bytes",
        "message",
        "offer_bytes",
        "sent_at",
        "taken_bytes",
        "todo",
    )

    def __init__(self) -> None:
        self.message = Message([])  # of the latest attempt
        self.attempt: LeaderAttempt
        self.todo: list[Message] = []  # the messages to send after that attempt, from the end
        self.cancel: Callable[[], None] | None = None  # set while the attempt waits for its response
        self.sent_at = 0.0
        self.load_bytes = 0  # the client's bytes in flight at ``sent_at``
        self.offer_bytes = 0  # the size of the first offer that was sent
        self.taken_bytes = 0  # the size of its offers, which counts against the send window
