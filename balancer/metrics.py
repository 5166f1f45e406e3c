"""Metrics of a balancer and its HAProxy."""

from collections.abc import Iterator

lazy from prometheus_client import Metric

from journal.program.metric_families import counter, counter_by, counter_table, gauge, gauge_by
lazy from balancer.loop import Balancing


def metrics_of(balancing: Balancing) -> Iterator[Metric]:
    """Yield what was seen in the last round."""
    running = balancing.running
    slots = running.slots.items()
    yield gauge(
        "synod_balancer_troubles", "Errors that keep something from being served.", len(balancing.troubles)
    )
    yield counter("synod_balancer_reloads", "Starts and reloads of HAProxy.", balancing.reloads)
    up = {group: sum(slot.is_up for slot in of) for group, of in slots}
    yield gauge_by("synod_balancer_targets_up", "Targets that receive requests.", "group", up)
    down = {group: sum(slot.is_open and not slot.is_up for slot in of) for group, of in slots}
    yield gauge_by("synod_balancer_targets_down", "Targets that were up and are now failing.", "group", down)
    sessions = {group: sum(slot.sessions for slot in of) for group, of in slots}
    yield gauge_by("synod_balancer_in_flight", "Requests or TCP connections in progress.", "group", sessions)
    totals, latencies = balancing.meter.totals.items(), balancing.meter.latencies.items()
    requests = {group: counts.requests for group, counts in totals}
    yield counter_by("synod_balancer_requests", "Requests or TCP connections.", "group", requests)
    errors = {group: counts.target_5xx + counts.own_5xx for group, counts in totals}
    yield counter_by("synod_balancer_errors", "5xx responses, of targets and its own.", "group", errors)
    codes: dict[tuple[str, ...], float]
    codes = {(group, f"{code}xx"): counts[code - 1] for group, counts in totals for code in range(2, 6)}
    yield counter_table("synod_balancer_responses", "Responses of targets.", ("group", "code"), codes)
    timed = {group: responses for group, (responses, _) in latencies}
    yield counter_by("synod_balancer_timed_responses", "Responses whose latency is counted.", "group", timed)
    waited = {group: seconds for group, (_, seconds) in latencies}
    yield counter_by("synod_balancer_latency_seconds", "Time until targets' headers came.", "group", waited)
