"""How a handler learns what became of a write whose outcome is unknown."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

WHEN_IN_DOUBT: Final[ContextVar[Callable[[], None] | None]] = ContextVar("when_in_doubt", default=None)
"""If a task sets this, its write does not fail with an unknown outcome. The function is called instead, once,
and the write is withdrawn. It then returns if it was committed after all, and fails only if it never will be.
That takes as long as the cluster has no leader."""
