"""The history retention policy, and the record that stores it. PURE.

The record is one JSON object under ``KEY``, so it is replicated, backed up and changed like any other key.
``{}`` stands for the defaults. A journal without the record keeps everything, unless its nodes were started
with a limit of their own: history is never removed without the operator's consent.
"""

import json
from typing import Final, NamedTuple

KEY: Final = b"synod/retention"
DEFAULTS: Final = b"{}"
"""The retention record of a new cluster: it selects ``HOURS`` and ``DISK_PERCENT``."""

HOURS: Final = 72.0
"""The default hours of history to keep, enough to investigate a Friday incident on Monday."""
DISK_PERCENT: Final = 10.0

SET_COMMAND: Final = "`synod retention set`"
"""The command that bounds the history of a running cluster."""

_MAXIMA: Final = {"hours": 1_000_000, "revisions": 2**62, "disk_percent": 100}


class Retention(NamedTuple):
    """How much history the journal keeps before it compacts. A limit of 0 is disabled."""

    hours: float = 0.0
    revisions: int = 0
    """The number of revisions to keep. If ``hours`` is also set, the limit that retains more applies."""
    disk_percent: float = 0.0
    """The share of a node's file system that history may fill. It overrides ``hours`` and ``revisions``."""
    is_chosen: bool = False
    """False if no retention was configured, so that everything is kept."""

    def pack(self) -> bytes:
        """Return the record that sets this policy."""
        return json.dumps({name: getattr(self, name) for name in _MAXIMA}).encode()

    def __str__(self) -> str:
        limits = [f"{self.hours:g} hours"] * bool(self.hours)
        limits += [f"{self.revisions} revisions"] * bool(self.revisions)
        age = f"the last {' or '.join(limits)}" if limits else "everything"
        age += ", whichever is more" if len(limits) == 2 else ""
        return f"{age}, up to {self.disk_percent:g} % of a node's disk" if self.disk_percent else age


def effective_retention(
    record: bytes | None, *, node_hours: float = 0.0, node_revisions: int = 0
) -> Retention:
    """Return a node's retention policy: that of the stored ``record``, else of the node's options, else the
    defaults. With neither record nor options, all is kept. Raises ``ValueError`` for a malformed record."""
    has_options = bool(node_hours or node_revisions)
    if record is None:
        return Retention(node_hours, node_revisions, 0.0, has_options)
    fields = _fields(record)
    if "hours" in fields or "revisions" in fields:
        hours, revisions = fields.get("hours", 0.0), int(fields.get("revisions", 0))
    else:
        hours, revisions = (node_hours, node_revisions) if has_options else (HOURS, 0)
    return Retention(float(hours), revisions, float(fields.get("disk_percent", DISK_PERCENT)), True)


def _fields(record: bytes) -> dict[str, float]:
    try:
        fields = json.loads(record)
    except ValueError, RecursionError:
        fields = None
    if type(fields) is not dict:
        raise ValueError("expected a JSON object")
    for name, value in fields.items():
        if name not in _MAXIMA:  # a later version's limit might keep more than the known ones do
            raise ValueError(f"unknown field {name[:40]!r}")
        if type(value) not in (int, float) or not 0 <= value <= _MAXIMA[name]:
            raise ValueError(f"{name}: expected a number from 0 to {_MAXIMA[name]}")
    return fields
