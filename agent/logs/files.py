"""Reads a process's output from its log files and their timestamp files (``agent.supervision.output``)."""

import errno
import os
import time
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Generator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import pairwise, takewhile
from pathlib import Path
from typing import Any, BinaryIO

from agent.host.folder import container_folder, log_files
from agent.logs.lines import (
    BATCH_LINES_MAX,
    BYTES_MAX,
    LINE_BYTES_MAX,
    OVERFLOWED,
    Batch,
    Line,
    Lines,
    Wanted,
    notice,
    split,
)
from agent.process.files import attempt_folder
from agent.supervision.output import MARK_BYTES, SPOOL, TIMES
from journal.util.files import exists
from journal.util.lazy import dataclass

TRIES = 10
"""How often files are opened again that were being rotated."""
RETRY_S = 0.005


@dataclass(frozen=True, slots=True)
class _Piece:
    """One file: a part of the output."""

    file: BinaryIO
    start: int
    end: int
    places: Sequence[int]
    times: Sequence[int]
    """When the output came that begins at each of these places."""


class Output(ExitStack):
    """All that is kept of what a container wrote, as one text whose places begin at 0."""

    def __init__(self, agent_folder: Path, task: str, container: str) -> None:
        super().__init__()
        folder = attempt_folder(container_folder(agent_folder, task, container))[0]
        self.ended = exists(folder / "exit.json")  # looked at first: what comes later is seen
        self._pieces: list[_Piece] = []
        try:
            self._open(agent_folder, task, container)
        except BaseException:
            self.close()
            raise

    @property
    def start(self) -> int:
        return self._pieces[0].start if self._pieces else 0

    @property
    def end(self) -> int:
        return self._pieces[-1].end if self._pieces else 0

    def _open(self, agent_folder: Path, task: str, container: str) -> None:
        """Open each file once, oldest first, with its times.

        In the middle of a rotation a file may be missing, or have another one's times. Then the pieces do
        not fit together, and are opened again. Pieces that never fit have lost their times.
        """
        for tries_left in reversed(range(TRIES)):
            self.close()
            self._pieces = []
            paths = log_files(agent_folder, task, container)
            try:
                files = [self.enter_context(path.open("rb")) for path in paths]
                fit = [self._add(path, file) for path, file in zip(paths, files, strict=True)]
                is_same = all(
                    os.path.samestat(path.stat(), os.fstat(file.fileno()))
                    for path, file in zip(paths, files, strict=True)
                )
            except FileNotFoundError:
                continue
            has_newest = not paths or paths[-1].name == "log" or paths[-1].stem == SPOOL
            if is_same and ((all(fit) and has_newest) or not tries_left):
                return
            time.sleep(RETRY_S)
        raise OSError(errno.EAGAIN, "its files are rotated faster than they can be opened")

    def _add(self, path: Path, file: BinaryIO) -> bool:
        """Add a file; say whether it begins where the one before it ends."""
        facts, marks = os.fstat(file.fileno()), _marks(path)
        numbers = memoryview(marks[: len(marks) // MARK_BYTES * MARK_BYTES]).cast("Q")
        places: Sequence[int] = numbers[::2]
        times: Sequence[int] = numbers[1::2]
        told = int(path.suffix[1:]) if path.stem == SPOOL else places[0] if places else self.end
        fits = not self._pieces or told == self.end
        start = max(told, self.end)
        if start != told:  # its first mark was lost
            places = [place - told + start for place in places]
        if not places:
            places, times = [start], [round(facts.st_mtime * 1000)]
        self._pieces.append(_Piece(file, start, start + facts.st_size, places, times))
        return fits

    def read(self, start: int, end: int) -> bytes:
        """Return the bytes from one place to another, as far as they are there."""
        parts = []
        for piece in self._pieces:
            first, last = max(start, piece.start), min(end, piece.end)
            if first < last:
                parts.append(os.pread(piece.file.fileno(), last - first, first - piece.start))
        return b"".join(parts)

    def time_of(self, place: int) -> int:
        """Return when the output at a place came."""
        piece = next((each for each in reversed(self._pieces) if each.start <= place), self._pieces[0])
        return piece.times[max(bisect_right(piece.places, place) - 1, 0)]

    def place_at(self, at_ms: int) -> int:
        """Return from where on output came at a time or later."""
        for piece in self._pieces:
            if piece.times[-1] >= at_ms:
                return piece.places[bisect_left(piece.times, at_ms)]
        return self.end

    def line_from(self, place: int) -> int:
        """Return where the first line begins that does so at a place or behind it."""
        if place <= 0 or place >= self.end or self.read(place - 1, place) == b"\n":
            return place
        found = self.read(place, place + LINE_BYTES_MAX).find(b"\n")
        return place if found < 0 else place + found + 1

    def line_at(self, place: int, floor: int) -> int:
        """Return the start of the line that holds a place. ``floor``: the start of a line not after it.

        Where a long line is cut depends on where it began, so it is cut again from there.
        """
        start = max(place, floor)
        while start > floor:
            low = max(floor, start - LINE_BYTES_MAX)
            found = self.read(low, start).rfind(b"\n")
            start = low + found + 1
            if found >= 0:
                break
        while line := next(split(self.read(start, start + LINE_BYTES_MAX + 1), ended=False), None):
            if start + line[1] > place:
                break
            start += line[1]
        return start


def read(agent_folder: Path, task: str, container: str, wanted: Wanted) -> Lines:
    """Return the lines that are wanted, and a notice in place of those that rotation has removed.

    Raises ``OSError``, and ``NameInvalid`` for names that no container has.
    """
    with Output(agent_folder, task, container) as output:
        oldest = output.line_from(output.start) if wanted.after < output.start else wanted.after
        start = oldest
        if wanted.since_ms:
            start = output.line_at(output.place_at(wanted.since_ms), start)
        end = output.end if wanted.before is None else min(output.end, wanted.before)
        if wanted.newest:
            if wanted.until_ms is not None:
                end = min(end, output.place_at(wanted.until_ms))
            if end - start > BYTES_MAX:
                start = output.line_at(end - BYTES_MAX + LINE_BYTES_MAX, start)
        more = end - start > BYTES_MAX
        # Only what follows ``end`` shows where the last line before it is cut.
        data = output.read(start, start + BYTES_MAX if more else end + LINE_BYTES_MAX + 1)
        found: list[Line] = []
        if wanted.after < oldest == start:
            gap = notice(wanted.after, start, output.time_of(output.start), OVERFLOWED)
            found += [gap] if wanted.fits(gap) else []
        place = start
        ended = output.ended and start + len(data) >= output.end
        pieces = takewhile(lambda piece: start + piece[0] < end, split(data, ended=ended))
        for first, last, text in deque(pieces, wanted.limit) if wanted.newest else pieces:
            line = Line(start + first, start + last, output.time_of(start + first), text)
            if wanted.before is not None and line.end > wanted.before:
                # Rotation took the start of a long line, so it is cut elsewhere than on the previous page.
                line = replace(line, end=wanted.before, data=text[: wanted.before - line.place])
            if wanted.until_ms is not None and line.at_ms >= wanted.until_ms:
                return Lines(tuple(found[-wanted.limit :]), place)
            if not wanted.newest and len(found) == wanted.limit:
                return Lines(tuple(found), place, more=True)
            place = line.end
            if wanted.fits(line):
                found.append(line)
        return Lines(tuple(found[-wanted.limit :]), place, more=more and start < place)


def batches(agent_folder: Path, task: str, container: str, cursor: Any) -> Generator[Batch]:
    """Yield what a process has written after ``cursor`` (None: from the start). Raises ``OSError``."""
    place, more = cursor or 0, True
    while more:
        page = read(agent_folder, task, container, Wanted(after=place, limit=BATCH_LINES_MAX))
        place, more = page.next, page.more
        if page.lines:
            yield Batch(page.lines, place)


def spent(agent_folder: Path, task: str, container: str, place: int) -> list[Path]:
    """Return the spool files, with their times, that hold nothing from a place on. Never the newest."""
    paths = [path for path in log_files(agent_folder, task, container) if path.stem == SPOOL]
    done = [path for path, following in pairwise(paths) if int(following.suffix[1:]) <= place]
    return [each for path in done for each in (path, path.with_name(path.name + TIMES))]


def _marks(path: Path) -> bytes:
    try:
        return path.with_name(path.name + TIMES).read_bytes()
    except FileNotFoundError:
        return b""  # it is of an agent that kept none
