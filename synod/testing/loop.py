"""trio in a thread of its own, for callers that block. ``trio.from_thread`` would refuse a trio test."""

import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

import trio


class Loop:
    """It runs from its creation until ``close``, which cancels what is left."""

    def __init__(self) -> None:
        started: Future[tuple[trio.lowlevel.TrioToken, trio.Nursery]] = Future()

        async def main() -> None:
            async with trio.open_nursery() as nursery:
                started.set_result((trio.lowlevel.current_trio_token(), nursery))
                await trio.sleep_forever()

        self._thread = threading.Thread(target=trio.run, args=(main,), name="synod-testing", daemon=True)
        self._thread.start()
        self._token, self._nursery = started.result()

    def call[T](self, function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        result: T = self._spawn(trio.CancelScope(), function, arguments).result()
        return result

    def start(self, function: Callable[..., Awaitable[object]], *arguments: Any) -> Callable[[], None]:
        """Start a task. Return a function that cancels it, waits for it, and raises its error if any."""
        scope = trio.CancelScope()
        future = self._spawn(scope, function, arguments)

        def stop() -> None:
            self._token.run_sync_soon(scope.cancel)
            future.result()

        return stop

    def close(self) -> None:
        self._token.run_sync_soon(self._nursery.cancel_scope.cancel)
        self._thread.join()

    def _spawn(
        self, scope: trio.CancelScope, function: Callable[..., Awaitable[Any]], arguments: tuple[Any, ...]
    ) -> Future[Any]:
        future: Future[Any] = Future()

        async def run() -> None:
            result = None
            try:
                with scope:
                    result = await function(*arguments)
            except Exception as error:
                future.set_exception(error)
            else:
                future.set_result(result)

        self._token.run_sync_soon(self._nursery.start_soon, run)
        return future
