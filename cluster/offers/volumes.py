"""Offers for pinned volumes: their home instances, and the agents' inventories. PURE."""

from cluster import keys
from cluster.offers.common import delete_if, put_if
from cluster.records import VolumeHome, VolumeInventory
from journal.offers import Offer
from journal.types import Revision


def put_volume(cluster: str, home: VolumeHome, revision: Revision) -> Offer:
    """Replace a volume's record, which is at ``revision`` (0: it has none)."""
    return put_if(keys.volume(cluster, home.name), revision, home, f"volume {home.name} on {home.instance}")


def forget_volume(cluster: str, name: str, revision: Revision) -> Offer:
    """Delete a volume's record, which is at ``revision``."""
    return delete_if(keys.volume(cluster, name), revision, f"forget volume {name}")


def put_inventory(cluster: str, instance: str, inventory: VolumeInventory, revision: Revision) -> Offer:
    """Replace the list of an instance's volumes, which is at ``revision`` (0: it has none)."""
    return put_if(keys.inventory(cluster, instance), revision, inventory, f"volumes of {instance}")
