"""Read-only HTTP endpoints that serve the logs of an agent's containers to the cluster's log readers.

``GET /v1/logs?task=…&container=…`` takes the parameters of ``agent.logs.lines.Wanted``; with ``tasks=…,…`` it
returns those of their logs that are small, whole. ``GET /v1/streams?group=…&prefix=…`` lists the stored
streams. It listens where the journal reaches this machine, unless told otherwise.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.logs.lines import BYTES_MAX, Lines, Wanted
from cluster.keys import NameInvalid, check_name
from cluster.peers import listen_for_peers
from journal.http import Reply, Request, Respond, json_reply, text

PATH = "/v1/logs"
STREAMS_PATH = "/v1/streams"
PUSHED_PATH, COUNTS_PATH = "/v1/pushed", "/v1/counts"
PARTS_PATH = "/v1/parts"
"""See ``agent.logs.intake``."""
PARCELS_PATH, MOVED_PATH, PAGES_PATH = "/v1/parcels", "/v1/moved", "/v1/pages"
"""See ``agent.logs.handover``."""
PATHS = (PATH, STREAMS_PATH, PUSHED_PATH, COUNTS_PATH, PARTS_PATH, PARCELS_PATH, MOVED_PATH, PAGES_PATH)
OFF = "off"
SMALL_LOGS_MAX, SMALL_LINES_MAX, SMALL_S_MAX = 100, 500, 3.0

Read = Callable[[str, str, Wanted], Awaitable[Lines | None]]
"""Reads the lines of (task, container); None if that is not here. Raises ``OSError``."""
KeptStreams = Callable[[str, str], Sequence[Mapping[str, Any]]]
"""Returns the stored streams: of a group ("": of all), with names that begin so."""


async def not_found(_request: Request) -> Reply:
    return text(f"not found: there are {PATH} and {STREAMS_PATH}", HTTPStatus.NOT_FOUND)


def answering(read_lines: Read, kept: KeptStreams) -> Respond:
    """Return what answers requests."""

    async def small_logs(tasks: Sequence[str], container: str) -> Reply:
        logs, size = {}, 0
        with trio.move_on_after(SMALL_S_MAX):
            for task in tasks:
                with suppress(OSError):
                    page = await read_lines(task, container, Wanted(limit=SMALL_LINES_MAX))
                    if page is not None and not page.more:
                        logs[task], size = page.to_map(), size + sum(len(line.data) for line in page.lines)
                if size > BYTES_MAX:
                    break
        return json_reply({"logs": logs})

    async def respond(request: Request) -> Reply:
        if request.path not in (PATH, STREAMS_PATH):
            return await not_found(request)
        if request.method not in ("GET", "HEAD"):
            return text("only GET and HEAD", HTTPStatus.METHOD_NOT_ALLOWED)
        query = request.query
        if request.path == STREAMS_PATH:
            return json_reply({"streams": kept(query.get("group", ""), query.get("prefix", ""))})
        try:
            container = check_name(query.get("container", ""), "container")
            if "tasks" in query:
                tasks = query["tasks"].split(",")[:SMALL_LOGS_MAX]
                return await small_logs([check_name(task, "task") for task in tasks], container)
            task = check_name(query.get("task", ""), "task")
            wanted = Wanted.from_query(query)
        except (NameInvalid, ValueError) as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        try:
            found = await read_lines(task, container, wanted)
        except OSError as error:
            return text(f"the log cannot be read: {error}", HTTPStatus.SERVICE_UNAVAILABLE)
        if found is None:
            return text(f"task {task} has no container {container} here", HTTPStatus.NOT_FOUND)
        return json_reply(found.to_map())

    return respond


async def listen_for_logs(
    listen: str, endpoints: Sequence[str], log: FilteringBoundLogger
) -> tuple[list[trio.SocketListener], str]:
    """Return sockets, and where others find them; none and "" where there is no such place, or it is off.

    ``listen``: ``host:port``; "": any port, where the journal's ``endpoints`` reach this machine.
    """
    if listen == OFF:
        return [], ""
    try:
        return await listen_for_peers(listen, endpoints)
    except (OSError, ValueError) as error:
        log.error("logs.unavailable", listen=listen, reason=str(error))
        return [], ""
