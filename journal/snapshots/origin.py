"""A small file in a restored data directory that records which cluster the data came from."""

import json
from pathlib import Path
from typing import NamedTuple

from journal.util.files import write_synced

ORIGIN = "restored.json"


class Origin(NamedTuple):
    cluster: str
    """The id of the cluster that the snapshot was taken from."""
    revision: int
    """Records last changed at or before this revision came from the old cluster."""


def write_origin(folder: Path, origin: Origin) -> None:
    write_synced(folder / ORIGIN, json.dumps(origin._asdict()).encode())


def read_origin(folder: Path) -> Origin | None:
    """Return the cluster that ``folder`` was restored from; None if the optional file cannot be read."""
    try:
        fields = json.loads((folder / ORIGIN).read_bytes())
        return Origin(str(fields["cluster"]), int(fields["revision"]))
    except OSError, ValueError, TypeError, KeyError, OverflowError:
        return None
