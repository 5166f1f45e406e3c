"""The table of limits: for each, the function that drives it."""

from collections.abc import Callable
from typing import NamedTuple

lazy from tests.journal.limits.nodes import Nodes


class Row(NamedTuple):
    limits: tuple[str, ...]
    """As the manual names them: in the limits of options.md and etcd.md, and the quotas of security.md."""
    drive: Callable[[Nodes], None]
    is_costly: bool
    """A costly row has a cluster of its own, and runs in ``make test-long``."""


ROWS: list[Row] = []

OUT_OF_REACH = {
    "window_slots_max": "it paces the leader, and no client meets it",
    "reads_inflight_max": "reads time out after 3 s, and direct_calls_max refuses calls sooner",
    "reserved_disk": "these nodes share a disk that is not theirs to fill",
}
"""The documented limits that no client can reach on these nodes, and why."""


def row(*limits: str, is_costly: bool = False) -> Callable[[Callable[[Nodes], None]], None]:
    return lambda drive: ROWS.append(Row(limits, drive, is_costly))
