"""Renewal of a running process's certificate and trusted CAs. Only new connections use the new ones."""

import logging
import math
import random
import time
from collections.abc import Callable, Sequence

import structlog
import trio
from structlog.processors import KeyValueRenderer
from structlog.typing import FilteringBoundLogger

from journal.errors import JournalError
from journal.fleet import Fleet
from journal.security.credentials import Credentials
from journal.security.lifetime import RENEWED_AT, Lifetime
from journal.util.backoff import doubled_s
lazy from journal.rpc.client.identity import refresh

POLL_S_MAX = 60.0
POLLS_PER_LIFETIME = 40
"""How often per certificate lifetime to poll a node for CA changes; at least every ``POLL_S_MAX``."""
QUIET_POLL_S, POLLS_PER_S = 300.0, 1
"""For a low-traffic client that knows the CAs to be unchanged: the seconds between its polls for CA changes,
and the limit on polls per second of all such clients together. Each poll costs a TLS handshake."""
DELAY_S_MAX = 512.0
INITIAL_DELAY_S = 2.0
"""Delay before the first poll for CA changes; that poll also registers a certificate that was issued offline.
It is the initial retry delay too, which doubles after each failure."""


class CertificateRenewer:
    """Renews the certificate of one process. Call ``run`` for the lifetime of the process."""

    def __init__(
        self,
        credentials: Credentials,
        endpoints: Callable[[], Sequence[str]],
        log: FilteringBoundLogger | None = None,
        rng: random.Random | None = None,
        news: Callable[[], object] | None = None,
        fleet: Fleet | None = None,
        left_s_max: float = math.inf,
    ) -> None:
        """``endpoints`` returns the nodes' current endpoints. ``news`` returns a value that changes when the
        CAs change, for processes that can detect this without polling. A certificate with more than
        ``left_s_max`` left is renewed at once, unless it is from a renewal."""
        self._credentials = credentials
        self._thread_credentials = Credentials(credentials.folder)  # used only by the polling thread
        self._endpoints = endpoints
        self._log = log or structlog.wrap_logger(logging.getLogger("journal.client"), [KeyValueRenderer()])
        self._rng = rng or random.Random()
        self._last_error = ""
        self._news = news
        self._fleet = fleet or Fleet()
        self._last_news: object = None
        self._life = credentials.life
        self._left_s_max = left_s_max
        self._renewed_life: Lifetime | None = None

    async def run(self) -> None:
        """Poll the nodes for CA changes, and renew the certificate when it is due, until cancelled."""
        renew_at, pause_s, failures = self._rng.uniform(*RENEWED_AT), INITIAL_DELAY_S, 0
        polled, skips_until = 0, 0.0
        while True:
            try:
                await self._sleep(min(pause_s, POLL_S_MAX, self._life.lasts_s / POLLS_PER_LIFETIME))
                generation, now = self._fleet.generation, trio.current_time()
                if self._fleet.is_overloaded or (generation and generation == polled and now < skips_until):
                    continue
                self._life = self._credentials.life
                # Set before the poll, so that it holds after a failure too: else polls pile up in an outage.
                skips_until = now + min(
                    self._fleet.interval_s(QUIET_POLL_S, POLLS_PER_S),
                    self._life.lasts_s / POLLS_PER_LIFETIME - POLL_S_MAX,
                )
                # Renew at the last poll before the target time: the next one could come after the warning.
                is_due = self._lasts_too_long() or self._life.passed(time.time()) > max(
                    renew_at - 2 / POLLS_PER_LIFETIME, RENEWED_AT[0]
                )
                if await trio.to_thread.run_sync(
                    self._poll, list(self._endpoints()), is_due, abandon_on_cancel=True
                ):
                    renew_at, self._life = self._rng.uniform(*RENEWED_AT), self._credentials.life
                    self._renewed_life = self._life
                    self._log.info(
                        "identity.renewed",
                        who=self._credentials.identity.short,
                        made_at=round(self._life.made_at, 3),
                        until=time.strftime("%F %T", time.gmtime(self._life.ends_at)),
                    )
                self._last_error, pause_s, failures = "", POLL_S_MAX, 0
                # Poll twice after a change: the first node may not have had the new CA's key yet.
                polled = generation if polled in (0, generation) else 0
            except (JournalError, OSError) as error:
                self._log_failure(error)
                pause_s, failures = doubled_s(INITIAL_DELAY_S, failures, DELAY_S_MAX), failures + 1

    def _lasts_too_long(self) -> bool:
        return self._life != self._renewed_life and self._life.ends_at - time.time() > self._left_s_max

    async def _sleep(self, about_s: float) -> None:
        """Sleep for 50 to 100 % of ``about_s``, or until the ``news`` callback signals a CA change."""
        with trio.move_on_after(self._rng.uniform(0.5, 1.0) * about_s):
            while self._news is not None:
                await trio.sleep(INITIAL_DELAY_S)
                before, self._last_news = self._last_news, self._news()
                if self._last_news != before:
                    return
            await trio.sleep_forever()

    def _poll(self, endpoints: list[str], is_due: bool) -> bool:
        """Poll a node for changes; return whether the certificate was renewed. Raises ``JournalError``."""
        self._rng.shuffle(endpoints)
        return refresh(self._thread_credentials, endpoints, is_due=is_due)

    def _log_failure(self, error: Exception) -> None:
        """Log each new renewal error once, and only if the renewal is overdue: brief outages are normal."""
        alarm = self.alarm()
        if alarm and str(error) != self._last_error:
            self._last_error = str(error)
            self._log.error("identity.not_renewed", alarm=alarm, reason=self._last_error)

    def alarm(self) -> str:
        """Return a warning if the certificate has expired or its renewal is overdue, else ""."""
        return self._life.alarm(self._credentials.identity.short, time.time())
