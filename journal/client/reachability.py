"""Reachability monitor: logs once when the journal becomes unreachable, and once when it is back.

A process's normal traffic shows that the journal works: offers, keep-alives and linearizable reads,
including those of idle tails. The monitor probes, by reading the revision, only after a period without
such a response, or after a failover to another node. An election does not count as an outage, because
``PROBE_TIMEOUT_S`` is longer.
"""

import random
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from journal.client.journal import Journal
from journal.errors import JournalError

POLL_S = 1.0
PROBE_AFTER_IDLE_S = 8.0
"""Probe after this long without a response. Longer than ``ClientConfig.tail_idle_check_s``."""
PROBE_TIMEOUT_S = 4.0


class ReachabilityMonitor:
    """Tracks whether this process can reach the journal, and logs the start and end of each outage."""

    def __init__(self, log: FilteringBoundLogger) -> None:
        self.losses = 0  # the number of outages
        self.is_known = False
        """True after the first response."""
        self.why = ""
        """The last error of the current outage; empty if there is none."""
        self._since = 0.0
        self._log = log

    @property
    def is_there(self) -> bool:
        return self.is_known and not self.why

    def trouble(self) -> str:
        """Return the duration and cause of the outage, or "" while the journal is reachable."""
        if self.why:
            return f"the journal has been unreachable for {self._outage_s():.0f} s: {self.why}"
        return "" if self.is_known else "the journal has not answered yet"

    async def run(self, journal: Journal) -> None:
        counters, troubles = journal.counters, -1
        while True:
            is_silent = trio.current_time() > counters.answered_at + journal.fleet.scaled_ttl_s(
                PROBE_AFTER_IDLE_S
            )
            if is_silent or counters.troubles != troubles or not self.is_known:
                await trio.sleep(random.uniform(0, journal.fleet.scaled_ttl_s(0)))
                await self._probe(journal)
                troubles = counters.troubles
            await trio.sleep(POLL_S)

    async def _probe(self, journal: Journal) -> None:
        """Read the revision until that succeeds. Log an outage at the first failure, and its end."""
        began = trio.current_time()
        while True:
            try:
                await journal.revision(timeout_s=PROBE_TIMEOUT_S)
            except JournalError as error:
                if not self.why:
                    self._since = began
                    self.losses += 1
                    journal.counters.is_away = True
                    self._log.warning("journal.away", reason=str(error))
                self.why = str(error)
                await trio.sleep(journal.fleet.scaled_ttl_s(POLL_S))
            else:
                break
        if self.why:
            self.why = ""
            journal.counters.is_away = False
            self._log.info("journal.back", away_s=round(self._outage_s(), 1))
        self.is_known = True

    def _outage_s(self) -> float:
        return trio.current_time() - self._since


def delayed(log: FilteringBoundLogger, journal: Journal, event: str, reason: object, **fields: Any) -> None:
    """Log that an operation is waiting for the journal; at debug level if the outage is already logged."""
    write = log.debug if journal.counters.is_away else log.warning
    write(event, reason=str(reason), **fields)
