"""Prometheus metrics of an API process: the requests that it served, and the state of the clusters."""

from collections.abc import Iterator

from prometheus_client.core import HistogramMetricFamily
lazy from prometheus_client import Metric

from cluster.reports.metrics import metrics_of as metrics_of_state
from journal.program.metric_families import add, gauge
lazy from synod.api.core.app import App
lazy from synod.api.stream.route import Stream


def metrics_of(app: App, stream: Stream) -> Iterator[Metric]:
    """Yield how requests went, and how the clusters are."""
    family = HistogramMetricFamily(
        "synod_api_request_seconds",
        "How long requests of the API took, by service, operation and result (OK, or the error's code).",
        labels=("service", "operation", "result"),
    )
    for labels, served in sorted(app.served.items()):
        add(family, labels, served)
    yield family
    yield gauge("synod_api_requests_pending", "Requests that are being served.", app.inflight)
    yield gauge("synod_api_event_readers", "Readers of the event stream.", stream.readers)
    yield from metrics_of_state(app.api.live.state)
