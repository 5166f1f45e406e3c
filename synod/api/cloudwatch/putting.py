"""PutMetricData. A call is checked in full before any of it is stored."""

from cluster.measure.buckets import FUTURE_S_MAX, NO_UNIT, PAST_S_MAX
from cluster.measure.model import Point
from cluster.measure.namespaces import INSIGHTS
from cluster.records.metrics import Metric
from synod.api.auth.limits import Shares
from synod.api.aws.arns import Arns
from synod.api.aws.errors import THROTTLED, ApiError, invalid
from synod.api.aws.parameters import acts_on
from synod.api.cloudwatch.forms import Json, combination, missing, read_metric
from synod.api.cloudwatch.store import Datum, put
from synod.api.core.calls import Api, Call

DATA_MAX = 1_000
"""Of one call."""
VALUES_MAX = 150
"""Of one datum."""
DATA_PER_S, DATA_BURST = 500, 5_000
"""Of one team, or else of one caller, in each API process."""
INFLIGHT_MAX = 1_000
NAME_BYTES_MAX = 2_048
"""Of a metric's namespace, name and dimensions together."""
MAGNITUDE_MAX = 2.0**360
"""CloudWatch's. No sum of such numbers overflows."""


@acts_on(
    "Namespace MetricData(MetricName Dimensions(Name Value) Timestamp Value Values Counts Unit"
    " StatisticValues(SampleCount Sum Minimum Maximum))",
    ignored={
        "MetricData.StorageResolution": "every metric is stored at high resolution",
        "StrictEntityValidation": "there are no entities",
    },
    refused="EntityMetricData",
)
async def put_metric_data(call: Call[Arns]) -> None:
    namespace, now = call.get("Namespace"), call.now()
    if call.get("EntityMetricData"):
        raise invalid("EntityMetricData is not supported; use MetricData.")
    check_namespace(namespace, "Namespace")
    if not call.get("MetricData"):
        raise missing("MetricData is required.")
    given = enumerate(call.limited("MetricData", DATA_MAX))
    data = [_datum(namespace, datum, f"MetricData[{index}].", now) for index, datum in given]
    shares, payer = call.api.local(_shares), call.api.teams.owner(namespace) or f"/{call.who.label}"
    if not shares.enter(payer, now, tokens=len(data)):
        raise ApiError(THROTTLED, f"Rate exceeded: a team can put at most {DATA_PER_S} data a second.")
    try:
        await put(call.api, namespace, data, now)
    finally:
        shares.leave(payer)


def check_namespace(namespace: str, where: str) -> None:
    if namespace.startswith("AWS/"):
        raise invalid(f"{where}: names that begin with AWS/ are reserved for Synod's own metrics.")
    if namespace == INSIGHTS:
        raise invalid(f"{where}: {INSIGHTS} is reserved for Synod's own metrics.")


def _shares(_api: Api) -> Shares:
    return Shares(DATA_PER_S, DATA_BURST, INFLIGHT_MAX)


def _datum(namespace: str, given: Json, where: str, now: float) -> Datum:
    metric = read_metric({**given, "Namespace": namespace}, where)
    check_names(metric, where)
    time = now if given.get("Timestamp") is None else given["Timestamp"]
    if time < now - PAST_S_MAX:
        raise invalid(f"{where}Timestamp must be at most two weeks in the past.")
    if time > now + FUTURE_S_MAX:
        raise invalid(f"{where}Timestamp must be at most two hours in the future.")
    if given.get("StorageResolution") not in (None, 1, 60):
        raise invalid(f"{where}StorageResolution: expected 1 or 60, got {given['StorageResolution']}.")
    return Datum(metric, given.get("Unit") or NO_UNIT, _point(given, where, time))


def check_names(metric: Metric, where: str) -> None:
    dimensions = [(f"{where}Dimensions", text) for pair in metric.dimensions.items() for text in pair]
    texts = [("Namespace", metric.namespace), (f"{where}MetricName", metric.name), *dimensions]
    for place, text in texts:
        if not text.strip() or not text.isprintable():
            raise invalid(f"{place}: expected printable text that is not only spaces, got {text[:60]!r}.")
    if sum(len(text.encode()) for _, text in texts) > NAME_BYTES_MAX:
        raise invalid(
            f"{where[:-1]}: namespace, name and dimensions can have at most {NAME_BYTES_MAX} bytes."
        )


def _point(given: Json, where: str, time: float) -> Point:
    forms = [name for name in ("Value", "Values", "StatisticValues") if given.get(name) not in (None, [])]
    if not forms:
        raise missing(f"{where[:-1]} needs one of Value, Values and StatisticValues.")
    if len(forms) > 1:
        raise combination(f"{where}{forms[0]} and {where}{forms[1]} cannot be given together.")
    if given.get("Counts") and len(given["Counts"]) != len(given.get("Values") or ()):
        raise invalid(f"{where}Counts must have one item for each of {where}Values.")
    if summary := given.get("StatisticValues"):
        numbers = (summary[name] for name in ("SampleCount", "Sum", "Minimum", "Maximum"))
        point = Point(time, *(in_range(each, f"{where}StatisticValues") for each in numbers))
        if point.samples <= 0:
            raise invalid(f"{where}StatisticValues.SampleCount must be greater than 0.")
        if point.minimum > point.maximum:
            raise invalid(f"{where}StatisticValues.Minimum is greater than its Maximum.")
        return point
    values = [in_range(value, where + forms[0]) for value in given.get("Values") or [given["Value"]]]
    if len(values) > VALUES_MAX:
        raise invalid(f"{where}Values can have at most {VALUES_MAX} items, not {len(values)}.")
    counts = [in_range(count, f"{where}Counts") for count in given.get("Counts") or [1] * len(values)]
    if min(counts) < 0 or not any(counts):
        raise invalid(f"{where}Counts must not be negative, nor all 0.")
    seen = [value for value, count in zip(values, counts, strict=True) if count]
    total = sum(value * count for value, count in zip(values, counts, strict=True))
    return Point(time, sum(counts), total, min(seen), max(seen))


def in_range(value: float, where: str) -> float:
    if abs(value) > MAGNITUDE_MAX:
        raise invalid(f"{where}: {value:g} is not between -2^360 and 2^360.")
    return float(value)
