"""The thread that runs a trio client for ``journal.sync`` and ``journal.aio``, and its life across forks.

**Forks.** A child inherits its parent's objects, but not the thread. It never uses them, because it shares
their sockets with the parent. A portal starts a new client at its first call in the child, and exiting a
block that the parent entered does nothing. During a fork, client threads pause between two tasks, so that
the child inherits no lock that one of them held, such as OpenSSL's or an import lock.
"""

import atexit
import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypedDict
lazy import random
lazy from pathlib import Path

import trio

from journal.client.journal import Journal, connect
from journal.client.turns import Turns
from journal.connection import Connector, NotSent
from journal.util.endpoints import parse_endpoints
lazy from journal.client.config import ClientConfig
lazy from journal.rpc.client.connector import new_connector
lazy from journal.security.credentials import Credentials

CLOSE_TIMEOUT_S = 5.0
"""Maximum wait at interpreter exit for each client that was not closed."""
FORK_TIMEOUT_S = 1.0
"""Maximum wait before a fork for a client thread to pause: it may need a lock held by the forking thread."""


class Settings(TypedDict, total=False):
    """The keyword arguments of ``journal.client.connect``."""

    cluster: str | None
    config: "ClientConfig | None"  # noqa: UP037
    connector: Connector | None
    rng: "random.Random | None"  # noqa: UP037
    identity: "str | Path | Credentials | None"  # noqa: UP037
    tls: str | None


def closed_error() -> NotSent:
    return NotSent("this client is closed")


class Inbox:
    """Functions that other threads post to an event loop, which runs them in order. The loop is woken once
    for all that it has not begun to run. There is no lock, since finalizers post and Ctrl-C interrupts.

    It holds at most two functions for each call in progress."""

    def __init__(
        self, schedule: Callable[[Callable[[], None]], object], after: Callable[[], None] = lambda: None
    ) -> None:
        """``schedule`` is the loop's thread-safe way to run a function, and raises ``RuntimeError`` once the
        loop has ended. ``after`` runs after each batch of functions."""
        self._schedule = schedule
        self._after = after
        self._functions: deque[Callable[[], object]] = deque()
        self._drains = 0
        self._scheduled_at = -1
        """``_drains`` when a drain was last scheduled. While they are equal, it has yet to begin."""

    def post(self, function: Callable[[], object]) -> bool:
        """Have the loop run ``function``; return False if the loop has ended."""
        self._functions.append(function)
        drains = self._drains
        if self._scheduled_at != drains:
            try:
                self._schedule(self._drain)
            except RuntimeError:
                with suppress(ValueError):  # the loop ran it before it ended
                    self._functions.remove(function)
                    return False
            else:
                self._scheduled_at = drains
        return True

    def _drain(self) -> None:
        self._drains += 1
        functions = self._functions
        try:
            for _ in range(len(functions)):  # later ones have scheduled a drain of their own
                if functions:
                    functions.popleft()()
        except BaseException:  # such as Ctrl-C, after which a program may resume its loop
            self.post(lambda: None)
            raise
        self._after()


class _BeforeWait(trio.abc.Instrument):
    """Functions that a client's thread runs when it has nothing else to do in this round."""

    def __init__(self) -> None:
        self.functions: deque[Callable[[], object]] = deque()

    def before_io_wait(self, timeout: float) -> None:
        while self.functions:
            with suppress(RuntimeError):  # the event loop that it wakes is closed
                self.functions.popleft()()


_client_thread = threading.local()


def at_end_of_round(wake: Callable[..., object], *arguments: object) -> None:
    """Wake another thread's event loop. A client's thread finishes its round first: the woken thread would
    take the GIL, and handle the first result of a batch apart from the others."""
    if (before_wait := getattr(_client_thread, "before_wait", None)) is None:
        wake(*arguments)
    else:
        before_wait.functions.append(partial(wake, *arguments))


