"""Python's cycle collector, told what kind of program it is in."""

from __future__ import annotations

import gc

CALM = 50_000, 20, 100
"""From how many new objects on it looks at them, and how seldom at older ones."""
_is_calmed = False


def load_calmly() -> None:
    """Have the cycle collector look seldom from the start of a program on: what is imported stays, and Python
    looks through it a hundred times while it comes, which took a tenth of a short command."""
    gc.set_threshold(*CALM)


def calm_the_collector() -> None:
    """Have the cycle collector look at what changes, and seldom. For a program that has loaded what stays.

    A node, a scheduler and the API keep objects by the hundred thousand and make next to no cycles: a look
    at all of them is time taken from offers, and a pause in the middle of an answer.
    """
    global _is_calmed
    if _is_calmed:  # a node that runs again in the same process has left the one before behind
        gc.unfreeze()
    _is_calmed = True
    gc.collect()
    gc.freeze()
    gc.set_threshold(*CALM)
