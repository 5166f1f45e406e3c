"""Waiting in an operation: it streams ``progress`` messages, which commands print on standard error."""

from collections.abc import Awaitable, Callable, Iterable

import trio

from cluster.state import ClusterState
from synod.commands.session import Session

LOOK_S = 0.25
"""Between two looks at the progress, whatever the rate of commits."""
LOOK_SHARE = 0.05
"""Of the time, at most, is spent describing it: a wait may be for 10,000 tasks."""
STALL_S = 10.0
"""Without a new line, until a wait says more about what it waits for."""


async def wait_showing(
    session: Session,
    is_done: Callable[[ClusterState], bool],
    lines: Callable[[ClusterState], Iterable[str]],
    explain: Callable[[ClusterState], Awaitable[Iterable[str]]] | None = None,
) -> ClusterState:
    """Return the state once ``is_done``. Meanwhile send each of ``lines`` (``cluster.status.progress``)
    when it is new, and the last ones too. Nothing is sent if there is nothing to wait for.

    ``explain`` is asked every ``STALL_S`` in which nothing was new. Each of its lines is sent once.
    """
    feed = await session.feed()
    shown: list[str] = []
    explained, moved_at = {""}, trio.current_time()
    has_ended = is_done(feed.state)
    while not has_ended or shown:
        began = trio.current_time()
        before, shown = set(shown), [line for line in lines(feed.state) if line]
        pause_s = max(LOOK_S, (trio.current_time() - began) / LOOK_SHARE)
        for line in shown:
            if line not in before:
                moved_at = began
                await session.send({"progress": line})
        if has_ended:
            break
        if explain is not None and began - moved_at >= STALL_S:
            moved_at = began
            for line in await explain(feed.state):
                if line not in explained:
                    explained.add(line)
                    await session.send({"progress": line})
        with trio.move_on_after(pause_s):
            await feed.until(is_done)
            has_ended = True
    return feed.state
