"""Background tasks whose lifetime is a ``with`` block in the application."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from journal.errors import Unavailable


class Background:
    """Tasks in the client's nursery that are cancelled when a block ends.

    A separate nursery for the block would wrap every exception from its body in an exception group,
    which the library's users would then have to unwrap.
    """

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
