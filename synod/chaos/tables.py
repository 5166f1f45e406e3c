"""The HTML tables of the report page: checked rules, client workloads and injected faults."""

from collections.abc import Iterable, Mapping
from html import escape
from typing import Any

from synod.chaos.timeline import Timeline, WorkloadStats, percentile

WORKLOAD_DESCRIPTIONS = {
    "mixed": "every kind of condition and mutation, on a few keys",
    "register": "reads and conditional writes of single keys",
    "bank": "transfers between accounts",
    "lists": "appends to lists that only grow",
    "counters": "increments and decrements of bounded counters",
    "sets": "adds to and removes from sets",
    "leases": "grants and renews leases, then revokes them or lets them expire",
    "schedulers": "several schedulers claim cpu and ports of the same instances",
    "recipes": "takes locks, and repeats a fenced write after it has lost one",
    "transact-trio": "transfers, appends and scans through transact, by trio tasks that share a client",
    "transact-asyncio": "the same, by asyncio tasks",
    "transact-threads": "the same, by threads",
    "etcd": "transactions through etcd's API",
    "readers": "linearizable reads sent directly to each node, leader or not",
    "tails": "tails from random revisions, with and without filters",
}


def duration(seconds: float) -> str:
    return f"{seconds * 1000:.3g} ms" if seconds < 1 else f"{seconds:.3g} s"


def rules_table(rules: Mapping[str, int]) -> str:
    """Return an HTML list of the checked rules and their results."""
    items = [
        f"<li><b class='{'bad' if count else 'good'}'>{f'violated {count} times' if count else 'passed'}</b> "
        f"{escape(rule)}</li>"
        for rule, count in rules.items()
    ]
    return f"<ul class='rules'>{''.join(items)}</ul>" if items else ""


def kinds_table(timeline: Timeline) -> str:
    """Return an HTML table of operation counts and latencies by workload."""
    if not timeline.kinds:
        return ""
    names = ["clients", "accepted", "rejected", "unknown", "refused", "reads, tails, …", "median", "p99"]
    head = "<th>workload</th><th>operations</th>" + "".join(f"<th class='n'>{name}</th>" for name in names)
    rows = "".join(
        _kind(name, timeline.kinds[name]) for name in WORKLOAD_DESCRIPTIONS if name in timeline.kinds
    )
    return f"<h2>Clients</h2><table><tr>{head}</tr>{rows}</table>"


def _kind(name: str, kind: WorkloadStats) -> str:
    latencies = kind.latencies_s
    times = [duration(percentile(latencies, part)) if latencies else "" for part in (0.5, 0.99)]
    numbers = [f"{number:,}" for number in (len(kind.clients), *kind.outcomes.values(), kind.others)]
    cells = _cells([*numbers, *times])
    return f"<tr><td>{escape(name)}</td><td>{escape(WORKLOAD_DESCRIPTIONS[name])}</td>{cells}</tr>"


def faults_table(timeline: Timeline) -> str:
    rows = "".join(
        f"<tr>{_cells([f'{span.begin:.1f} s', f'{span.end - span.begin:.1f} s'])}"
        f"<td>{escape(span.what)}</td><td>{escape(span.text)}</td>"
        f"{_cells([duration(span.longest_stall_s)])}"
        f"{_cells(['' if span.recovered_after_s is None else duration(span.recovered_after_s)])}</tr>"
        for span in timeline.faults
    )
    numbers = "<th class='n'>start</th><th class='n'>duration</th>"
    answers = "<th class='n'>longest stall</th><th class='n'>recovery time</th>"
    head = f"<tr>{numbers}<th>kind</th><th>description</th>{answers}</tr>"
    note = (
        "<p class='note'>Stall: no offer was acknowledged. Recovery time: from the end of the fault to the"
        " next acknowledgement; an overlapping fault may still be active.</p>"
    )
    return f"<h2>Faults</h2>{note}<table>{head}{rows}</table>"


def facts(cells: Iterable[tuple[str, str]]) -> str:
    """Return the HTML for a row of (value, caption) figures."""
    shown = "".join(f"<div><b>{escape(value)}</b><span>{escape(name)}</span></div>" for value, name in cells)
    return f"<div class='facts'>{shown}</div>"


def _cells(numbers: Iterable[Any]) -> str:
    return "".join(f"<td class='n'>{escape(str(number))}</td>" for number in numbers)
