"""Mesos's ``/files`` on the agent's port: serves task sandboxes to callers with permission to read logs."""

import codecs
import errno
import re
import stat
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote

import trio

from agent.decide.model import LocalTask
from agent.mesos import reading
from agent.mesos.sandbox import STREAMS, sandbox_of
from cluster.storage.mesos_paths import Run, parse
from journal.http import Reply, Request, json_reply, text
from journal.util.lazy import dataclass

VERBS = ("debug", "browse", "read", "download")
PATHS = {f"/files/{verb}{suffix}": verb for verb in VERBS for suffix in ("", ".json")}
READ_BYTES_MAX = 1 << 16
"""Of one ``/files/read``, as in Mesos."""
PIECE_BYTES = 1 << 20
SIZE = "synod-size"
"""A download with an offset is one piece, as the master asks for it. This header has the file's size."""
BYTES = "application/octet-stream"
_NUMBER = re.compile(r"-1|[0-9]{1,18}")
_STATUSES = {
    errno.ENOENT: HTTPStatus.NOT_FOUND,
    errno.ENOTDIR: HTTPStatus.NOT_FOUND,
    errno.ENAMETOOLONG: HTTPStatus.NOT_FOUND,
    errno.EINVAL: HTTPStatus.BAD_REQUEST,
    errno.EACCES: HTTPStatus.FORBIDDEN,
}

Piece = Callable[[int], Awaitable[tuple[bytes, int]]]
"""Returns some bytes of a file from an offset, and its size. Raises ``OSError``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Files:
    """Answers ``PATHS``. ``folder`` is the agent's."""

    folder: Path
    cluster: str
    instance: str
    tasks: Callable[[], Mapping[str, LocalTask]]
    refresh: Callable[[LocalTask], Awaitable[None]] | None
    """Brings a task's ``stdout`` and ``stderr`` up to date, where nothing else does."""

    async def respond(self, request: Request) -> Reply:
        verb = PATHS[request.path]
        if request.method not in ("GET", "HEAD"):
            return text("only GET and HEAD", HTTPStatus.METHOD_NOT_ALLOWED)
        if verb == "debug":
            return json_reply({run.path: run.path for _, run in self._runs()})
        query = request.query
        if not (path := query.get("path", "")):
            return text("expected path=value in the query", HTTPStatus.BAD_REQUEST)
        for name in ("offset", "length"):
            if not _NUMBER.fullmatch(query.get(name, "-1")):
                why = f"{name}: expected -1 or a whole number, got {query[name][:40]!r}"
                return text(why, HTTPStatus.BAD_REQUEST)
        wanted, names = parse(path) or (None, [])
        if wanted is None or (run := wanted.among(self._runs())) is None:
            return text(f"{path[:300]!r} is in no sandbox here", HTTPStatus.NOT_FOUND)
        sandbox = sandbox_of(self.folder / "tasks" / run.container)
        try:
            if self.refresh and (not names or names[0] in STREAMS):
                await self.refresh(self.tasks()[run.container])
            if verb == "browse":
                return await _browse(sandbox, names, path.rstrip("/"))
            return await (_read if verb == "read" else _download)(sandbox, names, query)
        except OSError as error:
            status = _STATUSES.get(error.errno or 0, HTTPStatus.SERVICE_UNAVAILABLE)
            return text(f"{'/'.join(names)[:300]!r}: {error.strerror or error}", status)

    def _runs(self) -> Iterator[tuple[float, Run]]:
        for local in self.tasks().values():
            if local.definition.mesos_sandbox is not None:
                run = Run.of(self.cluster, self.instance, local.id, local.task)
                if run.container == local.id:
                    yield local.task.created_at, run


async def _browse(sandbox: Path, names: list[str], path: str) -> Reply:
    return json_reply(
        [
            {
                "path": f"{path}/{name}",
                "nlink": facts.st_nlink,
                "size": facts.st_size,
                "mtime": int(facts.st_mtime),
                "mode": stat.filemode(facts.st_mode),
                "uid": str(facts.st_uid),
                "gid": str(facts.st_gid),
            }
            for name, facts in await trio.to_thread.run_sync(reading.listing, sandbox, names)
        ]
    )


async def _read(sandbox: Path, names: list[str], query: Mapping[str, str]) -> Reply:
    """Without an offset, or past the end, the reply's offset is the file's size."""
    offset, length = int(query.get("offset", -1)), int(query.get("length", -1))
    length = 0 if offset < 0 else READ_BYTES_MAX if length < 0 else min(length, READ_BYTES_MAX)
    data, size = await trio.to_thread.run_sync(reading.piece, sandbox, names, max(offset, 0), length)
    # A character that the length cuts in two is left for the next read.
    said = codecs.getincrementaldecoder("utf-8")("replace").decode(data, final=offset + len(data) >= size)
    return json_reply(
        {"data": said or data.decode(errors="replace"), "offset": offset if 0 <= offset < size else size}
    )


async def _download(sandbox: Path, names: list[str], query: Mapping[str, str]) -> Reply:
    async def piece(offset: int) -> tuple[bytes, int]:
        return await trio.to_thread.run_sync(reading.piece, sandbox, names, offset, PIECE_BYTES)

    if (offset := int(query.get("offset", -1))) < 0:
        return await download(piece, names)
    data, size = await piece(offset)
    return Reply(data, HTTPStatus.OK, BYTES, {SIZE: str(size)})


async def download(piece: Piece, names: list[str]) -> Reply:
    """Send a file up to the size that it has now. The connection breaks if it shrinks or goes meanwhile."""
    first, size = await piece(0)
    headers = {"content-disposition": f"attachment; filename={quote(''.join(names[-1:]))}"}
    rest = _Rest(piece, len(first), size) if len(first) < size else None
    return Reply(first, HTTPStatus.OK, BYTES, headers, stream=rest, is_finite=True)


@dataclass(slots=True)
class _Rest(AsyncIterator[bytes]):
    piece: Piece
    offset: int
    size: int

    async def __anext__(self) -> bytes:
        if self.offset >= self.size:
            raise StopAsyncIteration
        try:
            data = (await self.piece(self.offset))[0][: self.size - self.offset]
        except OSError as error:
            raise trio.BrokenResourceError from error
        if not data:
            raise trio.BrokenResourceError
        self.offset += len(data)
        return data
