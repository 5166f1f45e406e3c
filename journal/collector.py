"""Tuning of Python's cyclic garbage collector."""

import gc

CALM = 50_000, 20, 100
"""Thresholds for ``gc.set_threshold``, much higher than Python's own, so that collections are rare."""
_is_frozen = False


def load_calmly() -> None:
    """Raise the GC thresholds at program start. Imported objects are never freed, yet Python would collect
    about a hundred times during imports, which takes a tenth of a short command's run time."""
    gc.set_threshold(*CALM)


def calm_the_collector() -> None:
    """Freeze the existing objects and raise the GC thresholds. Call it once startup is complete.

    A node, a scheduler and the API hold hundreds of thousands of objects and create almost no cycles, so a
    full collection only costs throughput and pauses requests.
    """
    global _is_frozen
    if _is_frozen:  # a node restarted in the same process: let the previous instance be collected
        gc.unfreeze()
    _is_frozen = True
    gc.collect()
    gc.freeze()
    gc.set_threshold(*CALM)
