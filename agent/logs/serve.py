"""Serves what an agent's containers wrote to whoever reads the cluster's logs. It tells, and changes nothing.

``GET /v1/logs?task=…&container=…`` with the parameters of ``agent.logs.lines.Wanted``; ``GET
/v1/streams?group=…&prefix=…``: which log streams are stored. It listens where the
journal reaches this machine, unless told otherwise: on loopback where the journal is there.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.logs.lines import Lines, Wanted
from cluster.keys import NameInvalid, check_name
from cluster.peers import listen_for_peers
from journal.http import Reply, Request, Respond, json_reply, text

PATH = "/v1/logs"
STREAMS_PATH = "/v1/streams"
PUSHED_PATH, COUNTS_PATH = "/v1/pushed", "/v1/counts"
"""See ``agent.logs.intake``."""
PARCELS_PATH, MOVED_PATH = "/v1/parcels", "/v1/moved"
"""See ``agent.logs.handover``."""
PATHS = (PATH, STREAMS_PATH, PUSHED_PATH, COUNTS_PATH, PARCELS_PATH, MOVED_PATH)
OFF = "off"

Read = Callable[[str, str, Wanted], Awaitable[Lines]]
"""Reads the lines of (task, container). Raises ``OSError`` where they cannot be read at present."""
KeptStreams = Callable[[str, str], Sequence[Mapping[str, Any]]]
"""Returns the stored streams: of a group ("": of all), with names that begin so."""


async def not_found(_request: Request) -> Reply:
    return text(f"not found: there are {PATH} and {STREAMS_PATH}", HTTPStatus.NOT_FOUND)


def answering(read_lines: Read, knows: Callable[[str, str], bool], kept: KeptStreams) -> Respond:
    """Return what answers requests. ``knows`` says whether a (task, container) is here."""

    async def respond(request: Request) -> Reply:
        if request.path not in (PATH, STREAMS_PATH):
            return await not_found(request)
        if request.method not in ("GET", "HEAD"):
            return text("only GET and HEAD", HTTPStatus.METHOD_NOT_ALLOWED)
        query = request.query
        if request.path == STREAMS_PATH:
            return json_reply({"streams": kept(query.get("group", ""), query.get("prefix", ""))})
        try:
            task = check_name(query.get("task", ""), "task")
            container = check_name(query.get("container", ""), "container")
            wanted = Wanted.from_query(query)
        except (NameInvalid, ValueError) as error:
            return text(str(error), HTTPStatus.BAD_REQUEST)
        if not knows(task, container):
            return text(f"task {task} has no container {container} here", HTTPStatus.NOT_FOUND)
        try:
            found = await read_lines(task, container, wanted)
        except OSError as error:
            return text(f"the log cannot be read: {error}", HTTPStatus.SERVICE_UNAVAILABLE)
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