class ClientThread:
    """The thread that runs one trio client in one process, until ``stop``."""

    def __init__(
        self, endpoints: Sequence[str] | str, settings: Settings, parent: Journal | None = None
    ) -> None:
        """Start the thread and open the client. Raises the same errors as ``connect``."""
        if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_anything_patched():
            raise RuntimeError(
                "the journal's client cannot run after gevent's monkey patching, because it needs a real"
                " thread and real sockets: use threads or asyncio instead (gunicorn: --worker-class gthread)"
            )
        if settings.get("connector") is None:
            endpoints = parse_endpoints(endpoints)
            terms = settings.get("cluster"), settings.get("identity"), settings.get("tls")
            is_quiet = getattr(settings.get("config"), "is_quiet", False)
            settings = {**settings, "connector": new_connector(*terms, is_quiet=is_quiet)}
        self.process = _process()
        self.journal: Journal
        self.nursery: trio.Nursery
        self.block_waits: set[trio.CancelScope] = set()
        """The shielded waits for ``with`` blocks in other threads, which end when the client stops."""
        self.turns = Turns()
        self.is_stopped = False
        self._inbox: Inbox
        self._error: BaseException | None = None
        self._stop = trio.Event()
        self._started = threading.Event()
        self._thread = threading.Thread(
            target=self._run,
            args=(connect(endpoints, **settings), parent),
            name="journal-client",
            daemon=True,
        )
        self._thread.start()
        self._started.wait()
        if self._error is not None:
            raise self._error

    @property
    def is_inherited(self) -> bool:
        return self.process != _process()

    @property
    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    def check_usable(self) -> None:
        if self.is_stopped:
            raise closed_error()
        if self.is_inherited:
            raise NotSent("this was opened before a fork, and belongs to the parent process: open it again")

    def soon(self, function: Callable[[], object]) -> bool:
        """Schedule ``function`` in the client's thread; return whether it will run. It must not block,
        because finalizers call it, too."""
        return not self.is_inherited and self._inbox.post(function)

    def stop(self) -> None:
        self.is_stopped = True
        self.soon(self._stop.set)

    def join(self, timeout_s: float | None = None) -> None:
        """Wait for the thread to exit after ``stop``. Raises the client's error if it failed."""
        if not self.is_inherited and not self.is_current:
            self._thread.join(timeout_s)
            if self._error is not None:
                raise self._error

    def _run(self, opening: connect, parent: Journal | None) -> None:
        before_wait = _client_thread.before_wait = _BeforeWait()
        try:
            trio.run(self._main, opening, parent, instruments=[before_wait])
        except BaseException as error:
            self._error = error
        finally:
            self.is_stopped = True
            _running.pop(self, None)
            self._started.set()
            before_wait.before_io_wait(0)

    async def _main(self, opening: connect, parent: Journal | None) -> None:
        async with opening as self.journal, trio.open_nursery() as self.nursery:
            if parent is not None:  # the client that this one replaces, after a fork
                self.journal._router.saw(parent.seen)
                self.journal._submitter.lineage = parent._submitter.lineage
            token = trio.lowlevel.current_trio_token()
            self._inbox = Inbox(token.run_sync_soon, after=self.journal._submitter.flush)
            _running[self] = None
            self._started.set()
            try:
                await self._stop.wait()
            finally:
                self.is_stopped = True
                self.nursery.cancel_scope.cancel()
                for scope in self.block_waits:
                    scope.cancel()


_running: dict[ClientThread, None] = {}
"""The running client threads. After a fork it keeps the parent's too: garbage-collecting those would run
their ``finally`` clauses in the child."""
_forks = 0
_forking = threading.local()


def _process() -> tuple[int, int]:
    """Return an id that distinguishes this process from its ancestors, even if a pid is reused."""
    return os.getpid(), _forks


def stop_all(threads: Iterable[ClientThread]) -> None:
    for thread in threads:
        thread.stop()


@atexit.register
def _stop_unclosed_clients() -> None:
    threads = list(_running)
    stop_all(threads)
    for thread in threads:
        with suppress(Exception):
            thread.join(CLOSE_TIMEOUT_S)


def _before_fork() -> None:
    forked = _forking.forked = threading.Event()

    def pause(paused: threading.Event) -> None:
        paused.set()
        forked.wait()

    for thread in list(_running):
        paused = threading.Event()
        if not thread.is_current and thread.soon(partial(pause, paused)):
            paused.wait(FORK_TIMEOUT_S)


def _in_child() -> None:
    global _forks
    _forks += 1


os.register_at_fork(
    before=_before_fork, after_in_parent=lambda: _forking.forked.set(), after_in_child=_in_child
)
