"""Helpers for dicts. PURE."""

import sys
from typing import Any, Final

ITEM_BYTES_MAX: Final = 512
"""Several times the memory per item of a dict that has just grown, so that ``shrink`` is rarely due."""
SPARE_ITEMS: Final = 16


def shrink(items: dict[Any, Any]) -> None:
    """Free the room of removed items if they are the great majority, and keep the order of the others.

    Python resizes a dict only to add an item. Until then, iterating costs as much as when it was largest.
    """
    if sys.getsizeof(items) > ITEM_BYTES_MAX * (len(items) + SPARE_ITEMS):
        kept = list(items.items())
        items.clear()
        items.update(kept)
