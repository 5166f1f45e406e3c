"""``until`` for conditions that cost a whole command or a call of the API."""

import time
from collections.abc import Callable
from typing import Any

from tests.support import waiting

PAUSE_PER_CPU_S = 30
PAUSE_S_MAX = 1.0


def until[T](holds: Callable[[], T], what: str = "", **options: Any) -> T:
    """Ask the less often, the more CPU time asking takes. Not for a state that passes by itself."""
    due = 0.0

    def if_due() -> T | None:
        nonlocal due
        if time.monotonic() < due:
            return None
        before = time.process_time()
        try:
            return holds()
        finally:
            due = time.monotonic() + min((time.process_time() - before) * PAUSE_PER_CPU_S, PAUSE_S_MAX)

    return waiting.until(if_due, what or repr(holds), **options)
