"""Constructors of Prometheus metric families, and the ``/metrics`` page, for all processes.

A metric's name is ``synod_``, then the quantity, then its unit. Counters add ``_total``.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from journal.http import Page, Reply, Request
from journal.status import Histogram


class _Collected(Collector):
    def __init__(self, collect: Callable[[], Iterable[Metric]]) -> None:
        self._collect = collect

    def collect(self) -> Iterable[Metric]:
        return self._collect()


def page(collect: Callable[[], Iterable[Metric]]) -> Page:
    """Return the ``/metrics`` page: ``collect``'s metrics at each scrape, plus process and GC metrics."""
    registry = CollectorRegistry()
    registry.register(_Collected(collect))
    ProcessCollector(registry=registry)
    GCCollector(registry=registry)

    def metrics(request: Request) -> Reply:
        encode, content_type = choose_encoder(request.headers.get("accept", ""))
        return Reply(encode(registry), content_type=content_type)

    return metrics


def gauge(name: str, help: str, value: float) -> Metric:
    return GaugeMetricFamily(name, help, value=value)


def gauge_by(name: str, help: str, label: str, values: Mapping[str, float]) -> Metric:
    """Return a gauge with one label; ``values`` is keyed by the label's value."""
    return gauge_table(name, help, (label,), {(key,): value for key, value in values.items()})


def gauge_table(
    name: str, help: str, labels: Sequence[str], values: Mapping[tuple[str, ...], float]
) -> Metric:
    """Return a gauge with several labels; ``values`` is keyed by their values, in order."""
    family = GaugeMetricFamily(name, help, labels=labels)
    for key, value in sorted(values.items()):
        family.add_metric(key, value)
    return family


def counter(name: str, help: str, value: float) -> Metric:
    return CounterMetricFamily(name, help, value=value)


def counter_by(name: str, help: str, label: str, values: Mapping[str, float]) -> Metric:
    return counter_table(name, help, (label,), {(key,): value for key, value in values.items()})


def counter_table(
    name: str, help: str, labels: Sequence[str], values: Mapping[tuple[str, ...], float]
) -> Metric:
    family = CounterMetricFamily(name, help, labels=labels)
    for key, value in sorted(values.items()):
        family.add_metric(key, value)
    return family


def histogram(name: str, help: str, values: Histogram) -> Metric:
    family = HistogramMetricFamily(name, help, labels=[])
    add(family, [], values)
    return family


def add(family: HistogramMetricFamily, labels: Sequence[str], values: Histogram) -> None:
    """Add the histogram ``values`` to ``family``, as the series with the label values ``labels``."""
    name: Callable[[float], str] = floatToGoString
    buckets = [(name(bound), count) for bound, count in values.cumulative()]
    family.add_metric(labels, buckets, values.total)
