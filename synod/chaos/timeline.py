"""Time series and statistics computed from a run's history, for the report's chart.

This module checks nothing: torn or malformed lines are skipped.
"""

import json
import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from itertools import pairwise
from pathlib import Path
from typing import Any

from journal.util.lazy import dataclass

BUCKETS_MAX = 400
PARTS = re.compile(r"-(setup|tail|direct).*")
"""Matches the suffix that is added to a client's name in the history for its setup, its tails and its reads
from a specific node."""
OUTCOMES = ("accepted", "rejected", "unknown", "refused")


@dataclass(slots=True)
class Bucket:
    """Statistics of the offers in one time interval, or of one workload."""

    outcomes: dict[str, int] = field(default_factory=lambda: dict.fromkeys(OUTCOMES, 0))
    latencies_s: list[float] = field(default_factory=list)
    """The latencies of accepted offers, sorted once all are collected."""


@dataclass(frozen=True, slots=True)
class Span:
    """An interval, such as a fault or a node state, in seconds from the start of the run."""

    begin: float
    end: float
    what: str
    text: str
    longest_stall_s: float = 0.0
    """The longest time within the interval without an acknowledged offer."""
    recovered_after_s: float | None = None
    """The time from the interval's end to the next acknowledged offer, or None if there was none."""


@dataclass(slots=True)
class WorkloadStats(Bucket):
    """Statistics of one workload's clients."""

    clients: set[str] = field(default_factory=set)
    others: int = 0
    """The number of reads, keep-alives and tails."""


@dataclass(slots=True)
class Timeline:
    seconds: float = 0.0
    bucket_s: float = 1.0
    buckets: list[Bucket] = field(default_factory=list)
    states: dict[str, list[Span]] = field(default_factory=dict)
    """Each node's states over time: its reported role, or down, paused or unreachable."""
    faults: list[Span] = field(default_factory=list)
    problems: list[Span] = field(default_factory=list)
    recoveries_s: list[float] = field(default_factory=list)
    rss: dict[str, list[tuple[float, int]]] = field(default_factory=dict)
    """Each node's resident memory, as (time, bytes) samples."""
    kinds: dict[str, WorkloadStats] = field(default_factory=dict)
    acknowledged_s: list[float] = field(default_factory=list)
    longest_gap_s: float = 0.0
    """The longest time without any acknowledged offer."""

    @property
    def latencies_s(self) -> list[float]:
        return sorted(latency for bucket in self.buckets for latency in bucket.latencies_s)


def percentile(ordered: Sequence[float], part: float) -> float:
    """Return the quantile ``part`` (a fraction below 1) of sorted values, or 0 if there are none."""
    return ordered[int(len(ordered) * part)] if ordered else 0.0


def read(folder: Path, clients: Mapping[str, str]) -> Timeline:
    """Build the timeline from a run's directory. ``clients`` maps each client to its workload."""
    return draw(_objects(folder / "history.jsonl"), _objects(folder / "samples.jsonl"), clients)


def draw(
    history: Iterable[Mapping[str, Any]],
    samples: Iterable[Mapping[str, Any]],
    clients: Mapping[str, str] | None = None,
) -> Timeline:
    events = [*history]
    timeline = Timeline()
    times = [event["t"] for event in events if event["event"] in ("invoke", "complete")]
    if not times:
        return timeline
    zero, last = min(times), max(times)
    timeline.seconds = max(1.0, (last - zero) / 1e9)
    timeline.bucket_s = max(0.5, timeline.seconds / BUCKETS_MAX)
    timeline.buckets = [Bucket() for _ in range(int(timeline.seconds / timeline.bucket_s) + 1)]
    _operations(timeline, events, zero, clients or {})
    _notes(timeline, events, zero)
    _states(timeline, samples, zero)
    return timeline


