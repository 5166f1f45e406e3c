"""Routing of encrypt and decrypt requests to a node that has the encryption keys."""

from collections.abc import Awaitable, Callable

from journal.client.router import Router
from journal.connection import Connection
from journal.errors import VaultClosed


async def call_node_with_keys(
    router: Router, ask: Callable[[Connection], Awaitable[bytes]], timeout_s: float | None
) -> bytes:
    """Call each node until one has the encryption keys: only some do while a key is being added, or while
    nodes are getting their certificates. Raises ``VaultClosed`` if none has them."""
    closed = VaultClosed("no node is available")
    for _ in router.endpoints:
        try:
            return await router.anywhere(ask, timeout_s)
        except VaultClosed as error:
            closed = error
            router.leave(router.home)
    raise closed
