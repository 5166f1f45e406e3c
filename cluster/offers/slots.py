"""Slots: places that a scheduler fills with one task at a time. PURE."""

from cluster import keys
from cluster.offers.common import put_if, together
from cluster.offers.tasks import place
from cluster.records import Slot, Task
from journal.offers import Offer
from journal.types import Revision


def fill_slot(
    cluster: str,
    owner: str,
    name: str,
    slot: Slot,
    task: Task,
    revision: Revision,
    *,
    at: Revision,
    alone: bool = False,
) -> Offer:
    """Place a task and put it into a slot that is at ``revision`` (0: it was never filled).

    Of several copies of a scheduler that saw the same slot free, one fills it.
    """
    placed = place(cluster, slot.instance, slot.task, task, at=at, by=owner, alone=alone)
    key = keys.slot(cluster, owner, name)
    filled = put_if(key, revision, slot)
    return together(placed, filled, label=f"{owner}: fill {name} with {slot.task}")
