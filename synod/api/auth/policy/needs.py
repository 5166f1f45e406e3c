"""Permissions that a call requires: actions on resources. PURE."""

from collections.abc import Callable, Iterable
from typing import Any

from cluster.iam.documents import Need as Need

ANY_SUFFIX = "-??????"
"""Stands for the six characters that end a secret's ARN, where a call names the secret without them."""


def by_action(service: str) -> Callable[[Any], Iterable[Need]]:
    """Return the needs of operations that are allowed on everything of a service, or not at all."""
    return lambda call: (Need(f"{service}:{call.operation}"),)
