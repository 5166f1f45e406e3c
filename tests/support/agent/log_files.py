"""Log files as a supervisor writes them."""

from pathlib import Path

import pytest
import structlog

from agent.logs.files import read
from agent.logs.lines import Line, Lines, Wanted
from agent.supervision.output import Log

LOG = structlog.get_logger()


class Wrote:
    """A container's log as its supervisor writes it, on a clock of the test's."""

    def __init__(
        self, folder: Path, monkeypatch: pytest.MonkeyPatch, size: int = 1000, files: int = 3
    ) -> None:
        self.folder, self.now = folder, 1_000.0
        self.container = folder / "tasks" / "t" / "main"
        self.container.mkdir(parents=True)
        monkeypatch.setattr("agent.supervision.output.time.time", lambda: self.now)
        self.size, self.files = size, files
        self.restart()

    def restart(self) -> None:
        self.log = Log(str(self.container / "log"), self.size, self.files)

    def write(self, text: str, *, after_s: float = 1.0) -> None:
        self.now += after_s
        self.log.write(text.encode())

    def end(self) -> None:
        (self.container / "exit.json").write_text("{}")

    def read(self, **wanted: int | bool | None) -> Lines:
        return read(self.folder, "t", "main", Wanted(**wanted))  # type: ignore[arg-type]

    def all(self, limit: int, start: int = 0) -> list[Line]:
        found: list[Line] = []
        while lines := (answer := self.read(after=start, limit=limit)).lines:
            found += lines
            start = answer.next
        return found
