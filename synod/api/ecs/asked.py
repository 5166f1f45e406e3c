"""Preserves request details that a record cannot hold, so that descriptions match what was sent. PURE.

People's tools compare the two, and plan a change wherever they differ. A record has a field's default
where nothing was sent, and nothing where something empty was. ``difference`` finds that when it is
registered, and is kept beside the record; ``as_asked`` puts it into what is shown.
"""

from collections.abc import Mapping
from typing import Any

FILLED = {
    *("cpu", "essential", "environment", "mountPoints", "portMappings", "systemControls", "volumesFrom"),
    *("hostPort", "protocol"),  # of a port mapping
    *("interval", "retries", "timeout"),  # of a health check
    *("scope", "rootDirectory"),  # of a volume
    *("value",),  # of an environment variable
}
"""What ECS fills in where nothing was sent. All else that was left out stays out."""

SENT, IN = "sent", "in"
Difference = dict[str, Any]
"""By member, or place in a list: ``{SENT: value}``, ``{IN: a further difference}``, or ``{}``: left out."""


def difference(sent: Any, shown: Any) -> Difference:
    """Return what must become of ``shown`` to be what was sent; empty where nothing must."""
    found: Difference = {}
    for key, here, there in _pairs(sent, shown):
        if there is None and here is not None:
            found[key] = {SENT: here}
        elif here is None and there is not None and key not in FILLED:
            found[key] = {}
        elif inner := difference(here, there):
            found[key] = {IN: inner}
    return found


def as_asked(shown: Any, changes: Difference) -> Any:
    """Return what is shown with the changes that ``difference`` found."""
    if isinstance(shown, list):
        return [
            as_asked(item, changes[str(n)][IN]) if str(n) in changes else item for n, item in enumerate(shown)
        ]
    found = dict(shown)
    for key, change in changes.items():
        if IN in change:
            found[key] = as_asked(found[key], change[IN])
        elif SENT in change:
            found[key] = change[SENT]
        else:
            found.pop(key, None)
    return found


def _pairs(sent: Any, shown: Any) -> list[tuple[str, Any, Any]]:
    """Return (key, sent, shown) of all that is in either; nothing of what cannot be compared."""
    if isinstance(sent, Mapping) and isinstance(shown, Mapping):
        return [(key, sent.get(key), shown.get(key)) for key in (*sent, *(k for k in shown if k not in sent))]
    if isinstance(sent, list) and isinstance(shown, list) and len(sent) == len(shown):
        return [(str(n), here, there) for n, (here, there) in enumerate(zip(sent, shown, strict=True))]
    return []
