"""AWS's rules for a batch of PutLogEvents. PURE."""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence
from typing import Any

from cluster.records.logs import DAY_MS
from synod.api.aws.errors import invalid

EVENTS_MAX = 10_000
BATCH_BYTES_MAX = 1 << 20
EVENT_COST_BYTES = 26
AGE_MS_MAX = 14 * DAY_MS
AHEAD_MS_MAX = 2 * 3600 * 1000
SPAN_MS_MAX = DAY_MS


def admit(
    given: Sequence[Mapping[str, Any]], now_ms: int, retention_days: int | None
) -> tuple[list[tuple[int, bytes]], dict[str, int]]:
    """Return the events to store, and ``rejectedLogEventsInfo`` for the others. Raises ``ApiError``."""
    if not 1 <= len(given) <= EVENTS_MAX:
        raise invalid(f"logEvents must have 1 to {EVENTS_MAX} events, not {len(given)}.")
    events = [(int(event["timestamp"]), event["message"].encode("utf-8", "replace")) for event in given]
    if (size := sum(len(data) + EVENT_COST_BYTES for _, data in events)) > BATCH_BYTES_MAX:
        raise invalid(f"Upload too large: {size} bytes exceeds limit of {BATCH_BYTES_MAX}")
    times = [at_ms for at_ms, _ in events]
    if times != sorted(times):
        raise invalid("Log events in a single PutLogEvents request must be in chronological order.")
    too_old = bisect_left(times, now_ms - AGE_MS_MAX)
    expired = bisect_left(times, now_ms - retention_days * DAY_MS) if retention_days else 0
    too_new = bisect_right(times, now_ms + AHEAD_MS_MAX)
    accepted = events[max(too_old, expired) : too_new]
    if accepted and accepted[-1][0] - accepted[0][0] > SPAN_MS_MAX:
        raise invalid(
            "The batch of log events in a single PutLogEvents request cannot span more than 24 hours."
        )
    ends = {"tooOldLogEventEndIndex": too_old, "expiredLogEventEndIndex": expired}
    rejected = {name: index for name, index in ends.items() if index}
    return accepted, rejected | ({"tooNewLogEventStartIndex": too_new} if too_new < len(events) else {})
