"""Entry point of the API process: ``run(options)``. Expected errors give one log line and an exit code."""

import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import field, replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from cluster.controller import Controller
from cluster.controller.program import run_watched
from cluster.controller.runtime import Runtime
from cluster.deployments.exposed_secrets import unsafe_projects
from cluster.feed import SharedFeed, share
from cluster.status import unenforced
from journal.client import Journal
from journal.collector import calm_the_collector
from journal.http import Door, HttpServer, Limits, listeners
from journal.program.clock import Clock
from journal.program.exposure import named
from journal.program.logs import get_logger
from journal.program.monitoring import Monitoring
from journal.program.skeleton import ProgramOptions, open_program, run_with
from journal.security.access import Access
from journal.security.audit import AUDIT_LOG_PATH
from journal.util.endpoints import endpoint_of
from journal.util.files import replacing
from journal.util.lazy import dataclass
from synod.api.auth import presence, replays
from synod.api.auth.audit import ApiAudit
from synod.api.auth.gate import OPEN, Auth, Gate
from synod.api.auth.limits import Shares
from synod.api.auth.users import follow_users
from synod.api.core.app import App, refusal
from synod.api.core.calls import Api, Service
from synod.api.core.live import LiveState
from synod.api.core.ports import Dialect, port
from synod.api.core.settings import CONNECTIONS_SHARE, ApiSettings
from synod.api.stream.route import Stream
from synod.server.services import BUILTIN, SERVICES, empty_of_logs, event_hub, routes
lazy from synod.server.metrics import metrics_of

UNSAFE_SCAN_S = 30.0
HEAD_BYTES_MAX = 64 * 1024
BURST_S = 5
"""So many seconds' worth of a user's requests may come at once."""
PLAINTEXT = (
    "--allow-plaintext sends access keys over HTTP, where they can be read: have its clients use HTTPS"
)
OPEN_AUTH = "--auth {} gives callers without a key full access: create users, and omit it"


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiOptions(ProgramOptions):
    """What an API process is started with."""

    settings: ApiSettings = field(default_factory=ApiSettings)
    address_file: Path | None = None
    """Where the address that it serves is written once it serves, for who started it on port 0."""
    audit_log: Path | None = None
    """None: in the identity's folder, where there is one."""
    allow_plaintext: bool = False
    """Whether HTTP is served beside HTTPS. Callers are authenticated all the same."""
    state_listen: str = ""
    """Blox's second port; ``settings.listen`` is that of its scheduler."""

    def listeners(self) -> dict[str, str]:
        own = named("--scheduler-listen" if self.state_listen else "--listen", self.settings.listen)
        return ProgramOptions.listeners(self) | own | named("--state-listen", self.state_listen)

    def validate(self) -> None:
        ProgramOptions.validate(self)
        self.settings.validate()


@dataclass(frozen=True, slots=True)
class Process:
    """A process that follows the cluster's state and its users, and listens nowhere yet."""

    options: ApiOptions
    app: App
    """With the gate and the audit log, and without services."""
    door: Door
    watched: Monitoring
    stop: trio.Event
    feed: SharedFeed

    async def serve_ports(
        self, *ports: tuple[str, Dialect], background: Sequence[Callable[[], Awaitable[object]]] = ()
    ) -> None:
        """Serve each dialect at its ``host:port`` until the process is to stop, with ``background`` running.

        Raises ``OSError`` if a port is taken.
        """
        api, limits = self.app.api, limits_of(self.options.settings)
        bound = [(dialect, await _listen(address)) for address, dialect in ports]
        async with trio.open_nursery() as tasks:
            for task in (api.live.run, *background):
                tasks.start_soon(task)
            async with trio.open_nursery() as servers:
                for dialect, sockets in bound:
                    respond = port(self.app, dialect)
                    server = HttpServer(respond, api.log, limits, dialect.refusal, self.door, dialect.streams)
                    servers.start_soon(server.serve, sockets, self.stop)
                    address = endpoint_of(*sockets[0].socket.getsockname()[:2])
                    api.log.info("api.serves", service=dialect.name, url=f"{self.door.scheme}://{address}")
            tasks.cancel_scope.cancel()


