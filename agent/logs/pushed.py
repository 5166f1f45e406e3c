"""The events that PutLogEvents pushed to this agent, stored beside tasks' lines and under the same limits.

A stream has a *part* on each machine that took events of it. The store holds a part in the order of arrival,
but writers choose their timestamps and readers expect that order. So the file ``zones`` has the range of
timestamps in each ``ZONE_BYTES`` of a part, and a read sorts only the zones that can reach its page.
"""

import os
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import NamedTuple

from agent.logs.kept import Kept
from agent.logs.lines import Line, Lines, Wanted, page_of
from agent.logs.pages import Page, Position
from agent.logs.retention import Retention
from agent.logs.store import PUSHED, About, Store, Stream
from journal.util.files import sync_path

ZONE_BYTES = 1 << 18
PLACE_DIGITS = 56
FIELD_MAX = 10**14
"""Above each of the four numbers in an event's place."""
_ZONES = "zones"
_TIMES = struct.Struct(">QQ")
"""A zone's range; and before each stored message, its timestamp and when it was ingested."""


class Push(NamedTuple):
    """A batch, as the API sends it to an agent."""

    group: str
    name: str
    ingested_ms: int
    events: Sequence[tuple[int, bytes]]


class Draining(OSError):
    """The machine takes no events, because those that it has may be on their way to another."""


class _Zone(NamedTuple):
    since_ms: int
    until_ms: int
    start: int


def event_line(part: str, at_ms: int, offset: int, ingested_ms: int, data: bytes) -> Line:
    """Return an event as readers get it. Places order the events of all parts by time, then by arrival."""
    number = int(part.rpartition("-")[2])
    place = ((at_ms * FIELD_MAX + number) * FIELD_MAX + offset) * FIELD_MAX + ingested_ms
    return Line(place, place + 1, at_ms, data)


def as_received(stored: Line) -> tuple[int, bytes]:
    """Return when a part's line was pushed, and its message. The store's own time may be hours later."""
    if not stored.data.startswith(b"\0"):  # a notice of the store
        return stored.at_ms, stored.data
    return _TIMES.unpack_from(stored.data)[1], stored.data[_TIMES.size :]


