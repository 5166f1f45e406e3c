"""Background tasks whose lifetime is a ``with`` block in the application."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from journal.errors import Unavailable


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
