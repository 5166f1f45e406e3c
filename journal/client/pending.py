"""Offers that have no verdict yet: who waits for them, and in which message they travel."""

from __future__ import annotations

from typing import Any

import trio

from journal.errors import JournalError
from journal.types import Revision


class Waiter:
    """A task that sleeps until at most ``wake_at`` of its offers are without a result."""

    __slots__ = ("left", "offers", "task", "wake_at")

    def __init__(self) -> None:
        self.task: trio.lowlevel.Task | None = None
        self.left = 0
        self.wake_at = 0
        self.offers: list[Pending] = []


class Pending:
    """One offer from ``offer()`` until its verdict is known."""

    __slots__ = ("deadline", "done", "message", "packed", "result", "sequence", "waiter")

    def __init__(self, sequence: int, packed: bytes, waiter: Waiter, deadline: float) -> None:
        self.sequence = sequence
        self.packed = packed
        self.waiter: Waiter | None = waiter  # None: its caller has gone
        self.deadline = deadline
        self.message: Message | None = None  # None: still in the queue
        self.done = False  # nothing about it can change any more; ``acked`` may pass it
        self.result: Any = None  # a Verdict, or an exception

    def finish(self) -> None:
        """Nothing can change any more. What refers to this is let go, so that all of it is freed at once
        and not by the collector of cycles."""
        self.done = True
        self.packed = b""
        self.waiter = self.message = None


class Message:
    """Some offers that are submitted together, until each has its verdict."""

    __slots__ = (
        "base",
        "disbelieved",
        "error",
        "in_flight",
        "maybe",
        "offers",
        "overloads",
        "renewals",
        "sent",
        "taken_bytes",
        "timeouts",
        "tries",
    )

    def __init__(self, offers: list[Pending]) -> None:
        self.offers = offers  # empty until its first try takes them from the queue
        self.sent: list[Pending] = []  # what the last try carried, in its order
        self.base: Revision | None = None
        self.disbelieved: Revision | None = None  # the base under which it was answered ``Expired``
        self.in_flight = False  # a try is under way
        self.maybe = False  # some try may have been taken in, without an answer
        self.taken_bytes = 0  # from the queue: they count against the send window
        self.tries = 0
        self.timeouts = 0
        self.overloads = 0
        self.renewals = 0
        self.error: JournalError | None = None

    def part(self, offers: list[Pending]) -> Message:
        """Return a message of some of the offers, with the same past."""
        other = Message(offers)
        other.base, other.maybe, other.renewals = self.base, self.maybe, self.renewals
        other.disbelieved = self.disbelieved
        for pending in offers:
            pending.message = other
        return other
