"""The log streams that an agent stores, of running tasks and of removed ones.

Each stream has a directory, ``<task>.<container>``, with ``stream.json`` and numbered segments
(``agent.logs.segments``). Places and times never decrease along a stream, and each line begins where the one
before it ended. Methods block, and may be called from any thread. Writers take turns; a reader works on an
immutable ``Stream`` and needs no lock.
"""

import json
import shutil
import threading
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, NamedTuple

from agent.logs import segments
from agent.logs.lines import DAMAGED, Line, Lines, Wanted, notice, page_of
from agent.supervision.state import write_json
from journal.util.files import sync_path, write_synced
from journal.util.lazy import dataclass

STORE = "logs"
"""The store's directory in the agent's."""
SEGMENT_BYTES = 1 << 20
BLOCK_BYTES = 4096
DROPPED = "earlier lines were dropped: a log size limit was reached"
_ABOUT = "stream.json"

Key = tuple[str, str]
"""(task, container)."""
PUSHED = ""
"""The container in the key of pushed events (``agent.logs.pushed``): no task has one of that name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class About:
    """What ``stream.json`` holds."""

    group: str
    """Empty for a container that does not use ``awslogs``."""
    name: str
    task: str
    container: str
    created_ms: int
    is_closed: bool = False
    """Whether all of its lines were collected, and its task is gone."""
    has_dropped: bool = False
    """Whether a size limit removed lines before the first stored one."""


class Segment(NamedTuple):
    number: int
    place: int
    first_ms: int
    length: int

    @property
    def size(self) -> int:
        """Bytes on the disk, in whole blocks."""
        return -(-self.length // BLOCK_BYTES) * BLOCK_BYTES


@dataclass(frozen=True, slots=True)
class Stream:
    """A stream at one moment."""

    folder: Path
    about: About
    segments: tuple[Segment, ...] = ()
    end: int = 0
    last_ms: int = 0
    state: Any = None
    """Where the collector goes on."""

    @property
    def key(self) -> Key:
        return self.about.task, self.about.container

    @property
    def size(self) -> int:
        return sum(segment.size for segment in self.segments) if self.has_lines else 0

    @property
    def has_lines(self) -> bool:
        return bool(self.segments) and self.segments[0].place < self.end

    def path(self, segment: Segment) -> Path:
        return self.folder / f"{segment.number}.log"

    def read(self, wanted: Wanted) -> Lines:
        """Return a page. Raises ``FileNotFoundError`` if a segment was removed since this moment."""
        return page_of(self._lines(wanted), wanted)[0]

    def _lines(self, wanted: Wanted) -> Iterator[Line]:
        """Yield the lines that fit, in the direction asked for."""
        head = self._head(wanted)
        if not wanted.newest:
            yield from head
        step = -1 if wanted.newest else 1
        first = max(
            bisect_right(self.segments, wanted.after, key=lambda segment: segment.place) - 1,
            bisect_left(self.segments, wanted.since_ms, key=lambda segment: segment.first_ms) - 1,
            0,
        )
        chosen = [each for each in self.segments[first:] if not wanted.is_past(each.place, each.first_ms)]
        for segment in chosen[::step]:
            data = self.path(segment).read_bytes()[: segment.length]
            for frame in segments.frames(data)[::step]:
                is_early = frame.end <= wanted.after or frame.last_ms < wanted.since_ms
                if not is_early and not wanted.is_past(frame.place, frame.first_ms):
                    yield from filter(wanted.fits, (Line(*row) for row in _rows(data, frame)[::step]))
        if wanted.newest:
            yield from head

    def _head(self, wanted: Wanted) -> list[Line]:
        """Return the notice of dropped lines, for a reader who would otherwise have seen some of them."""
        if not self.about.has_dropped or not self.segments:
            return []
        first = self.segments[0]
        is_wanted = wanted.after < first.place and wanted.since_ms <= first.first_ms
        if not is_wanted or wanted.is_past(0, first.first_ms):
            return []
        return [notice(0, first.place, first.first_ms, DROPPED)]


def _rows(data: bytes, frame: segments.Frame) -> Sequence[Sequence[Any]]:
    try:
        return segments.unpack(data, frame)[0]
    except segments.Damaged:
        line = notice(frame.place, frame.end, frame.first_ms, DAMAGED)
        return [(line.place, line.end, line.at_ms, line.data)]


def folder_of(store: Path, key: Key) -> Path:
    return store / ".".join(key)


def load(folder: Path) -> Stream | None:
    """Return a stream as its files have it, without what a crash cut short; None if there is none."""
    try:
        about = About(**json.loads((folder / _ABOUT).read_text("utf-8")))
    except FileNotFoundError, NotADirectoryError, ValueError, TypeError:
        return None
    found = []
    for path in folder.glob("*.log"):
        with suppress(FileNotFoundError):
            if path.stem.isdecimal() and (start := segments.start_of(path)):
                found.append(Segment(int(path.stem), *start, path.stat().st_size))
    found.sort()
    stream = Stream(folder, about)
    while found:
        last = found.pop()
        data = stream.path(last).read_bytes()
        for frame in reversed(segments.frames(data)):
            with suppress(segments.Damaged):
                state = segments.unpack(data, frame)[1]
                whole = (*found, last._replace(length=frame.offset + frame.length))
                return Stream(folder, about, whole, frame.end, frame.last_ms, state)
    return stream


class Store:
    """All streams of one agent. Every method that writes may raise ``OSError``, and can be called again."""

    def __init__(self, folder: Path, segment_bytes: int = SEGMENT_BYTES) -> None:
        self.folder = folder
        self._segment_bytes = segment_bytes
        self._lock = threading.RLock()
        self._streams: dict[Key, Stream] = {}
        self.size = 0
        """Bytes on the disk of all streams that are in a group."""
        for path in folder.glob("*"):
            try:
                stream = load(path)
            except OSError:
                continue  # unreadable for now, which is no reason to delete it
            if stream is None:
                shutil.rmtree(path, ignore_errors=True)
            else:
                self._set(stream)

    def get(self, key: Key) -> Stream | None:
        return self._streams.get(key)

    def streams(self) -> list[Stream]:
        return list(self._streams.values())

    def read(self, key: Key, wanted: Wanted) -> Lines:
        """Return a page of a stream; an empty one if there is no such stream."""
        with suppress(FileNotFoundError):
            if stream := self.get(key):
                page, now = stream.read(wanted), self.get(key)
                if now and now.segments[:1] == stream.segments[:1]:
                    return page
        with self._lock:  # its first segment changed meanwhile: this time it cannot
            stream = self.get(key)
            return stream.read(wanted) if stream else Lines((), wanted.after)

    def create(self, about: About) -> Stream:
        """Return a stream, which is created if it does not exist."""
        key = about.task, about.container
        with self._lock:
            if key not in self._streams:
                folder = folder_of(self.folder, key)
                folder.mkdir(parents=True, exist_ok=True)
                write_json(str(folder / _ABOUT), asdict(about))
                self._set(Stream(folder, about))
            return self._streams[key]

    def update(self, key: Key, **changes: Any) -> None:
        """Change fields of a stream's ``About``."""
        with self._lock:
            stream = self._streams[key]
            about = replace(stream.about, **changes)
            if about != stream.about:
                write_json(str(stream.folder / _ABOUT), asdict(about))
                self._set(replace(stream, about=about))

    def append(self, key: Key, lines: Sequence[Line], state: Any) -> None:
        """Add lines and the collector's state after them, both or neither. Durable after ``sync``."""
        with self._lock:
            stream = self._streams[key]
            last_ms, ordered = stream.last_ms, []
            for line in lines:  # readers page by time, so a clock that steps back must not show
                last_ms = max(last_ms, line.at_ms)
                ordered.append(line if line.at_ms == last_ms else replace(line, at_ms=last_ms))
            end = lines[-1].end if lines else stream.end
            frame = segments.pack(ordered, state, end, last_ms)
            earlier = stream.segments
            if earlier and (earlier[-1].length < self._segment_bytes or earlier[-1].place == stream.end):
                earlier, last = earlier[:-1], earlier[-1]
            else:
                self.sync(key)
                last = Segment(earlier[-1].number + 1 if earlier else 0, end, last_ms, 0)
            if not last.length or last.place == stream.end:
                # A segment without lines is begun again, so that its first header is its first line's.
                start = (ordered[0].place, ordered[0].at_ms) if lines else (end, last_ms)
                last = Segment(last.number, *start, 0)
                write_synced(stream.path(last), frame, "segment.tmp")
            else:
                with stream.path(last).open("r+b") as file:
                    file.truncate(last.length)  # what a crash or a full disk cut short
                    file.seek(last.length)
                    file.write(frame)
            last = last._replace(length=last.length + len(frame))
            self._set(Stream(stream.folder, stream.about, (*earlier, last), end, last_ms, state))

    def sync(self, key: Key) -> None:
        """Make a stream's lines survive a loss of power."""
        with self._lock:
            stream = self._streams[key]
            for path in (stream.path(stream.segments[-1]), stream.folder) if stream.segments else ():
                sync_path(path)

    def close(self, key: Key) -> None:
        """Note, durably, that a stream is complete."""
        with self._lock:
            if key in self._streams:
                self.sync(key)
                self.update(key, is_closed=True)

    def drop(self, key: Key, count: int) -> None:
        """Remove a stream's oldest ``count`` segments for lack of room. Readers get a notice instead."""
        with self._lock:
            if key in self._streams:
                with suppress(OSError):  # on a full disk there is room for that only afterwards
                    self.update(key, has_dropped=True)
                for _ in range(count):
                    self._cut(key, self._streams[key].last_ms + 1)
                self.update(key, has_dropped=True)

    def expire(self, key: Key, before_ms: int) -> None:
        """Remove a stream's lines that are older than a time."""
        with self._lock:
            while (stream := self.get(key)) and stream.has_lines and stream.segments[0].first_ms < before_ms:
                self._cut(key, before_ms)
                self.update(key, has_dropped=False)  # what was dropped would have expired, too

    def remove(self, key: Key) -> None:
        with self._lock:
            if stream := self._streams.get(key):
                (stream.folder / _ABOUT).unlink(missing_ok=True)
                del self._streams[key]
                self.size -= stream.size if stream.about.group else 0
                shutil.rmtree(stream.folder, ignore_errors=True)

    def _cut(self, key: Key, before_ms: int) -> None:
        """Remove the first segment's lines before a time. The last segment keeps the collector's state."""
        stream = self._streams[key]
        first, rest = stream.segments[0], stream.segments[1:]
        kept: list[bytes] = []
        if (rest[0].first_ms if rest else stream.last_ms) >= before_ms:
            data = stream.path(first).read_bytes()[: first.length]
            for frame in segments.frames(data):
                lines = [Line(*row) for row in _rows(data, frame) if row[2] >= before_ms]
                if lines:
                    kept.append(segments.pack(lines, None, frame.end, frame.last_ms))
        if not rest:
            kept.append(segments.pack((), stream.state, stream.end, stream.last_ms))
        if kept:
            start, data = segments.frames(kept[0])[0], b"".join(kept)
            write_synced(stream.path(first), data, "segment.tmp")
            rest = (Segment(first.number, start.place, start.first_ms, len(data)), *rest)
        else:
            stream.path(first).unlink(missing_ok=True)
        self._set(replace(stream, segments=rest))

    def _set(self, stream: Stream) -> None:
        before = self._streams.get(stream.key)
        if stream.about.group:
            self.size += stream.size - (before.size if before else 0)
        self._streams[stream.key] = stream
