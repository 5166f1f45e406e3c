"""Follows the machine's address, which may come late or change: the port and the source depend on it."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack

import trio
from structlog.typing import FilteringBoundLogger

from cluster.peers import listen_for_peers, own_address

LOOK_S = 5.0


async def follow_address(
    listen: str,
    endpoints: Sequence[str],
    serve: Callable[[list[trio.SocketListener]], Awaitable[None]],
    tell: Callable[[str, str], None],
    log: FilteringBoundLogger,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve at ``listen`` whenever that is possible, until cancelled. Traffic is served even if it is not.

    ``tell`` hears the machine's address and where the port is, each "" if unknown.
    """

    async def present(known: str) -> str:
        return await trio.to_thread.run_sync(own_address, endpoints, abandon_on_cancel=True) or known

    source, logged = "", ""
    while True:
        source = await present(source)
        try:
            sockets, port = await listen_for_peers(listen, endpoints)
            logged = ""
        except (OSError, ValueError) as error:
            sockets, port = [], ""
            if str(error) != logged:
                log.error("usage.unavailable", listen=listen, reason=(logged := str(error)))
        tell(source, port)
        task_status.started()
        task_status = trio.TASK_STATUS_IGNORED
        if not sockets:
            await trio.sleep(LOOK_S)
            continue
        with ExitStack() as opened:
            for listener in sockets:
                opened.enter_context(listener.socket)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve, sockets)
                while await present(source) == source:  # noqa: ASYNC110
                    await trio.sleep(LOOK_S)
                nursery.cancel_scope.cancel()