def _operations(
    timeline: Timeline, events: Iterable[Mapping[str, Any]], zero: int, clients: Mapping[str, str]
) -> None:
    pending: dict[tuple[str, int], Mapping[str, Any]] = {}
    acknowledged: list[int] = []
    for event in events:
        if event["event"] == "invoke":
            pending[(event["client"], event["op"])] = event
        elif event["event"] == "complete":
            invoked = pending.pop((event["client"], event["op"]), None)
            if invoked is None:
                continue
            bucket = timeline.buckets[int((event["t"] - zero) / 1e9 / timeline.bucket_s)]
            name = PARTS.sub("", event["client"])
            kind = (
                timeline.kinds.setdefault(clients[name], WorkloadStats())
                if name in clients
                else WorkloadStats()
            )
            kind.clients.add(name)
            if invoked["kind"] != "offer":
                kind.others += 1
                continue
            outcome = next((word for word in OUTCOMES if word in event), "unknown")
            bucket.outcomes[outcome] += 1
            kind.outcomes[outcome] += 1
            if outcome == "accepted":
                latency_s = (event["t"] - invoked["t"]) / 1e9
                bucket.latencies_s.append(latency_s)
                kind.latencies_s.append(latency_s)
                acknowledged.append(event["t"])
    timeline.acknowledged_s = sorted((at - zero) / 1e9 for at in acknowledged)
    gaps = (later - earlier for earlier, later in pairwise(timeline.acknowledged_s))
    timeline.longest_gap_s = max(gaps, default=0.0)
    for bucket in (*timeline.kinds.values(), *timeline.buckets):
        bucket.latencies_s.sort()


def _notes(timeline: Timeline, events: Iterable[Mapping[str, Any]], zero: int) -> None:
    begun: dict[int, Mapping[str, Any]] = {}
    for event in events:
        if event["event"] != "note":
            continue
        at = (event["t"] - zero) / 1e9
        if event.get("phase") == "begin":
            begun[event["number"]] = event
        elif event.get("phase") == "end" and event["number"] in begun:
            timeline.faults.append(_fault_span(timeline, begun.pop(event["number"]), at, zero))
        elif "problem" in event:
            timeline.problems.append(Span(at, at, "problem", event["problem"]))
        elif "recovery_s" in event:
            timeline.recoveries_s.append(event["recovery_s"])
    timeline.faults += [_fault_span(timeline, first, timeline.seconds, zero) for first in begun.values()]
    timeline.faults.sort(key=lambda span: span.begin)


def _fault_span(timeline: Timeline, first: Mapping[str, Any], end: float, zero: int) -> Span:
    begin = (first["t"] - zero) / 1e9
    times = timeline.acknowledged_s
    inside = times[bisect_left(times, begin) : bisect_right(times, end)]
    longest_stall_s = max(later - earlier for earlier, later in pairwise([begin, *inside, end]))
    after = bisect_right(times, end)
    recovered_after_s = times[after] - end if after < len(times) else None
    return Span(begin, end, first["fault"], first["text"], longest_stall_s, recovered_after_s)


def _states(timeline: Timeline, samples: Iterable[Mapping[str, Any]], zero: int) -> None:
    open_: dict[str, tuple[float, str, str]] = {}
    for sample in samples:
        at = (sample["t"] - zero) / 1e9
        for node in open_.keys() - sample["nodes"].keys():  # it was removed
            begin, state, ballot = open_.pop(node)
            timeline.states.setdefault(node, []).append(Span(begin, at, state, ballot))
        for node, facts in sample["nodes"].items():
            if rss := facts.get("rss", 0):
                timeline.rss.setdefault(node, []).append((at, rss))
            begin, state, ballot = open_.get(node, (at, "", ""))
            if (facts["state"], facts.get("ballot", ballot)) != (state, ballot):
                if state:
                    timeline.states.setdefault(node, []).append(Span(begin, at, state, ballot))
                open_[node] = (at, facts["state"], facts.get("ballot", ballot))
    for node, (begin, state, ballot) in open_.items():
        end = max(begin, timeline.seconds)
        timeline.states.setdefault(node, []).append(Span(begin, end, state, ballot))


def _objects(path: Path) -> Iterator[Mapping[str, Any]]:
    if not path.exists():
        return
    with path.open(encoding="utf-8") as lines:
        for line in lines:
            try:
                parsed = json.loads(line)
            except ValueError:
                continue
            if isinstance(parsed, dict) and "t" in parsed and "event" in parsed:
                yield parsed
