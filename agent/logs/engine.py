"""Reads what a container at a Docker engine has written since the last time, each message once.

The engine offers no position in a log. Its timestamps are none: stdout and stderr are stamped separately, so
they arrive out of order, and ``since`` would lose lines. Following loses files when they rotate quickly. So
the cursor names the last message that was read, and a pass asks for ever longer tails of the log until one
contains it; what follows it there is new. A pass costs in proportion to what is new, not to the log.

A line ends at about the time it came, in nanoseconds, so the page tokens of earlier agents stay valid.
"""

import datetime
import errno
import re
import socket
import zlib
from collections.abc import Generator, Iterator
from contextlib import closing
from functools import lru_cache, partial
from itertools import accumulate, chain
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

from agent.docker.api import CALL_S_MAX, SECOND_NS, DockerApi, DockerError, Frames
from agent.docker.log_driver import LOCAL
from agent.docker.spec import container_name
from agent.logs import overflow
from agent.logs.collect import Batches, Source
from agent.logs.lines import (
    BATCH_LINES_MAX,
    BYTES_MAX,
    LINE_BYTES_MAX,
    OVERFLOWED,
    Batch,
    Line,
    notice,
    piece_end,
)
from agent.logs.overflow import PART_BYTES
from journal.util.lazy import dataclass

MILLISECOND_NS = 1_000_000
PLACE_STEP = 1000
"""Places are multiples of it, which survive JavaScript's numbers."""
SHORT_TAIL = 8
TAILS = tuple(SHORT_TAIL * 4**power for power in range(1, 11))
READ_BYTES = 1 << 18

_STAMP = re.compile(rb"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z ")
_STAMP_BYTES = 31

Message = tuple[bool, bytes, bytes]
"""Whether it is of stderr, its timestamp, and its text. A long line is several, with one timestamp."""


def of_engine(api: DockerApi) -> Source:
    """Return the source of an engine's containers."""

    async def source(task: str, container: str) -> Batches | None:
        if (both := await find_log(api, task, container)) is None:
            return None
        log, found = both
        full = overflow.full_bytes(found["HostConfig"].get("LogConfig", {}).get("Config") or {})
        return partial(batches, log, has_ended=not found["State"]["Running"], full_bytes=full)

    return source


async def find_log(api: DockerApi, task: str, container: str) -> tuple[EngineLog, dict[str, Any]] | None:
    """Return a container's log and its inspection; None if there is no such container. Raises ``OSError``."""
    try:
        found = await api.inspect(container_name(task, container))
        if found is None:
            return None
        path = f"{await api.version_prefix()}/containers/{found['Id']}/logs"
    except DockerError as error:
        raise OSError(errno.EIO, str(error)) from error
    is_local = found["HostConfig"].get("LogConfig", {}).get("Type") == LOCAL
    return EngineLog(api.socket, path, bool(found["Config"].get("Tty")), is_local), found


@dataclass(frozen=True, slots=True)
class EngineLog:
    """One container's log. Blocks."""

    socket: Path
    path: str
    is_raw: bool
    """With a terminal the engine sends no frames."""
    is_local: bool = False
    """Whether its driver is ``local``, which in Docker 20.10 omits the line end after a long line."""

    def messages(self, tail: int | None) -> Generator[Message]:
        """Yield the last ``tail`` messages, or all. Raises ``OSError``."""
        with closing(self._body(tail)) as body:
            for is_error, data in _unframed(body) if self.is_raw else _framed(body):
                if _STAMP.match(data):  # else it is the engine's own word that the rest is damaged
                    text = data[_STAMP_BYTES:]
                    if self.is_local and len(text) < PART_BYTES and not text.endswith(b"\n"):
                        text += b"\n"
                    yield is_error, data[:_STAMP_BYTES], text

    def has_reached(self, size: int) -> bool:
        """Say whether its files may hold ``size`` bytes or more. Raises ``OSError``."""
        of_text = overflow.local_bytes if self.is_local else overflow.json_bytes
        extra = overflow.attribute_bytes(self._attributes())
        with closing(self.messages(None)) as messages:
            return any(total >= size for total in accumulate(of_text(text) + extra for *_, text in messages))

    def _attributes(self) -> dict[bytes, bytes]:
        """Return what the engine stores with each message; it is the same for all of them."""
        with closing(self._body(1, details=True)) as body:
            _, data = next(_unframed(body) if self.is_raw else _framed(body), (False, b""))
        pairs = data[_STAMP_BYTES:].partition(b" ")[0].decode("latin-1") if _STAMP.match(data) else ""
        found = parse_qsl(pairs, keep_blank_values=True, separator=",")
        return {name.encode(): value.encode() for name, value in found}

    def _body(self, tail: int | None, *, details: bool = False) -> Generator[bytes]:
        # HTTP/1.0, because 1.1 makes a chunk of every message, and parsing those takes most of the time.
        query = f"stdout=1&stderr=1&timestamps=1&details={details:d}&tail={'all' if tail is None else tail}"
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb", READ_BYTES) as response:
            connection.settimeout(CALL_S_MAX)
            connection.connect(str(self.socket))
            connection.sendall(f"GET {self.path}?{query} HTTP/1.0\r\nHost: docker\r\n\r\n".encode())
            status = response.readline(READ_BYTES).split()[1:2]
            while response.readline(READ_BYTES).strip():
                pass
            if status == [b"200"]:
                yield from iter(partial(response.read, READ_BYTES), b"")
            elif status != [b"404"]:
                raise OSError(errno.EIO, f"Docker: {response.read(500).decode('utf-8', 'replace').strip()}")


