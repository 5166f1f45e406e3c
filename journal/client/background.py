"""Background tasks of a client, whose lifetime is a ``with`` block in the application, or one call."""

from collections import deque
from collections.abc import Awaitable, Callable

import trio

from journal.errors import JournalError, Unavailable


class Background:
    """A context manager that starts tasks in the client's nursery, and cancels them on exit. A nursery of its
    own would wrap every exception from the ``with`` body in an exception group, for users to unwrap."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._scope = trio.CancelScope()

    def __enter__(self) -> Callable[..., None]:
        if self._nursery.cancel_scope.cancel_called:
            raise Unavailable("this client is closed")
        return self._start_soon

    def __exit__(self, *exception: object) -> None:
        self._scope.cancel()

    def _start_soon(self, function: Callable[..., Awaitable[None]], *arguments: object) -> None:
        async def run() -> None:
            with self._scope:
                await function(*arguments)

        self._nursery.start_soon(run)


class OrderedCalls[T]:
    """Runs each call in a task of its own, and passes its result to a callback. The calls start in order."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self.unstarted: deque[
            tuple[Callable[[], Awaitable[T]], Callable[[T | JournalError], None], trio.CancelScope]
        ] = deque()

    def start(
        self, call: Callable[[], Awaitable[T]], done: Callable[[T | JournalError], None]
    ) -> Callable[[], None]:
        """Start ``call`` soon; return a function that cancels it, after which ``done`` is not called."""
        scope = trio.CancelScope()
        self.unstarted.append((call, done, scope))
        self._nursery.start_soon(self._run_oldest)  # not this call: trio starts new tasks in any order
        return scope.cancel

    async def _run_oldest(self) -> None:
        call, done, scope = self.unstarted.popleft()
        with scope:
            result: T | JournalError
            try:
                result = await call()
            except JournalError as error:
                result = error
            if not scope.cancel_called:
                done(result)