async def _listen(address: str) -> list[trio.SocketListener]:
    try:
        return await listeners(address)
    except OSError as error:
        raise OSError(f"cannot listen on {address}: {error}") from None


Serve = Callable[[Process], Awaitable[None]]


def run(options: ApiOptions, name: str = "api", serve: Serve | None = None, *, lazy: bool = False) -> int:
    """Serve until SIGTERM or SIGINT; return the exit code. ``serve``: in place of AWS's services.

    ``lazy``: see ``ClusterState``.
    """
    return run_with(
        name,
        options,
        partial(_run, name, serve or _serve, () if serve else SERVICES, lazy),
        expected=(OSError,),
    )


async def _run(
    name: str, serve: Serve, services: Sequence[Service[Any]], lazy: bool, options: ApiOptions
) -> None:
    async with open_program(name, options) as program, program.connect() as journal:
        program.log.info("api.connects", pid=os.getpid(), endpoints=",".join(options.endpoints))
        watched, access, clock = program.watched, program.access, program.watched.clock
        await clock.compared.wait()
        followed = [prefix for service in services for prefix in service.follows]
        async with (
            share(journal, also=followed, lazy=lazy) as feed,
            _gate(options.settings, access, journal, clock) as gate,
            trio.open_nursery() as background,
        ):
            stop = trio.Event()
            program.on_stop = stop.set  # from here on, requests that are being served may finish
            calm_the_collector()
            watched.replica = lambda: feed.revision
            app = _bare_app(options, journal, LiveState(journal, feed), access, gate, clock)
            _start(background, app.api, services, feed, watched, access)
            door = Door(
                access,
                gate.is_revoked,
                allows_plain=options.allow_plaintext,
                serves_strangers=gate.checks_keys,
            )
            if access and options.allow_plaintext:
                program.log.warning("api.plaintext", reason=PLAINTEXT)
                watched.unsafe.append(PLAINTEXT)
            if access and options.settings.auth in ("off", "allow"):
                watched.unsafe.append(OPEN_AUTH.format(options.settings.auth))
            await serve(Process(options, app, door, watched, stop, feed))
            background.cancel_scope.cancel()


def _start(
    nursery: trio.Nursery,
    api: Api,
    services: Sequence[Service[Any]],
    feed: SharedFeed,
    watched: Monitoring,
    access: Access | None,
) -> None:
    """Start the services' background work. All of it acts on the time, and waits until that is known."""
    controllers: list[Controller] = [replays.Sweep()]
    for work in (service.background(api) for service in services):
        controllers += work.controllers
        watched.metrics.append(work.metrics)
        for task in work.tasks:
            nursery.start_soon(watched.clock.when_certain, task)
    runtime = Runtime(api.journal, feed, controllers, rng=api.rng, wall=api.wall, log=api.log, access=access)
    nursery.start_soon(run_watched, runtime, watched)


@asynccontextmanager
async def _gate(
    settings: ApiSettings, access: Access | None, journal: Journal, clock: Clock
) -> AsyncIterator[Gate]:
    """Open the gate that the settings ask for; unless they say, it is as strict as the port's TLS."""
    log = get_logger()
    usual = "require" if settings.verify_signatures else access.tls if access else "off"
    mode = Auth(settings.auth or usual)
    if mode in (Auth.OFF, Auth.ALLOW):
        log.warning("api.open", auth=str(mode), reason="unauthenticated callers have full access")
    if mode is Auth.OFF:
        yield OPEN
        return
    per_s = settings.user_requests_per_s
    shares = Shares(per_s, max(1, int(per_s * BURST_S)), settings.user_inflight_max)
    async with follow_users(journal, journal.open_sealed, BUILTIN, log) as users:
        yield Gate(mode, users, shares, clock.now, journal)


