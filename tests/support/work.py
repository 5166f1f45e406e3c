"""Counts work, so that no test has to measure time."""

import sys
from collections import Counter


def calls_during(work):
    """Return how many Python functions ``work`` calls."""
    events, before = Counter(), sys.getprofile()
    sys.setprofile(lambda _frame, event, _argument: events.update((event,)))
    try:
        work()
    finally:
        sys.setprofile(before)
    return events["call"]
