"""Metrics of a scheduler process."""

from collections.abc import Iterator

from prometheus_client import Metric

from cluster.controller.metrics import counts
from cluster.controller.runtime import Runtime
from cluster.reports.metrics import metrics_of as metrics_of_state
from journal.program.metric_families import counter, counter_by


def metrics_of(runtime: Runtime) -> Iterator[Metric]:
    decided = counts(runtime, "accepted").get("schedule", 0)
    yield counter(
        "synod_schedule_decisions", "Runs of schedules that were started, skipped or ended.", decided
    )

    def of(what: str) -> dict[str, int]:
        return {
            name: n for name, n in counts(runtime, what).items() if name in ("service", "queue", "schedule")
        }

    yield counter_by("synod_placements", "Tasks that a scheduler placed.", "scheduler", of("placed"))
    yield counter_by(
        "synod_placement_conflicts",
        "Offers of a scheduler that were rejected because of a conflict.",
        "scheduler",
        of("rejected"),
    )
    yield counter_by(
        "synod_placement_unanswered",
        "Offers of a scheduler that the journal did not answer.",
        "scheduler",
        of("unanswered"),
    )
    yield from metrics_of_state(runtime.feed.state)
