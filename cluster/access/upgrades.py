"""Recognizes a refusal by a node of an earlier release. PURE.

Such a node does not know the newer kinds of record, so it lets only operators write them.
"""

import re

from journal.errors import PermissionDenied

_REFUSED_WRITE = re.compile(r"(api|scheduler)/\S+ may not [a-z ]+ \w+/ records \(.*\): .* may")
"""A node names a kind that it does not know by the first part of the key."""
ADVICE = "The leader may run an earlier release: finish upgrading the nodes"


def needs_upgrade(error: object) -> bool:
    return isinstance(error, PermissionDenied) and _REFUSED_WRITE.fullmatch(str(error)) is not None


def with_advice(error: object) -> str:
    """Return an error's text, and what to do if an upgrade would cure it."""
    return f"{error}. {ADVICE}" if needs_upgrade(error) else str(error)
