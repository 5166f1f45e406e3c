"""RecordIO, the framing of Mesos event streams: a length, a line feed, and that many bytes. PURE."""

import json
from collections.abc import Mapping
from typing import Any


def frame(event: Mapping[str, Any]) -> bytes:
    """Return an event as its length and one line of ASCII JSON. Some clients need it in one HTTP chunk."""
    data = json.dumps(event, separators=(",", ":")).encode("ascii")
    return b"%d\n%s" % (len(data), data)
