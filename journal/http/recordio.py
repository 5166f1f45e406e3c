"""RecordIO, the framing of Mesos event streams: a length, a line feed, and that many bytes. PURE."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any


def frame(event: Mapping[str, Any]) -> bytes:
    """Frame an event as one line of ASCII JSON. Send it as one HTTP chunk: some clients require all that."""
    data = json.dumps(event, separators=(",", ":")).encode("ascii")
    return b"%d\n%s" % (len(data), data)
