"""Reads the end of a log into a parcel."""

from collections.abc import Awaitable, Callable

import trio

from agent.logs.lines import Lines, Wanted
from agent.logs.parcels import PAGES_MAX, PARCEL_BYTES_MAX, Parcel, packed


async def parcel_of(read: Callable[[Wanted], Awaitable[Lines]]) -> Parcel:
    """Return as many of a log's last lines as fit. Raises ``OSError``."""
    pages: list[bytes] = []
    before = None
    while before != 0:
        page = await read(Wanted(before=before, newest=True))
        if page.more:
            raise OSError("its last lines are not collected yet")
        if not page.lines:
            break
        room = PARCEL_BYTES_MAX - sum(map(len, pages)) if len(pages) < PAGES_MAX else 0
        lines = page.lines
        while lines and len(data := await trio.to_thread.run_sync(packed, lines)) > room:
            lines = lines[(len(lines) + 1) // 2 :]
        if not lines:
            return Parcel(pages, is_cut=True)
        pages.insert(0, data)
        before = lines[0].place
    return Parcel(pages, is_cut=False)
