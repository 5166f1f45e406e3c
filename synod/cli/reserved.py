"""Keeps the commands that delete keys away from Synod's own records."""

from cluster.access.applications import RESERVED, shown
from journal.model import etcd
from journal.offers import prefix_range
from synod.cli.failures import rejected


def refuse_own_records(start: bytes, end: bytes) -> None:
    """Raise ``CommandFailed`` if the keys from ``start`` up to ``end`` (empty: all) may include Synod's."""
    for area in RESERVED:
        first, last = prefix_range(area)
        if area != etcd.PREFIX and start < last and (not end or max(start, first) < end):
            raise rejected(
                f"nothing was deleted: Synod keeps its own records under {shown(area)}",
                "Name keys outside it, or give --force to delete those records too.",
            )
