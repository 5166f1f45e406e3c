"""The interfaces injected into a node: clock, transport, logger and event loop driver. PURE.

Each has a real and a simulated implementation. The fifth such interface is ``journal.storage``.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from journal.paxos.messages import Envelope
from journal.storage import Storage, Write
from journal.types import NodeId


class Log(Protocol):
    """A structured logger. The node's behaviour never depends on it."""

    def info(self, event: str, **facts: Any) -> Any: ...
    def warning(self, event: str, **facts: Any) -> Any: ...
    def error(self, event: str, **facts: Any) -> Any: ...


class Clock(Protocol):
    """The node's only source of time."""

    def now(self) -> float:
        """Monotonic seconds."""
        ...

    def wall_ms(self) -> int:
        """Milliseconds since the epoch, which may be wrong (``journal.node.clock``). No verdict uses it."""
        ...

    async def sleep_until(self, deadline: float) -> None: ...


class Transport(Protocol):
    """Message transport between peers. It may lose, duplicate, delay and reorder envelopes."""

    def start(self, deliver: Callable[[Envelope], None], hung_up: Callable[[NodeId], None]) -> None:
        """Call ``deliver`` with each incoming envelope, in the node's thread. Call ``hung_up`` when a peer's
        connection closes, as a hint that the peer has crashed. The hint may be wrong or missing."""
        ...

    def send(self, envelopes: Sequence[Envelope]) -> None:
        """Send without blocking; envelopes that do not fit in the queues are dropped."""
        ...

    def set_peers(self, endpoints: Mapping[NodeId, str]) -> None:
        """Set the peers' addresses. Called at startup and when the membership changes."""
        ...


class Driver(Protocol):
    """Runs one node's loop in one OS thread. It never calls the node re-entrantly."""

    def wake(self) -> None:
        """Schedule an iteration of the node's loop soon. Multiple calls before it are coalesced."""
        ...

    def wake_in(self, delay_s: float) -> None:
        """Schedule a loop iteration in about ``delay_s``, unless one is scheduled to run by then."""
        ...

    def set_timer(self, delay_s: float, ring: Callable[[], None]) -> None:
        """Call ``ring`` after ``delay_s``, replacing any timer that was set before."""
        ...

    def write(
        self, storage: Storage, writes: Sequence[Write], *, sync: bool, written: Callable[[], None]
    ) -> None:
        """Store one batch of writes; on completion, call ``written`` and schedule a loop iteration.

        Must not be called before the previous batch's ``written``. A failed write terminates ``run``.
        """
        ...

    async def run(self, turn: Callable[[], None]) -> None:
        """Call ``turn`` for each loop iteration until cancelled. A write in progress then still completes,
        and its ``written`` is called. Raises ``StorageFailed``, and any exception from ``turn``."""
        ...
