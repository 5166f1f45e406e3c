"""Data of 0.2.0: the streams that its agents archived, and how the store's streams are listed beside them.

An archived stream has a directory, ``<task>.<container>``, with its lines in compressed parts and
``stream.json``; without that file it is an interrupted copy. Nothing is written in this format any more:
the keeper moves these streams into the store.
"""

import gzip
import json
import shutil
import zlib
from collections.abc import Generator
from pathlib import Path
from typing import Any

from agent.logs.kept import Kept
from agent.logs.lines import DAMAGED, Batch, Line, notice
from agent.logs.store import Stream

ARCHIVE = "streams"
"""The archive's directory in the agent's."""
_ABOUT = "stream.json"


def kept_of(stream: Stream) -> Kept:
    """Return how a stream of the store is listed."""
    about = stream.about
    return Kept(
        group=about.group,
        name=about.name,
        task=about.task,
        container=about.container,
        created_ms=about.created_ms,
        ended_ms=stream.last_ms or about.created_ms,
        size=stream.size,
        first_ms=stream.segments[0].first_ms if stream.has_lines else 0,
    )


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
