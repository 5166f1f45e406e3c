"""Common scaffolding of the scheduler, agent, API and balancer: options, logs, signals, probes and the
connection to the journal.

    def run(options):
        return run_with("example", options, _run, expected=(JournalError,))

    async def _run(options):
        async with open_program("example", options) as program, program.connect() as journal:
            ...
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from journal.client import ClientConfig, Journal, connect
from journal.errors import JournalError
from journal.http import Door
from journal.program.exposure import Exposure, named
from journal.program.logs import configure, get_logger
from journal.program.monitoring import Monitoring
from journal.program.process import leaves, on_signal
from journal.security.access import Access, find_access, terms
from journal.security.credentials import Tls
from journal.util.lazy import dataclass
from journal.util.open_files import raise_limit

EXIT_OK, EXIT_FAILED = 0, 1


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramOptions:
    """The options of every program. Each adds its own in a subclass."""

    endpoints: tuple[str, ...]
    """Nodes of the journal, ``host:port``."""
    journal: str | None = None
    """The cluster id that the nodes must have; None: any."""
    identity: Path | None = None
    tls: str | None = None
    """The client certificate's directory, and when to allow plaintext: see ``journal.client.connect``."""
    is_open: bool = False
    """Whether it may serve other machines without an identity, because ``--tls off`` was given."""
    http_listen: str = ""
    """Listen address for ``/metrics``, ``/livez`` and ``/readyz``, ``host:port``. Empty: none."""
    log_level: str = "info"
    log_format: str = "kv"

    def validate(self) -> None:
        """Raise ``ValueError``, naming the invalid option."""
        if not self.endpoints:
            raise ValueError("endpoints must name at least one node")

    def access(self) -> Access | None:
        """Return the credentials to connect with; None: plaintext. Raises ``JournalError``."""
        return find_access(self.identity, self.tls)

    def listeners(self) -> dict[str, str]:
        """Return all addresses on which the program listens, as ``Exposure.listeners``."""
        return named("--http-listen", self.http_listen)

    def state_file(self) -> Path | None:
        """Return ``Exposure.state_file``; None for a program without a data directory."""
        return None

    def exposure(self) -> Exposure:
        access = self.access()
        return Exposure(self.listeners(), access.tls if access else "off", self.is_open, self.state_file())

    def probe_access(self) -> Access | None:
        """Return the credentials with which ``http_listen`` is served."""
        return self.access()


class Refused(Exception):
    """The program cannot start as it was configured; the message says why."""


def run_with[Options: ProgramOptions](
    name: str,
    options: Options,
    main: Callable[[Options], Awaitable[None]],
    *,
    expected: tuple[type[Exception], ...] = (),
) -> int:
    """Set up logging, check the options and run ``main``; return the exit code.

    ``Refused``, a ``JournalError`` or an ``expected`` error produces one log line and no traceback.
    """
    configure(level=options.log_level, form=options.log_format)
    log = get_logger()
    try:
        options.validate()
        options.exposure().check()
    except (ValueError, JournalError) as error:
        log.error(f"{name}.refused", reason=str(error))
        return EXIT_FAILED
    raise_limit(log)
    expected = (Refused, JournalError, *expected)
    faults: list[BaseException] = []
    try:
        trio.run(main, options)
    except* expected as group:
        faults = leaves(group)
    for fault in faults:
        log.error(f"{name}.failed", reason=str(fault))
    if faults:
        return EXIT_FAILED
    log.info(f"{name}.stopped")
    return EXIT_OK


@dataclass(slots=True)
class Program:
    """A running scheduler, agent, API or balancer: its options, credentials, log and monitoring."""

    options: ProgramOptions
    access: Access | None
    log: FilteringBoundLogger
    watched: Monitoring
    on_stop: Callable[[], None]
    """Called at SIGTERM and SIGINT. It cancels the whole program; replace it to stop in an orderly way."""
    was_signalled: bool = False

    def stop(self) -> None:
        self.was_signalled = True
        self.on_stop()

    @asynccontextmanager
    async def connect(
        self, cluster: str | None = None, config: ClientConfig | None = None
    ) -> AsyncIterator[Journal]:
        """Connect to the journal, expecting the cluster id ``cluster`` if given. While connected, monitor its
        reachability, check the clock against it, and renew the client certificate."""
        cluster = cluster or self.options.journal
        async with (
            connect(self.options.endpoints, cluster=cluster, config=config, **terms(self.access)) as journal,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(self.watched.run, journal)
            yield journal
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_program(name: str, options: ProgramOptions, *, instance: str = "") -> AsyncIterator[Program]:
    """Handle signals and serve the probes, which answer while the program still waits for the journal.

    ``instance``: this process's name in its logs and heartbeats.
    """
    log = get_logger(instance=instance) if instance else get_logger()
    access = options.access()
    async with trio.open_nursery() as nursery:
        program = Program(
            options, access, log, Monitoring(name, log, name=instance), nursery.cancel_scope.cancel
        )
        program.watched.unsafe += options.exposure().record()
        await nursery.start(on_signal, f"{name}.stopping", program.stop, log)
        if options.http_listen:
            door, tls = Door(options.probe_access()), access.tls if access else Tls.OFF
            nursery.start_soon(program.watched.serve, options.http_listen, door, tls)
        yield program
        nursery.cancel_scope.cancel()
