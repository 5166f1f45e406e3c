"""What a balancer and its HAProxy count, as metrics."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from journal.program.families import counter, counter_by, gauge, gauge_by

if TYPE_CHECKING:
    from prometheus_client import Metric

    from balancer.loop import Balancing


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
    yield counter_by(
        "synod_balancer_requests",
        "Requests or TCP connections since the last reload.",
        "group",
        running.requests,
    )
    yield counter_by("synod_balancer_errors", "5xx responses since the last reload.", "group", running.errors)
