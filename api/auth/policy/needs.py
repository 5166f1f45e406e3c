"""What a call needs: actions on resources. PURE."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

NOTHING: Mapping[str, str] = MappingProxyType({})
ANY_SUFFIX = "-??????"
"""Stands for the six characters that end a secret's ARN, where a call names the secret without them."""


class Need(NamedTuple):
    """One thing that a call would do."""

    action: str
    """Such as ``ecs:RunTask``."""
    resource: str = "*"
    """The ARN of what it would do it to; ``*`` where it is to nothing by name."""
    context: Mapping[str, str] = NOTHING
    """What conditions may ask for, by key in lower case, such as ``ecs:cluster``."""


def by_action(service: str) -> Callable[[Any], Iterable[Need]]:
    """Return the needs of operations that are allowed on everything of a service, or not at all."""
    return lambda call: (Need(f"{service}:{call.operation}"),)