class Parts:
    """Of one store. Methods block, and raise ``OSError``."""

    def __init__(self, store: Store, retention: Retention) -> None:
        self.store = store
        self._retention = retention
        self._writing = threading.Lock()

    def streams(self) -> list[Stream]:
        return [stream for stream in self.store.streams() if stream.about.container == PUSHED]

    def append(self, part: str, push: Push, is_active: Callable[[], bool] = lambda: True) -> None:
        """Store a batch durably, whole or not at all."""
        now_ms = push.ingested_ms
        about = About(group=push.group, name=push.name, task=part, container=PUSHED, created_ms=now_ms)
        with self._writing:
            self._admit(push.group, is_active)
            stream = self.store.create(about)
            lines, place = [], stream.end
            for at_ms, message in push.events:
                data = _TIMES.pack(at_ms, now_ms) + message
                lines.append(Line(place, place + len(data), max(at_ms, now_ms), data))
                place += len(data)
            self._write(stream, lines, stream.state)
        self._retention.make_room(stream.key)

    def add(self, page: Page, is_active: Callable[[], bool]) -> Position:
        """Store a page of another machine's part, if it continues the copy. Raises ``ValueError`` too.

        A part's state is the place up to which metric filters have counted it on other machines.
        """
        kept, key = page.kept, (page.kept.task, PUSHED)
        about = About(
            group=kept.group, name=kept.name, task=kept.task, container=PUSHED, created_ms=kept.created_ms
        )
        if not all(0 <= _timestamp(line) < FIELD_MAX and line.end < FIELD_MAX for line in page.lines):
            raise ValueError("expected the events of a part")
        with self._writing:
            self._admit(kept.group, is_active)
            if (stream := self.store.get(key)) and stream.about.created_ms != kept.created_ms:
                self.store.remove(key)  # the part has been emptied since it was here, and has new places
            stream = self.store.create(about)
            if stream.end != page.after:
                return Position(stream.end, is_whole=False)
            end = page.lines[-1].end if page.lines else stream.end
            if page.lines:
                self._write(stream, page.lines, end)
        self._retention.make_room(key)
        return Position(end, page.is_last)

    def wait_for_writers(self) -> None:
        """Return when every batch that was admitted has been stored."""
        with self._writing:
            pass

    def _admit(self, group: str, is_active: Callable[[], bool]) -> None:
        if not is_active():
            raise Draining("it is being drained")
        self._retention.require_room_to_push(group)

    def _write(self, stream: Stream, lines: Sequence[Line], counted: int | None) -> None:
        _widen(stream, lines)  # first: after a crash a range may be too wide, but never too narrow
        if not stream.end:
            sync_path(stream.folder.parent)
            sync_path(stream.folder.parent.parent)
        self.store.append(stream.key, lines, counted)
        self.store.sync(stream.key)

    def remove(self, part: str) -> None:
        with self._writing:
            self.store.remove((part, PUSHED))

    def prune(self) -> None:
        """Remove the parts that have no events left, but for the newest that say that theirs were dropped."""
        empty = sorted((it for it in self.streams() if not it.has_lines), key=lambda it: it.last_ms)
        kept = {*[it.key for it in empty if it.about.has_dropped][-self._retention.emptied_max :]}
        for stream in empty:
            with self._writing:
                if stream.key not in kept and self.store.get(stream.key) is stream:  # else it was written to
                    self.store.remove(stream.key)

    def kept(self, group: str, prefix: str) -> list[Kept]:
        """Return the parts of a group ("": of all), of the streams whose names begin with ``prefix``."""
        return [
            Kept(
                group=about.group,
                name=about.name,
                task=about.task,
                container=PUSHED,
                created_ms=about.created_ms,
                first_ms=min(zone.since_ms for zone in zones),
                ended_ms=min(stream.last_ms, max(zone.until_ms for zone in zones) - 1),
                size=stream.size,
            )
            for stream in self.streams()
            if group in ("", (about := stream.about).group) and about.name.startswith(prefix)
            if (zones := _zones(stream))
        ]

    def read(self, part: str, wanted: Wanted) -> Lines:
        """Return a page in the order of timestamps."""
        stream = self.store.get((part, PUSHED))
        zones = _zones(stream) if stream else []
        since_ms = max(wanted.since_ms, wanted.after // FIELD_MAX**3)
        page, is_full = page_of((), wanted)
        for zone in sorted(zones, key=lambda zone: -zone.until_ms if wanted.newest else zone.since_ms):
            if zone.until_ms <= since_ms or wanted.is_past(zone.since_ms * FIELD_MAX**3, zone.since_ms):
                continue
            lines = filter(wanted.fits, self._lines(part, zone, is_first=zone is zones[0]))
            page, is_cut = page_of(by_place([*page.lines, *lines], wanted), wanted)
            if is_cut:  # nothing beyond the page's edge can belong to it any more
                is_full = True
                if wanted.newest:
                    wanted, since_ms = replace(wanted, after=page.lines[0].place), page.lines[0].at_ms
                else:
                    wanted = replace(wanted, before=page.next)
        return replace(page, more=is_full)

    def _lines(self, part: str, zone: _Zone, *, is_first: bool) -> Iterator[Line]:
        page = Lines((), 0 if is_first else zone.start, more=True)  # from 0: with the notice of dropped lines
        while page.more:
            page = self.store.read((part, PUSHED), Wanted(after=page.next, before=zone.start + ZONE_BYTES))
            for line in page.lines:
                if line.data.startswith(b"\0"):
                    at_ms, ingested_ms = _TIMES.unpack_from(line.data)
                    yield event_line(part, at_ms, line.place, ingested_ms, line.data[_TIMES.size :])
                else:  # a notice of the store
                    yield event_line(part, zone.since_ms or line.at_ms, line.place, line.at_ms, line.data)


def by_place(lines: list[Line], wanted: Wanted) -> list[Line]:
    """Return lines in the direction in which they are read."""
    return sorted(lines, key=lambda line: line.place, reverse=wanted.newest)


def _timestamp(stored: Line) -> int:
    """Return the time by which a part's line is read; -1 if it is malformed."""
    if not stored.data.startswith(b"\0"):  # a notice of the store
        return stored.at_ms
    return _TIMES.unpack_from(stored.data)[0] if len(stored.data) >= _TIMES.size else -1


def _widen(stream: Stream, lines: Sequence[Line]) -> None:
    file = os.open(stream.folder / _ZONES, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        for number, within in groupby(lines, lambda line: line.place // ZONE_BYTES):
            times = list(map(_timestamp, within))
            since_ms, until_ms = _range(os.pread(file, _TIMES.size, number * _TIMES.size))
            times += [since_ms, until_ms - 1] if until_ms else []
            os.pwrite(file, _TIMES.pack(min(times), max(times) + 1), number * _TIMES.size)
        os.fsync(file)
    finally:
        os.close(file)


def _range(data: bytes) -> tuple[int, int]:
    """Return a zone's range; (0, 0) if no event begins in it."""
    return _TIMES.unpack(data) if len(data) == _TIMES.size else (0, 0)


def _zones(stream: Stream) -> list[_Zone]:
    """Return the zones that have stored events, in the order of arrival."""
    if not stream.has_lines:
        has_notice = stream.about.has_dropped
        return [_Zone(stream.last_ms, stream.last_ms + 1, stream.end)] if has_notice else []
    numbers = range(stream.segments[0].place // ZONE_BYTES, stream.end // ZONE_BYTES + 1)
    try:
        with (stream.folder / _ZONES).open("rb") as file:
            file.seek(numbers[0] * _TIMES.size)
            zones = [_Zone(*_range(file.read(_TIMES.size)), number * ZONE_BYTES) for number in numbers]
    except FileNotFoundError:  # it is being removed
        return []
    return [zone for zone in zones if zone.until_ms]
