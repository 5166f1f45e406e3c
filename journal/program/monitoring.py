"""Monitoring endpoints of agents, schedulers and the API: ``/metrics``, ``/livez``, ``/readyz``.

A process creates its ``Monitoring`` first, so that probes are served while it waits for the journal, and then
registers its own metrics and readiness checks.

``/livez`` returns 200 as long as the event loop runs, because a restart does not help with an unreachable
journal. ``/readyz`` reports what the process is waiting for.
"""

import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from http import HTTPStatus
from importlib import metadata

import trio
from structlog.typing import FilteringBoundLogger
lazy from prometheus_client import Metric

from journal.client.reachability import ReachabilityMonitor
from journal.errors import JournalError
from journal.http import Door, HttpServer, Reply, Request, by_path, listeners, text
from journal.http.readers import for_readers
from journal.model.heartbeats import LATEST_LEVEL, Heartbeat, abridged
from journal.program.clock import Clock
from journal.program.process import free_cycles
from journal.security.records import is_revoked, revoked_key
lazy from journal.client import Journal
lazy from journal.client.cert_renewal import CertificateRenewer
lazy from journal.program.metric_families import counter, gauge, gauge_by, gauge_table, page
lazy from journal.security.credentials import Credentials, Tls
lazy from journal.security.policy import Caller

LISTEN_AGAIN_S = 5.0
"""Retry interval for a port that is in use."""
REVOCATION_CACHE_S, REVOCATION_TIMEOUT_S = 60.0, 1.0
ALWAYS_LISTED = ("scheduler", "api")
"""Programs whose absence ``synod status`` reports."""