def _bare_app(
    options: ApiOptions, journal: Journal, live: LiveState, access: Access | None, gate: Gate, clock: Clock
) -> App:
    api = Api(
        settings=options.settings,
        journal=journal,
        live=live,
        wall=clock.now,
        rng=random.SystemRandom(),
        log=get_logger(),
        teams=gate.teams,
        access=access,
        empty_of_logs=empty_of_logs,
    )
    audit_log = options.audit_log or (access.credentials.folder / AUDIT_LOG_PATH if access else None)
    return App(api, (), gate, ApiAudit(audit_log, BUILTIN.secret_reads, BUILTIN.sessions), clock=clock)


async def _serve(process: Process) -> None:
    """Serve until the process is to stop; what is being served then may end first."""
    api, options, door, watched = process.app.api, process.options, process.door, process.watched
    live, log, hub = api.live, api.log, event_hub(api)
    stream = Stream(hub)
    app = replace(process.app, services=SERVICES)
    if options.http_listen:
        watched.metrics.append(partial(metrics_of, app, stream))
    server = HttpServer(
        app.respond, log, limits_of(options.settings), refusal, door, lambda: stream.readers, app.oversized
    )
    sockets = await listeners(options.settings.listen)
    _announce(options, sockets, live, door.scheme)
    async with trio.open_nursery() as background:
        app.routes = routes(api, process.feed, stream, background)
        background.start_soon(live.run)
        background.start_soon(hub.run)
        background.start_soon(_report_unsafe, live, watched.unsafe)
        if api.access is not None:
            listener, needed = sockets[0].socket.getsockname()[:2], app.gate.expects_tasks
            background.start_soon(presence.register, api.journal, listener, options.endpoints, needed, log)
        await server.serve(sockets, process.stop)
        background.cancel_scope.cancel()


async def _report_unsafe(live: LiveState, unsafe: list[str]) -> None:
    """Keep unenforced protections and unencrypted secrets among the process's ``unsafe`` settings."""
    named: list[str] = []
    while True:
        others, accepted = [it for it in unsafe if it not in named], unenforced.accepted(live.state)
        named = [*accepted, *unenforced.kept(live.state), *unsafe_projects(live.state)]
        named += unenforced.unkept_volumes(live.state)
        unsafe[:] = [*others, *named]
        with trio.move_on_after(UNSAFE_SCAN_S):  # the others read every service
            while unenforced.accepted(live.state) == accepted:  # noqa: ASYNC110
                await trio.sleep(1)


def limits_of(settings: ApiSettings) -> Limits:
    return Limits(
        connections_max=settings.connections_max,
        files_share=CONNECTIONS_SHARE,
        head_bytes_max=HEAD_BYTES_MAX,
        body_bytes_max=settings.body_bytes_max,
        larger_bodies=(
            ("x-amz-target", "Logs_20140328.PutLogEvents", settings.log_events_bytes_max),
            ("x-amz-target", "AmazonSQS.SendMessage", settings.send_message_bytes_max),
            ("x-amz-target", "AmazonSQS.SendMessageBatch", settings.send_message_bytes_max),
            ("x-synod-operation", "SubmitJob", settings.job_bytes_max),
            ("x-synod-operation", "PutTemplate", settings.job_bytes_max),
            ("x-synod-operation", "PutJobSchedule", settings.job_bytes_max),
        ),
        request_timeout_s=settings.request_timeout_s,
        keep_alive_s=settings.keep_alive_s,
        graceful_s=settings.graceful_s,
    )


def _announce(options: ApiOptions, sockets: list[trio.SocketListener], live: LiveState, scheme: str) -> None:
    """Say where it serves, to the log and to who started it."""
    host = options.settings.listen.rpartition(":")[0]
    address = f"{host}:{sockets[0].socket.getsockname()[1]}"
    get_logger().info(
        "api.serves", address=address, url=f"{scheme}://{address}", revision=live.state.revision
    )
    if options.address_file:
        with replacing(options.address_file) as file:
            file.write(f"{address}\n".encode())
