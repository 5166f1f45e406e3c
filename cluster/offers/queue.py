"""Offers for queued runs, which wait for capacity. PURE."""

from cluster import keys
from cluster.offers.common import delete_if, put_if
from cluster.records import QueuedRun
from journal.offers import Offer
from journal.types import Revision


def enqueue(cluster: str, name: str, run: QueuedRun) -> Offer:
    """Queue a run under ``name``; rejected if there is one of that name."""
    return put_if(keys.queued(cluster, name), 0, run, f"enqueue {name}")


def change_queued(cluster: str, name: str, run: QueuedRun, revision: Revision) -> Offer:
    """Replace a queued run that is at ``revision``; ``together`` with the tasks that it was given."""
    return put_if(keys.queued(cluster, name), revision, run, f"queued run {name}")


def dequeue(cluster: str, name: str, revision: Revision) -> Offer:
    """Delete a queued run that is at ``revision``: placed whole (``together`` with that), or given up."""
    return delete_if(keys.queued(cluster, name), revision, f"dequeue {name}")
