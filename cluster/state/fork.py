"""Copies tables and shares their records, which never change: far cheaper than decoding them again. PURE."""

import copy
from typing import Any

from sortedcontainers import SortedSet

from cluster.codec import Record
from cluster.state.views import At, InstanceView, ServiceView, TaskView

_IMMUTABLE = (TaskView, tuple, At, int, InstanceView, ServiceView, str, bytes, float, frozenset, type(None))


def forked(table: Any) -> Any:
    """Return a copy of dictionaries, sets, and objects made of them."""
    if isinstance(table, (_IMMUTABLE, Record)):
        return table
    twin = copy.copy(table)
    if isinstance(table, dict):
        twin.update({key: forked(value) for key, value in table.items() if not isinstance(value, _IMMUTABLE)})
    elif not isinstance(table, (set, SortedSet)):
        for name in vars(table) if hasattr(table, "__dict__") else table.__slots__:
            setattr(twin, name, forked(getattr(table, name)))
    return twin
