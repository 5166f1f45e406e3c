"""Interoperation of trio and asyncio in one process.

This project's programs use trio, but ``grpc.aio`` runs only on asyncio. Two ways to combine
them are supported:

* **Guest mode**, ``run_guest``: asyncio owns the thread and trio runs as its guest. Nodes use
  this. gRPC handlers and the node's loop share one thread and call each other directly, so
  an offer's path has no locks and no thread switch. Only synchronous calls may cross between
  the two (``trio.Event.set`` from asyncio code, ``Future.set_result`` from trio code).
* **A second thread**, ``AsyncioThread``: trio keeps the main thread, as under a plain
  ``trio.run``, and one daemon thread runs the process's only asyncio loop. Clients use this.

``AsyncioSide`` is trio code's interface to either. trio-asyncio was measured and rejected:
its gRPC calls are three times slower.

Standard guest mode waits for trio's I/O in a helper thread, so each wake-up of trio costs
every offer two thread switches (0.1 to 0.3 ms as measured, more on a busy machine).
``_InlineGuest`` avoids them: trio's epoll object is itself a file descriptor that asyncio
can watch. It relies on trio's private attributes, so it is used only if all of them exist;
otherwise standard guest mode runs.
"""

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

import outcome
import sniffio
import trio

from journal.errors import Unavailable

_log = logging.getLogger("synod.bridge")

_here = threading.local()  # .side: the AsyncioSide of a guest run in this thread


