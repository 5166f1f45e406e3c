"""The wall clock of a scheduler, API process, agent or balancer, checked against the journal's.

Such a process takes the time from ``Clock.now`` and never from ``time.time``. ``now`` compares the machine's
clock with the monotonic one on every call, so a jump is ignored from its first instant, until the nodes
confirm it. ``journal.model.clocks`` has the rule. The requests for the nodes' time carry the process's
heartbeat.
"""

import time
from collections.abc import Awaitable, Callable

import trio
from structlog.typing import FilteringBoundLogger

from journal.clock_log import log_change
from journal.errors import JournalError
from journal.model.clocks import agree, choose, majority_time, skew_text
from journal.model.heartbeats import TTL_S, UNSAFE_TTL_S, Heartbeat
lazy from journal.client import Journal

TICK_S = 0.5
INTERVAL_S = 2.0
"""Heartbeat interval of a process that the nodes list in their status."""
UNLISTED_INTERVAL_S = 60.0
"""Interval at which an agent or balancer with a correct clock compares it with the nodes' clocks."""
COMPARISONS_PER_S, PROBLEMS_PER_S = 2, 50
"""Limits on heartbeats per second from all agents together: routine ones, and those that report a problem."""
TIMEOUT_S = 2.0
TIMEOUT_MAX_S = 16.0
"""Cap on a heartbeat's timeout, which doubles while no node answers. Slow responses give imprecise times."""
FIRST_COMPARISON_S = 1.0
"""How long a process that must also start without the journal waits for ``Clock.compared``."""


def unlisted_interval_s(journal: Journal, has_problem: bool = False) -> float:
    if has_problem:  # all agents may have the same problem, so report just often enough to stay listed
        return min(journal.fleet.interval_s(INTERVAL_S, PROBLEMS_PER_S), TTL_S - TIMEOUT_S)
    return journal.fleet.interval_s(UNLISTED_INTERVAL_S, COMPARISONS_PER_S)


def _uptime() -> float:
    """Return a monotonic clock that includes suspended time, so that resuming does not look like a jump."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Clock:
    """A process's source of wall-clock time. ``run`` keeps checking it against the nodes' clocks."""

    def __init__(self, log: FilteringBoundLogger) -> None:
        self.compared = trio.Event()
        """Set once any node has responded."""
        self.certain = trio.Event()
        """Set once it is known which clock is right. From then on ``now`` can always be acted on."""
        self._base = time.time() - _uptime()
        """The chosen time minus the monotonic clock. All times in this class are kept as such offsets."""
        self._journal_base: float | None = None
        self._timeout_s = TIMEOUT_S
        self._logged = ""
        self._log = log

    def now(self) -> float:
        """Return the seconds since the epoch: by this machine's clock, unless that is wrong."""
        own, chosen = time.time(), self._base + _uptime()
        return own if agree(own, chosen) else chosen

    def earliest(self) -> float:
        """Return the earlier of ``now`` and this machine's clock, to compute the age of local timestamps."""
        return min(time.time(), self.now())

    def problem(self) -> str:
        """Return what is wrong with the clock and what the process does about it; "" if nothing is."""
        own = time.time() - _uptime()
        if not agree(own, self._base):
            skew = f"this machine's clock is {skew_text(own - self._base)} the journal's"
            if self.certain.is_set():
                return f"{skew}; using the journal's time until it is corrected"
            return f"{skew}, and either may be wrong; not acting on the time until they agree"
        if self._journal_base is not None and not agree(own, self._journal_base):
            skew = skew_text(self._journal_base - own)
            return f"the journal's clock is {skew} this machine's; using this machine's time"
        return ""

    def doubt(self) -> str:
        """Return why ``now`` cannot be acted on yet; "" if it can."""
        if self.certain.is_set():
            return ""
        return self.problem() or "this machine's clock has not been compared with the journal's yet"

    def unusable(self) -> str:
        """Return ``problem()`` if the clock skew keeps the process from acting on the time, otherwise ""."""
        return "" if self.certain.is_set() else self.problem()

    async def when_certain(self, run: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Wait until the time is certain, then call ``run``."""
        await self.certain.wait()
        await run(*arguments)

    async def run(
        self,
        journal: Journal,
        heartbeat: Heartbeat,
        errors: Callable[[], tuple[str, ...]] = tuple,
        unsafe: Callable[[], tuple[str, ...]] = tuple,
    ) -> None:
        """Compare the clocks and send heartbeats until cancelled. ``errors``, ``unsafe``: their fields."""
        while True:
            problem, failing, settings = self.problem(), errors(), unsafe()
            is_listed = heartbeat.is_listed or bool(problem or failing)
            await self._compare(
                journal,
                heartbeat._replace(problem=problem, is_listed=is_listed, errors=failing, unsafe=settings),
            )
            self._logged = log_change(self._log, self._logged, self.problem())
            interval_s = INTERVAL_S if heartbeat.is_listed else unlisted_interval_s(journal, is_listed)
            due = trio.current_time() + (min(interval_s, UNSAFE_TTL_S / 2) if settings else interval_s)
            while True:  # nothing signals a jump of the clock
                await trio.sleep(TICK_S)
                if trio.current_time() >= due or not self.compared.is_set() or self.problem() != problem:
                    break
                if (not is_listed and errors()) or unsafe() != settings:
                    break

    async def _compare(self, journal: Journal, heartbeat: Heartbeat) -> None:
        """Ask all nodes for their time. A majority decides at once, so a hung node delays no startup."""
        offsets: dict[int, float | None] = {}
        voters: set[int] = set()
        asked = set(journal.endpoints)
        took_s: list[float] = []

        async def ask(endpoint: str) -> None:
            began = _uptime()
            try:
                status = await journal.heartbeat(endpoint, heartbeat, timeout_s=self._timeout_s)
            except JournalError:
                return  # ``ReachabilityMonitor`` reports a journal that does not answer
            ended = _uptime()
            if ended - began > 2 * self._timeout_s:
                return  # this process was paused, and the answer is stale
            took_s.append(ended - began)
            offsets[status.node] = status.time_ms / 1000 - (began + ended) / 2 if status.time_ms else None
            for member in status.members:
                if member.voter:
                    voters.add(member.node)
                if member.node != status.node and member.endpoint not in asked:
                    asked.add(member.endpoint)
                    nursery.start_soon(ask, member.endpoint)
            if majority_time(_of_voters(offsets, voters), len(voters)) is not None:
                self._choose(_of_voters(offsets, voters), len(voters))

        async with trio.open_nursery() as nursery:
            for endpoint in sorted(asked):
                nursery.start_soon(ask, endpoint)
        self._timeout_s = min(max(TIMEOUT_S, 2 * min(took_s, default=self._timeout_s)), TIMEOUT_MAX_S)
        if offsets:  # if only learners answered, they are all the evidence there is
            self._choose(
                _of_voters(offsets, voters) or _of_voters(offsets, set(offsets)), max(len(voters), 1)
            )

    def _choose(self, nodes: list[float], voters: int) -> None:
        own = time.time() - _uptime()
        self._base, is_certain = choose(own, nodes, voters, self._base if self.certain.is_set() else None)
        self._journal_base = majority_time(nodes, voters)
        self.compared.set()
        if is_certain:
            self.certain.set()


def _of_voters(offsets: dict[int, float | None], voters: set[int]) -> list[float]:
    """Return the voters' clock offsets. A node in this process reports no time, and agrees with ours."""
    own = time.time() - _uptime()
    return [own if base is None else base for node, base in offsets.items() if node in voters]
