"""How an operation waits: it sends parts with ``progress``, which commands print on standard error."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import trio

from api.commands.session import Session
from cluster.state import ClusterState

LOOK_S = 0.25
"""Between two looks at the progress, whatever the rate of commits."""
LOOK_SHARE = 0.05
"""Of the time, at most, is spent describing it: a wait may be for 10,000 tasks."""


async def wait_showing(
    session: Session,
    is_done: Callable[[ClusterState], bool],
    lines: Callable[[ClusterState], Iterable[str]],
) -> ClusterState:
    """Return the state once ``is_done``. Meanwhile send each of ``lines`` (``cluster.progress``) when it is
    new, and the last ones too. Nothing is sent if there is nothing to wait for."""
    feed = await session.feed()
    shown: list[str] = []
    has_ended = is_done(feed.state)
    while not has_ended or shown:
        began = trio.current_time()
        before, shown = set(shown), [line for line in lines(feed.state) if line]
        pause_s = max(LOOK_S, (trio.current_time() - began) / LOOK_SHARE)
        for line in shown:
            if line not in before:
                await session.send({"progress": line})
        if has_ended:
            break
        with trio.move_on_after(pause_s):
            await feed.until(is_done)
            has_ended = True
    return feed.state
