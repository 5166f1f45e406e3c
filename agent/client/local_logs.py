"""Reads a process's output from its agent's directory, byte for byte, whether the agent runs or not."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from agent.logs.files import Output
from agent.logs.lines import BYTES_MAX, OVERFLOWED, Line, Wanted, notice
from agent.logs.store import STORE, Stream, folder_of, load


class LocalLog:
    """Of one container. What the agent has collected and deleted from its files comes from the store."""

    def __init__(self, agent_folder: Path, task: str, container: str) -> None:
        self._where = agent_folder, task, container
        self._place = 0

    def skip_to_last(self, lines: int) -> None:
        """Go on with the last ``lines`` lines. Raises ``OSError``."""
        with Output(*self._where) as output:
            end = output.end - (output.read(output.end - 1, output.end) == b"\n")
            self._place = output.end
            while lines and end > output.start:
                start = max(output.start, end - BYTES_MAX)
                data = output.read(start, end)
                at = len(data)
                while lines and (at := data.rfind(b"\n", 0, at)) >= 0:
                    self._place, lines = start + at + 1, lines - 1
                end = start
            if not lines:
                return
            self._place = output.start
        stream, lines = self._stored(), lines - 1  # the line in which the oldest file begins
        for line in stream.read(Wanted(before=self._place, newest=True, limit=1)).lines if stream else ():
            self._place = line.place if line.end > self._place else self._place
        while stream and lines > 0:
            page = stream.read(Wanted(before=self._place, newest=True, limit=lines)).lines
            if not page:
                break
            self._place, lines = page[0].place, lines - len(page)

    def new(self) -> Iterator[bytes]:
        """Yield what was not yielded yet, and a notice where some of it is gone. Raises ``OSError``."""
        while True:
            with Output(*self._where) as output:
                if self._place >= output.start:
                    while data := output.read(self._place, self._place + BYTES_MAX):
                        self._place += len(data)
                        yield data
                    return
                start = output.start
            with suppress(FileNotFoundError):  # the agent has just dropped a segment: look again
                yield from self._until(start)

    def _until(self, start: int) -> Iterator[bytes]:
        """Yield the lines up to where the files begin."""
        stream = self._stored()
        while stream and self._place < start:
            lines = stream.read(Wanted(after=self._place, before=start)).lines
            if not lines or lines[0].place > self._place:
                lines = (*self._rest_of_line(stream), *lines)
            if not lines:
                break
            self._place = lines[-1].end
            yield b"".join(line.data + b"\n" for line in lines)
        if self._place < start:
            self._place = start
            if stream is None or stream.end < start:  # else they have expired
                yield notice(0, 0, 0, OVERFLOWED).data + b"\n"

    def _rest_of_line(self, stream: Stream) -> list[Line]:
        """Return the rest of the stored line in which the last read of the files ended."""
        return [
            Line(self._place, line.end, line.at_ms, line.data[self._place - line.place :])
            for line in stream.read(Wanted(before=self._place, newest=True, limit=1)).lines
            if line.end > self._place and line.place
        ]

    def _stored(self) -> Stream | None:
        folder, task, container = self._where
        return load(folder_of(folder / STORE, (task, container)))
