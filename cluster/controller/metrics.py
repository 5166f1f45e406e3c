"""Metrics of a process's controllers: activity counters and failing keys."""

from collections.abc import Iterator
from itertools import islice

from prometheus_client import Metric

from cluster.controller.runtime import Runtime, shown
from journal.program.metric_families import counter_by, gauge_by, gauge_table

ERRORS_MAX = 20
"""Listed for each controller."""
ERROR_CHARACTERS_MAX = 200


def counts(runtime: Runtime, what: str) -> dict[str, int]:
    """Return one of ``Worker.counts``, by controller."""
    return {worker.controller.name: worker.counts[what] for worker in runtime.workers}


def metrics_of(runtime: Runtime) -> Iterator[Metric]:
    reconciles, accepted = counts(runtime, "reconciles"), counts(runtime, "accepted")
    yield counter_by("synod_controller_reconciles", "Keys that it reconciled.", "controller", reconciles)
    yield counter_by("synod_controller_offers_accepted", "Its accepted offers.", "controller", accepted)
    rejected = counts(runtime, "rejected")
    yield counter_by("synod_controller_offers_rejected", "Its rejected offers.", "controller", rejected)
    failing = {worker.controller.name: worker.failing(public=True) for worker in runtime.workers}
    yield gauge_by(
        "synod_controller_failing_keys",
        "Keys of a controller that are denied, raise an error or keep conflicting.",
        "controller",
        {name: len(errors) for name, errors in failing.items()},
    )
    yield gauge_table(
        "synod_controller_error",
        "Always 1; the labels name a failing key and its error. At most 20 for each controller.",
        ("controller", "key", "error"),
        {
            (name, shown(key), error[:ERROR_CHARACTERS_MAX]): 1
            for name, errors in failing.items()
            for key, error in islice(errors, ERRORS_MAX)
        },
    )
