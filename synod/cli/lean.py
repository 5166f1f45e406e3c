"""Saves memory in long-running programs by blocking their libraries' optional imports."""

import sys
from collections.abc import Sequence
from importlib import import_module

UNUSED = ("rich", "pygments")
"""With what they import, 5 MiB of each process."""
_LIBRARIES = {
    **dict.fromkeys(("node", "scheduler", "balancer"), ("structlog",)),
    **dict.fromkeys(("agent", "api", "mesos", "marathon", "blox"), ("structlog", "httpx")),
}
"""By program, those of its libraries that would load them."""


def import_libraries(arguments: Sequence[str]) -> None:
    """Import a program's libraries while ``UNUSED`` cannot be found. Afterwards it can be again."""
    hidden = [name for name in UNUSED if name not in sys.modules]
    sys.modules.update(dict.fromkeys(hidden))  # type: ignore[arg-type]
    try:
        for name in _LIBRARIES.get(arguments[0], ()) if arguments else ():
            import_module(name)
    finally:
        for name in hidden:
            del sys.modules[name]
