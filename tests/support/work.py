"""Counts work, so that no test has to measure time."""

import gc
import sys
from collections import Counter


def calls_during(work):
    """Return how many Python functions ``work`` calls."""
    events, before = Counter(), sys.getprofile()
    gc.collect(0)  # or finalizers of earlier tests' garbage may be counted
    sys.setprofile(lambda _frame, event, _argument: events.update((event,)))
    try:
        work()
    finally:
        sys.setprofile(before)
    return events["call"]
