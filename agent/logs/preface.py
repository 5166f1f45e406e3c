"""Prepends the agent's notice for a job's task to the log of its Docker container."""

from collections.abc import Generator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from agent.host.job_directories import NOTICE, home_of
from agent.logs.collect import Batches, Source
from agent.logs.engine import PLACE_STEP
from agent.logs.lines import Batch, Line


def with_preface(folder: Path, of_engine: Source) -> Source:
    """``folder`` is the agent's."""

    async def source(task: str, container: str) -> Batches | None:
        batches = await of_engine(task, container)
        return batches and partial(_prefaced, home_of(folder / "tasks" / task) / NOTICE, batches)

    return source


def _prefaced(notice: Path, batches: Batches, cursor: Any) -> Generator[Batch]:
    if cursor is None:
        with suppress(FileNotFoundError):
            line = Line(1, PLACE_STEP, round(notice.stat().st_mtime * 1000), notice.read_bytes())
            yield Batch([line], [])  # to the engine's reader an empty cursor is still the start
    yield from batches(cursor)