def _framed(body: Iterator[bytes]) -> Iterator[tuple[bool, bytes]]:
    frames = Frames()
    return ((output.is_error, output.data) for data in body for output in frames.feed(data))


def _unframed(body: Iterator[bytes]) -> Iterator[tuple[bool, bytes]]:
    """Yield the messages of a terminal: each ends with its line, or where its timestamp comes again."""
    rest = b""
    for data in body:
        rest, start = rest + data, 0
        while len(rest) > start + _STAMP_BYTES:
            end = rest.find(b"\n", start) + 1
            again = rest.find(rest[start : start + _STAMP_BYTES], start + _STAMP_BYTES, end or len(rest))
            end = again if again >= 0 else end
            if not end:
                break
            yield False, rest[start:end]
            start = end
        rest = rest[start:]
    if rest:
        yield False, rest


class _Reader:
    """Makes lines of messages. All that it knows is in its cursor."""

    def __init__(self, cursor: Any) -> None:
        end, last, checksum, stamps, parts, begun = cursor or (0, False, 0, (b"", b""), (0, 0), (b"", b""))
        self.end: int = end
        self.last: bool = last
        """Whether the last message was of stderr. The lists have an entry for stdout and one for stderr."""
        self.checksum: int = checksum
        self.stamps: list[bytes] = list(stamps)
        self.parts: list[int] = list(parts)
        """How many messages of an unfinished line were read."""
        self.begun: list[bytes] = list(begun)
        self.lines: list[Line] = []
        self.size = 0

    def take(self, message: Message) -> None:
        is_error, stamp, data = message
        self.last, self.checksum = is_error, zlib.crc32(data)
        earlier = self.parts[is_error] if stamp == self.stamps[is_error] else 0
        self.parts[is_error] = 0 if data.endswith(b"\n") else earlier + 1
        self.stamps[is_error] = stamp
        self.size += len(data) + 1
        data, self.begun[is_error] = self.begun[is_error] + data, b""
        text = data[:-1].removesuffix(b"\r") if data.endswith(b"\n") else data
        while len(text) > LINE_BYTES_MAX:
            end = piece_end(text)
            self.add(stamp, text[:end])
            text = text[end:]
        if data.endswith(b"\n"):
            self.add(stamp, text)
        else:
            self.begun[is_error] = text

    def add(self, stamp: bytes, text: bytes) -> None:
        at_ns = _seconds(stamp[:19]) * SECOND_NS + int(stamp[20:29])
        place = self.end or PLACE_STEP  # 0 is for the notice that the beginning is missing
        self.end = max(place, at_ns - at_ns % PLACE_STEP) + PLACE_STEP
        self.lines.append(Line(place, self.end, at_ns // MILLISECOND_NS, text))

    def end_lines(self) -> None:
        """Take what has no line end: nothing follows it."""
        for is_error in (False, True):
            if self.begun[is_error]:
                self.add(self.stamps[is_error], self.begun[is_error])
                self.begun[is_error] = b""

    def note_gap(self, stamp: bytes) -> None:
        self.end_lines()
        self.add(stamp, notice(0, 0, 0, OVERFLOWED).data)

    def batch(self, *, lacks_start: bool = False) -> Batch:
        lines, self.lines, self.size = self.lines, [], 0
        cursor = [self.end, self.last, self.checksum, [*self.stamps], [*self.parts], [*self.begun]]
        return Batch(lines, cursor, lacks_start)


@lru_cache(maxsize=64)
def _seconds(stamp: bytes) -> int:
    return int(datetime.datetime.fromisoformat(stamp.decode()).replace(tzinfo=datetime.UTC).timestamp())


def batches(
    log: EngineLog, cursor: Any, *, has_ended: bool, full_bytes: int | None = None
) -> Generator[Batch]:
    """Yield what a container has written after ``cursor`` (None: from the start). Raises ``OSError``."""
    reader = _Reader(cursor)
    unchecked = None if cursor else full_bytes

    def batch() -> Batch:
        # The first batch must tell, before anybody reads its lines. A log that was full when this pass
        # opened it is still full, so checking afterwards misses nothing.
        nonlocal unchecked
        size, unchecked = unchecked, None
        return reader.batch(lacks_start=size is not None and log.has_reached(size))

    with closing(_after(log, reader) if cursor else log.messages(None)) as messages:
        for message in messages:
            reader.take(message)
            if reader.size >= BYTES_MAX or len(reader.lines) >= BATCH_LINES_MAX:
                yield batch()
    if has_ended:
        reader.end_lines()
    if reader.lines or reader.size:
        yield batch()


def streams(log: EngineLog, cursor: Any) -> Iterator[tuple[tuple[bytes, bytes], Any]]:
    """Yield pieces of stdout and stderr after ``cursor``, each with the next cursor. Raises ``OSError``."""
    reader = _Reader(cursor)
    pieces = bytearray(), bytearray()
    with closing(_after(log, reader) if cursor else log.messages(None)) as messages:
        for message in messages:
            reader.take(message)
            pieces[message[0]].extend(message[2])
            if reader.size >= READ_BYTES:
                yield (bytes(pieces[0]), bytes(pieces[1])), reader.batch().cursor
                pieces = bytearray(), bytearray()
    if reader.size:
        yield (bytes(pieces[0]), bytes(pieces[1])), reader.batch().cursor


def _after(log: EngineLog, reader: _Reader) -> Generator[Message]:
    """Yield the messages after the reader's last one. If that is gone, the reader notes the gap."""
    stamp = reader.stamps[reader.last]
    short = list(log.messages(SHORT_TAIL))
    is_whole, rest = len(short) < SHORT_TAIL, iter(short)
    if (following := _skip(rest, reader, is_whole=is_whole)) is not None:
        yield from (*following, *rest)
        return
    for tail in () if is_whole else (*TAILS, None):
        with closing(log.messages(tail)) as messages:
            first = next(messages, None)
            if first is None:
                return
            if tail is not None and first[1] > stamp:
                continue  # it probably begins too late
            if (following := _skip(chain([first], messages), reader, is_whole=tail is None)) is not None:
                yield from following
                yield from messages
                return
    with closing(log.messages(None)) as messages:
        if first := next((message for message in messages if message[1] > stamp), None):
            reader.note_gap(first[1])
            yield first
            yield from messages


def _skip(messages: Iterator[Message], reader: _Reader, *, is_whole: bool) -> list[Message] | None:
    """Consume messages up to the reader's last one; return those consumed after it, None if it never came.

    The end of a line is known by its timestamp and checksum. An earlier part of a long line is known only by
    its number, so that line must be seen from its beginning.
    """
    is_error, stamp, parts = reader.last, reader.stamps[reader.last], reader.parts[reader.last]
    seen, has_start = 0, is_whole
    for message in messages:
        if message[0] != is_error:
            continue
        if message[1] != stamp:
            if seen:  # the first parts of that line were rotated away
                return [message]
            has_start = True
        elif parts:
            if not has_start:
                return None
            seen += 1
            if seen == parts:
                return []
        elif zlib.crc32(message[2]) == reader.checksum:
            return []
    return None
