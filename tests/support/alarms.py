"""Alarms for tests."""

from cluster.records.alarms import Alarm, Comparison
from cluster.records.metrics import Metric, MetricQuery

ERRORS = Metric(namespace="shop", name="errors")


def alarm(name="busy", *, period_s=60, **fields):
    """Return one that fires above 1."""
    query = MetricQuery(id="m1", metric=ERRORS, stat="Sum", period_s=period_s)
    return Alarm(
        name=name, **{"queries": (query,), "comparison": Comparison.ABOVE, "threshold": 1.0, **fields}
    )
