"""The submitter's records: offers without a verdict, their callers, and the messages that carry them."""

from __future__ import annotations

from typing import Any

import trio

from journal.errors import JournalError
from journal.types import Revision


class Waiter:
    """A task that waits for its offers' verdicts. It is woken once at most ``wake_at`` are outstanding."""

    __slots__ = ("left", "offers", "task", "wake_at")

    def __init__(self) -> None:
        self.task: trio.lowlevel.Task | None = None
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
        "taken_bytes",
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
        self.taken_bytes = 0  # the size of its offers, which counts against the send window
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
