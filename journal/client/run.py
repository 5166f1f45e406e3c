"""An alternative to ``trio.run`` that needs no separate gRPC thread."""

from collections.abc import Awaitable, Callable
from typing import Any

lazy from journal.rpc.bridge import run_guest


def run[T](async_main: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Run ``async_main`` like ``trio.run``, with gRPC in the same thread; return or raise what it does.

    This matters only with ``SYNOD_TRANSPORT=grpcio``. Under a plain ``trio.run``, grpcio's asyncio loop has a
    second thread, and each call passes from one to the other and back. Here trio is the guest of that loop
    (``trio.lowlevel.start_guest_run``). Ctrl-C cancels ``async_main`` and raises KeyboardInterrupt.
    """
    return run_guest(async_main, *arguments)
