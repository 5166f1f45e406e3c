"""The streams that earlier agents archived, and ``Kept``, which is how an agent lists a stream.

An archived stream has a directory, ``<task>.<container>``, with its lines in compressed parts and
``stream.json``; without that file it is an interrupted copy. Nothing is written in this format any more:
the keeper moves these streams into the store.
"""

from __future__ import annotations

import gzip
import json
import shutil
import zlib
from collections.abc import Generator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from agent.logs.lines import DAMAGED, Batch, Line, notice
from agent.logs.store import Stream
from journal.util.lazy import dataclass

ARCHIVE = "streams"
"""The archive's directory in the agent's."""
_ABOUT = "stream.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """A stream that an agent has."""

    group: str
    name: str
    task: str
    container: str
    created_ms: int
    """When its container started."""
    ended_ms: int
    """When its last line came, or its container ended."""
    size: int = 0
    """Bytes on the disk."""
    parts: tuple[tuple[int, int, int], ...] = ()
    """Of each archived part: the place of its first line, the end of its last, and when that one came."""
    first_ms: int = 0
    """When its oldest stored line came; 0 if that is not known."""
    cluster: str = ""
    """That of its task, if it was moved here from another machine."""
    job: str = ""
    team: str = ""
    has_failed: bool = False
    """These three are set while the log of a job's task, which is in no group, is handed over."""

    @classmethod
    def of(cls, stream: Stream) -> Kept:
        about = stream.about
        return cls(
            group=about.group,
            name=about.name,
            task=about.task,
            container=about.container,
            created_ms=about.created_ms,
            ended_ms=stream.last_ms or about.created_ms,
            size=stream.size,
            first_ms=stream.segments[0].first_ms if stream.has_lines else 0,
        )

    def to_map(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_map(cls, told: Mapping[str, Any]) -> Kept:
        """Raises ``ValueError``, ``TypeError`` or ``KeyError``."""
        texts = {name: str(told[name]) for name in ("group", "name", "task", "container")}
        texts |= {name: str(told.get(name, "")) for name in ("cluster", "job", "team")}
        numbers = {name: int(told[name]) for name in ("created_ms", "ended_ms", "size")}
        parts = tuple((int(first), int(end), int(last_ms)) for first, end, last_ms in told["parts"])
        numbers["first_ms"] = int(told.get("first_ms", 0))
        has_failed = bool(told.get("has_failed"))
        return cls(**texts, **numbers, parts=parts, has_failed=has_failed)  # type: ignore[arg-type]


def archived(archive: Path) -> dict[tuple[str, str], Kept]:
    """Return the archived streams by (task, container), and remove interrupted copies."""
    found = {}
    for folder in archive.glob("*"):
        try:
            kept = Kept.from_map(json.loads((folder / _ABOUT).read_text("utf-8")))
        except FileNotFoundError, ValueError, TypeError, KeyError:
            shutil.rmtree(folder, ignore_errors=True)
        except OSError:
            continue  # unreadable for now, which is no reason to delete it
        else:
            found[kept.task, kept.container] = kept
    return found


def batches(archive: Path, kept: Kept, cursor: Any) -> Generator[Batch]:
    """Yield the parts of a stream after ``cursor``. A line keeps its end, unless that was out of order."""
    done, place = cursor or (0, 0)
    for number, (_, part_end, last_ms) in list(enumerate(kept.parts))[done:]:
        lines = []
        try:
            part = archive / f"{kept.task}.{kept.container}" / f"{number}.gz"
            for _, end, at_ms, text in json.loads(gzip.decompress(part.read_bytes())):
                lines.append(Line(place, max(end, place + 1), at_ms, text.encode("utf-8", "surrogateescape")))
                place = lines[-1].end
        except FileNotFoundError, gzip.BadGzipFile, EOFError, zlib.error, ValueError:
            lines.append(notice(place, max(part_end, place + 1), last_ms, DAMAGED))
            place = lines[-1].end
        yield Batch(lines, [number + 1, place])


def remove(archive: Path, kept: Kept) -> None:
    folder = archive / f"{kept.task}.{kept.container}"
    (folder / _ABOUT).unlink(missing_ok=True)
    shutil.rmtree(folder, ignore_errors=True)