class Monitoring:
    """A process's metrics, health checks and heartbeat."""

    def __init__(self, program: str, log: FilteringBoundLogger, *, name: str = "") -> None:
        self.reach = ReachabilityMonitor(log)
        self.clock = Clock(log)
        """The process's source of wall-clock time."""
        self._heartbeat = Heartbeat(
            program,
            name or f"{socket.gethostname()}:{os.getpid()}",
            is_listed=program in ALWAYS_LISTED,
            level=LATEST_LEVEL,
        )
        self.metrics: list[Callable[[], Iterable[Metric]]] = []
        """Collectors of further metrics, called at each scrape."""
        self.health: Callable[[], str] = lambda: "ok"
        """Returns what ``/readyz`` says while the process is ready."""
        self.reasons: list[Callable[[], str]] = []
        """Readiness checks. Each returns why the process is not ready, or an empty string."""
        self.errors: Callable[[], Sequence[str]] = tuple
        """Returns the items that the process's control loops fail to reconcile, for ``synod status``."""
        self.unsafe: list[str] = []
        """The process's unsafe settings, each with its remedy, for ``synod status``."""
        self.replica: Callable[[], int] = lambda: 0
        """Returns the revision up to which the process knows the journal."""
        self.credentials: Credentials | None = None
        """The process's TLS credentials, if any."""
        self._rounds: dict[str, float] = {}
        """Time at which each control loop last completed a pass."""
        self._info = {"program": program, "name": name, "version": version()}
        self._revocations: dict[bytes, tuple[bytes | None, float]] = {}
        """For each reader's revocation key: its value, and when to read it again."""
        self._log = log
        self._journal: Journal | None = None
        self._started = trio.current_time()

    async def run(self, journal: Journal) -> None:
        """Until cancelled: log when the journal becomes unreachable or returns, check the clock against it,
        and renew the client certificate."""
        self._journal = journal
        own = self.credentials = journal.credentials
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.reach.run, journal)
            nursery.start_soon(
                self.clock.run,
                journal,
                self._heartbeat,
                lambda: abridged(self.errors()),
                lambda: abridged(self.unsafe, "unsafe settings"),
            )
            nursery.start_soon(free_cycles)
            if own is not None:
                renewer = CertificateRenewer(own, lambda: journal.endpoints, self._log, fleet=journal.fleet)
                nursery.start_soon(renewer.run)

    async def serve(self, listen: str, door: Door, tls: Tls) -> None:
        """Serve metrics and probes at ``host:port`` until cancelled. Retry if the port cannot be bound.

        ``door`` holds the listener's TLS settings. ``tls``, the process's mode, decides who gets the metrics.
        """
        pages = {"/metrics": page(self.collect), "/livez": self._livez, "/readyz": self._readyz}
        is_logged = False
        while True:
            try:
                sockets = await listeners(listen)
                break
            except (ValueError, OSError) as error:
                if not is_logged:
                    self._log.error("http.unavailable", listen=listen, reason=str(error))
                is_logged = True
                await trio.sleep(LISTEN_AGAIN_S)
        self._log.info("http.listening", listen=listen)
        await HttpServer(for_readers(by_path(pages), tls, self.is_revoked), self._log, door=door).serve(
            sockets
        )

    async def is_revoked(self, caller: Caller) -> bool:
        """Return whether a caller's certificate is revoked; while the journal is away, as last read."""
        if caller.identity is None:
            return False
        key, now = revoked_key(caller.identity.short), trio.current_time()
        value, due = self._revocations.get(key, (None, now))
        if self._journal is not None and now >= due:
            with suppress(JournalError):
                record = await self._journal.get(key, timeout_s=REVOCATION_TIMEOUT_S)
                value, due = record.value if record else None, now + REVOCATION_CACHE_S
            self._revocations[key] = value, due
        return is_revoked({key: value}.get, caller.identity, caller.serial)

    def rounds_of(self, loop: str) -> Callable[[], None]:
        """Return the callback that a control loop calls after each successful pass."""

        def note() -> None:
            self._rounds[loop] = trio.current_time()

        note()
        return note

    def not_ready(self) -> str:
        """Return why the process is not ready, "" if it is."""
        reasons = (self.reach.trouble, self.clock.unusable, *self.reasons)
        return next(filter(None, (reason() for reason in reasons)), "")

    def _livez(self, _request: Request) -> Reply:
        return text("ok")

    def _readyz(self, _request: Request) -> Reply:
        reason = self.not_ready()
        return text(reason, HTTPStatus.SERVICE_UNAVAILABLE) if reason else text(self.health())

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics that all processes have, and then this one's own."""
        now = trio.current_time()
        yield gauge_table(
            "synod_program_info",
            "Always 1; the labels identify the process.",
            list(self._info),
            {tuple(self._info.values()): 1},
        )
        yield gauge("synod_ready", "1 if /readyz succeeds.", not self.not_ready())
        yield gauge(
            "synod_clock_agrees", "1 while its clock agrees with the journal's.", not self.clock.problem()
        )
        yield gauge("synod_uptime_seconds", "Time since the process started.", now - self._started)
        yield gauge("synod_journal_reachable", "1 while the journal is reachable.", self.reach.is_there)
        yield counter("synod_journal_losses", "How often the journal became unreachable.", self.reach.losses)
        received = self.replica()
        seen = max(received, self._journal.seen if self._journal else 0)
        yield gauge("synod_replica_revision", "The last revision that the process received.", received)
        yield gauge(
            "synod_replica_lag_revisions",
            "Revisions by which the process lags. An agent hears of other machines' every two minutes.",
            seen - received,
        )
        yield gauge_by(
            "synod_loop_silence_seconds",
            "Time since a control loop last completed a pass.",
            "loop",
            {name: now - passed_at for name, passed_at in self._rounds.items()},
        )
        own = self.credentials
        yield gauge_by(
            "synod_identity_left_seconds",
            "Time until the process's certificate expires.",
            "identity",
            {own.identity.short: own.expires_at - time.time()} if own is not None else {},
        )
        for collector in self.metrics:
            yield from collector()


def version() -> str:
    try:
        return metadata.version("synod")
    except metadata.PackageNotFoundError:
        return "0"
