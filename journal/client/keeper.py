"""Keeps the identity of a process: renews its certificate, and follows whose word counts.

The process goes on meanwhile. What it connects from then on is by the new certificate; connections that stand
are left alone.
"""

from __future__ import annotations

import logging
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
from journal.security.life import RENEWED_AT

LOOK_S_MAX = 60.0
LOOKS_A_LIFE = 40
"""So often a node is asked whether anything has changed, and every ``LOOK_S_MAX`` at least."""
QUIET_LOOK_S, LOOKS_PER_S = 300.0, 1
"""Of one agent and of all together, while the CAs stay the same: each look is a TLS handshake."""
SOON_S = 2.0
"""Until the first look, by which the journal learns of an identity that was made on a disk; and until the
next one after a failure, twice as long each time."""


class Keeper:
    """Of one process. ``run`` it for as long as that runs."""

    def __init__(
        self,
        credentials: Credentials,
        endpoints: Callable[[], Sequence[str]],
        log: FilteringBoundLogger | None = None,
        rng: random.Random | None = None,
        news: Callable[[], object] | None = None,
        fleet: Fleet | None = None,
    ) -> None:
        """``endpoints``: returns where the nodes are at present. ``news``: returns something else when the
        authorities have changed, for who knows that without asking."""
        self._credentials = credentials
        self._own = Credentials(credentials.folder)
        """For the thread that asks: nobody else uses them."""
        self._endpoints = endpoints
        self._log = log or structlog.wrap_logger(logging.getLogger("journal.client"), [KeyValueRenderer()])
        self._rng = rng or random.Random()
        self._trouble = ""
        self._news = news
        self._fleet = fleet or Fleet()
        self._heard: object = None
        self._life = credentials.life

    async def run(self) -> None:
        """Keep it until cancelled."""
        share, pause_s, failures = self._rng.uniform(*RENEWED_AT), SOON_S, 0
        looked_for, skips_until = 0, 0.0
        while True:
            try:
                await self._rest(min(pause_s, LOOK_S_MAX, self._life.lasts_s / LOOKS_A_LIFE))
                generation, now = self._fleet.generation, trio.current_time()
                if self._fleet.is_overrun or (generation and generation == looked_for and now < skips_until):
                    continue
                self._life = self._credentials.life
                # Also if it fails: else the looks of a whole outage would wait for its end.
                skips_until = now + min(
                    self._fleet.interval_s(QUIET_LOOK_S, LOOKS_PER_S),
                    self._life.lasts_s / LOOKS_A_LIFE - LOOK_S_MAX,
                )
                # At the last look before its time: the one after it could be past the alarm.
                is_due = self._life.passed(time.time()) > max(share - 2 / LOOKS_A_LIFE, RENEWED_AT[0])
                if await trio.to_thread.run_sync(
                    self._look, list(self._endpoints()), is_due, abandon_on_cancel=True
                ):
                    share, self._life = self._rng.uniform(*RENEWED_AT), self._credentials.life
                    self._log.info(
                        "identity.renewed",
                        who=self._credentials.identity.short,
                        made_at=round(self._life.made_at, 3),
                        until=time.strftime("%F %T", time.gmtime(self._life.ends_at)),
                    )
                self._trouble, pause_s, failures = "", LOOK_S_MAX, 0
                # After a change it looks twice: the first node may not have had the new CA's key yet.
                looked_for = generation if looked_for in (0, generation) else 0
            except (JournalError, OSError) as error:
                self._say(error)
                pause_s, failures = SOON_S * 2 ** min(failures, 8), failures + 1

    async def _rest(self, about_s: float) -> None:
        """Wait for so long at most, or until there is news."""
        with trio.move_on_after(self._rng.uniform(0.5, 1.0) * about_s):
            while self._news is not None:
                await trio.sleep(SOON_S)
                before, self._heard = self._heard, self._news()
                if self._heard != before:
                    return
            await trio.sleep_forever()

    def _look(self, endpoints: list[str], is_due: bool) -> bool:
        """Ask a node what has changed; return whether it was renewed. Raises ``JournalError``."""
        # Here and not above: a process without an identity needs none of it.
        from journal.rpc.client.identity import refresh

        self._rng.shuffle(endpoints)
        return refresh(self._own, endpoints, is_due=is_due)

    def _say(self, error: Exception) -> None:
        """Say once why it is not renewed, where that begins to matter: nodes come and go."""
        alarm = self.alarm()
        if alarm and str(error) != self._trouble:
            self._trouble = str(error)
            self._log.error("identity.not_renewed", alarm=alarm, reason=self._trouble)

    def alarm(self) -> str:
        """Return what is wrong with the certificate's life; empty where nothing is."""
        return self._life.alarm(self._credentials.identity.short, time.time())
