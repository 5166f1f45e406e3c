"""The delivery of events, as metrics."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from prometheus_client import Metric

from journal.program.families import counter_by, gauge


def metrics_of(backlog: int, attempts: Mapping[str, int]) -> Iterator[Metric]:
    yield gauge("synod_api_event_backlog", "Events that wait for a target of a rule.", backlog)
    yield counter_by(
        "synod_api_event_attempts",
        "Attempts to deliver an event to a target, by result (delivered, retried, dead).",
        "result",
        attempts,
    )
