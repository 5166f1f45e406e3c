"""RecordIO, the framing of Mesos event streams: a length, a line feed, and that many bytes. PURE."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any


def frame(event: Mapping[str, Any]) -> bytes:
    """Return one JSON record. Send it as one chunk: some clients require that, ASCII, and a single line."""
    data = json.dumps(event, separators=(",", ":")).encode("ascii")
    return b"%d\n%s" % (len(data), data)
