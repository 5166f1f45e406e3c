"""Where a restored node's data came from: a small file in its folder, beside the database."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from journal.files import write_synced

ORIGIN = "restored.json"


class Origin(NamedTuple):
    """Of a restored folder."""

    cluster: str
    """The id of the cluster that the snapshot was of."""
    revision: int
    """Records that were last changed at or before this revision are the old cluster's."""


def write_origin(folder: Path, origin: Origin) -> None:
    write_synced(folder / ORIGIN, json.dumps(origin._asdict()).encode())


def read_origin(folder: Path) -> Origin | None:
    """Return None if the folder was not restored, or does not say so: a node runs without knowing."""
    try:
        fields = json.loads((folder / ORIGIN).read_bytes())
        return Origin(str(fields["cluster"]), int(fields["revision"]))
    except (OSError, ValueError, TypeError, KeyError, OverflowError):
        return None