class AsyncioSide:
    """A handle through which trio code uses the process's asyncio loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, thread: int) -> None:
        self.loop = loop
        self._thread = thread

    @property
    def same_thread(self) -> bool:
        """True if the caller runs in the loop's own thread, as in guest mode."""
        return threading.get_ident() == self._thread

    def post(self, function: Callable[..., object], *arguments: Any) -> None:
        """Schedule ``function`` on the loop, from any thread. Raises ``Unavailable`` if it is closed."""
        try:
            if self.same_thread:
                self.loop.call_soon(function, *arguments)
            else:
                self.loop.call_soon_threadsafe(function, *arguments)
        except RuntimeError as error:
            raise Unavailable(f"the gRPC loop is closed: {error}") from None

    async def run[T](self, function: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        """Run an asyncio coroutine from trio and return its result or raise its exception.

        Cancelling the trio side cancels the asyncio task and waits for it to finish, so no task
        leaks. Raises ``Unavailable`` if the asyncio task is cancelled or the loop is closed.
        """
        # A loop in another thread could run the coroutine before the cancellation reaches it.
        await trio.lowlevel.checkpoint_if_cancelled()
        token = trio.lowlevel.current_trio_token()
        finished = trio.Event()
        task: asyncio.Task[T] | None = None
        result: outcome.Outcome[T] | None = None

        def start() -> None:
            nonlocal task
            task = self.loop.create_task(function(*arguments))
            task.add_done_callback(lambda done: finish(_outcome_of(done)))

        def finish(ended: outcome.Outcome[T]) -> None:
            nonlocal result
            result = ended
            if self.same_thread and _guest_token() is token:
                finished.set()
            else:
                with suppress(trio.RunFinishedError):
                    token.run_sync_soon(finished.set)

        def cancel() -> None:
            assert task is not None  # posted after start, and the loop keeps that order
            task.cancel()

        self.post(start)
        try:
            await finished.wait()
        except trio.Cancelled:
            self.post(cancel)
            with trio.CancelScope(shield=True):
                await finished.wait()
            raise
        assert result is not None
        if isinstance(result, outcome.Error) and isinstance(result.error, asyncio.CancelledError):
            raise Unavailable("the call was cancelled because the connection or the loop was closed")
        return result.unwrap()


def _outcome_of[T](task: asyncio.Task[T]) -> outcome.Outcome[T]:
    """Retrieve a finished task's outcome, so that asyncio never logs its exception as unretrieved."""
    if task.cancelled():
        return outcome.Error(asyncio.CancelledError())
    error = task.exception()
    return outcome.Error(error) if error is not None else outcome.Value(task.result())


# -- guest mode ---------------------------------------------------------------------


def host() -> AsyncioSide:
    """Return the asyncio side of the guest run in this thread. Raises RuntimeError outside of one."""
    side: AsyncioSide | None = getattr(_here, "side", None)
    if side is None:
        raise RuntimeError("not inside run_guest")
    return side


def _guest_token() -> trio.lowlevel.TrioToken | None:
    token: trio.lowlevel.TrioToken | None = getattr(_here, "token", None)
    return token


def run_guest[T](async_main: Callable[..., Awaitable[T]], *arguments: Any, inline: bool = True) -> T:
    """Run a trio main function as the guest of an asyncio loop, and return its result.

    Unless the main function handles SIGINT itself, Ctrl-C cancels it and raises
    KeyboardInterrupt once it has finished. ``inline=False`` forces trio's standard guest
    mode, which waits for I/O in a helper thread.
    """
    return asyncio.run(_host(async_main, arguments, inline)).unwrap()


async def _host[T](
    async_main: Callable[..., Awaitable[T]], arguments: tuple[Any, ...], inline: bool
) -> outcome.Outcome[T]:
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(on_loop_error)
    finished: asyncio.Future[outcome.Outcome[T]] = loop.create_future()
    scope = trio.CancelScope()

    async def guest() -> T:
        _here.token = trio.lowlevel.current_trio_token()
        with scope:
            return await async_main(*arguments)
        raise KeyboardInterrupt

    def soon(function: Callable[[], object]) -> None:
        state = getattr(function, "__self__", None)
        if inline and _InlineGuest.fits(state, loop):
            function = _InlineGuest(state, loop).tick
        loop.call_soon(function)

    _here.side = AsyncioSide(loop, threading.get_ident())
    try:
        trio.lowlevel.start_guest_run(
            guest,
            run_sync_soon_threadsafe=loop.call_soon_threadsafe,
            run_sync_soon_not_threadsafe=soon,
            done_callback=finished.set_result,
            host_uses_signal_set_wakeup_fd=True,
        )
        interrupted: asyncio.CancelledError | None = None
        while not finished.done():
            try:
                await asyncio.wait([finished])
            except asyncio.CancelledError as error:  # how asyncio.run delivers Ctrl-C
                interrupted = error
                scope.cancel()
        if interrupted is not None and isinstance(finished.result(), outcome.Error):
            raise interrupted
        return finished.result()
    finally:
        _here.side = _here.token = None


_TICKS_MORE_MAX = 7
"""Limit on the extra rounds that trio's scheduler runs in a row before it returns control to asyncio."""


class _InlineGuest:
    """Drives a trio guest run from asyncio's selector, without a helper thread.

    It mirrors ``GuestState.guest_tick`` of trio 0.30 to 0.35, but instead of waiting in a
    thread it watches trio's epoll descriptor and sets an asyncio timer.
    """

    def __init__(self, state: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._state = state
        self._runner = state.runner
        self._io = state.runner.io_manager
        self._loop = loop
        self._timer: asyncio.TimerHandle | None = None
        self._waiting = False
        self._fd: int = self._io._epoll.fileno()
        loop.add_reader(self._fd, self._wake)

    @staticmethod
    def fits(state: Any, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether ``state`` is a guest run with all the private attributes used here."""
        runner = getattr(state, "runner", None)
        manager = getattr(runner, "io_manager", None)
        return (
            type(state).__name__ == "GuestState"
            and all(
                hasattr(state, name)
                for name in ("unrolled_run_gen", "unrolled_run_next_send", "done_callback", "guest_tick")
            )
            and hasattr(runner, "guest_tick_scheduled")
            and hasattr(runner, "main_task_outcome")
            and hasattr(manager, "get_events")
            and hasattr(getattr(manager, "_epoll", None), "fileno")
            and isinstance(loop, asyncio.SelectorEventLoop)
        )

    def tick(self) -> None:
        """Let trio run what is ready, then arrange for the next tick."""
        state, runner = self._state, self._runner
        self._waiting = False
        library, sniffio.thread_local.name = sniffio.thread_local.name, "trio"
        try:
            timeout = state.unrolled_run_next_send.send(state.unrolled_run_gen)
            for _ in range(_TICKS_MORE_MAX):
                if timeout > 0:
                    break
                timeout = state.unrolled_run_gen.send([])
        except StopIteration:
            self._end(runner.main_task_outcome)
            return
        except trio.TrioInternalError as error:
            self._end(outcome.Error(error))
            return
        finally:
            sniffio.thread_local.name = library
        if timeout <= 0:
            state.unrolled_run_next_send = outcome.capture(self._io.get_events, 0)
            runner.guest_tick_scheduled = True
            self._loop.call_soon(self.tick)
            return
        # From here on, asyncio's selector detects events on trio's descriptors.
        runner.guest_tick_scheduled = False
        self._waiting = True
        deadline = self._loop.time() + min(timeout, 86_400.0)
        if self._timer is None or self._timer.when() > deadline:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(deadline, self._on_deadline)

    def _on_deadline(self) -> None:
        """Wake trio at a deadline. If that deadline has since moved, trio just finds nothing to do."""
        self._timer = None
        self._wake()

    def _wake(self) -> None:
        if not self._waiting:  # a tick is scheduled; the descriptor stays readable until then
            return
        self._state.unrolled_run_next_send = outcome.capture(self._io.get_events, 0)
        self._runner.guest_tick_scheduled = True
        self.tick()

    def _end(self, result: outcome.Outcome[Any]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._loop.remove_reader(self._fd)
        self._state.done_callback(result)


def on_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log exceptions that the loop reports as unhandled, except grpcio's harmless ones."""
    error = context.get("exception")
    if "PollerCompletionQueue._handle_events" in repr(context.get("handle")):
        # grpcio has one event queue for all loops of a process, including closed ones.
        if isinstance(error, BlockingIOError):
            return  # two loops woke for one event, and the other one took it
        if isinstance(error, RuntimeError) and "closed" in str(error):
            return  # a late event for a call whose loop has since closed
    _log.error(
        "asyncio: %s", context.get("message"), exc_info=error if isinstance(error, BaseException) else None
    )


# -- a second thread ------------------------------------------------------------------


class AsyncioThread:
    """The process's shared asyncio loop, in a daemon thread.

    The first ``acquire`` starts it and the last ``release`` stops it. grpcio's poller is
    global, so a process should not have two loops that use it.
    """

    _lock = threading.Lock()
    _shared: AsyncioThread | None = None

    def __init__(self) -> None:
        self._users = 0
        self._ready = threading.Event()
        self._stop: asyncio.Event | None = None
        self._side: AsyncioSide | None = None
        self._thread = threading.Thread(target=self._main, name="synod-asyncio", daemon=True)

    @classmethod
    def acquire(cls) -> AsyncioSide:
        """Return the shared loop, starting it if necessary. Pair with ``release``."""
        with cls._lock:
            thread = cls._shared
            if thread is None:
                thread = cls._shared = cls()
                thread._thread.start()
                thread._ready.wait()
            thread._users += 1
            assert thread._side is not None
            return thread._side

    @classmethod
    def release(cls) -> None:
        """Drop one reference to the loop; the last release stops it and joins its thread."""
        with cls._lock:
            thread = cls._shared
            assert thread is not None, "released more often than acquired"
            thread._users -= 1
            if thread._users:
                return
            cls._shared = None
        assert thread._side is not None and thread._stop is not None
        thread._side.post(thread._stop.set)
        thread._thread.join()

    def _main(self) -> None:
        asyncio.run(self._serve())

    async def _serve(self) -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(on_loop_error)
        self._stop = asyncio.Event()
        self._side = AsyncioSide(loop, threading.get_ident())
        self._ready.set()
        await self._stop.wait()
