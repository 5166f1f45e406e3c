"""The report page: a self-contained HTML file with the run's timeline as an SVG chart."""

import json
import math
from collections.abc import Iterable, Iterator, Sequence
from html import escape
from itertools import groupby
from pathlib import Path
from typing import Any

from journal.util.text import counted, plural
from synod.chaos import timeline as timelines
from synod.chaos.tables import duration, facts, faults_table, kinds_table, rules_table
from synod.chaos.timeline import OUTCOMES, Timeline, percentile

WIDTH = 1200
LEFT, RIGHT = 118, 16
PLOT = WIDTH - LEFT - RIGHT
COLOURS = {
    "accepted": "#2a7f62",
    "rejected": "#e0a526",
    "unknown": "#c2452d",
    "refused": "#7a6a8a",
    "leader": "#1f5fa8",
    "follower": "#b9cfe6",
    "candidate": "#e0a526",
    "learner": "#d5c7e6",
    "down": "#c2452d",
    "paused": "#8a8a8a",
    "unreachable": "#f1d3cb",
}
FAULT_COLOUR = "#b0563c"
NODE_COLOURS = ("#1f5fa8", "#2a7f62", "#c2452d", "#e0a526", "#7a6a8a", "#4c9bb5", "#8a8a8a")
SAMPLES_APART_S = 2.0
AXIS_STEPS_S = (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600, 36000)
LATENCIES = ((0.5, "median", "#2a7f62"), (0.95, "p95", "#e0a526"), (0.99, "p99", "#c2452d"))
STYLE = """
 body { font: 15px/1.5 system-ui, sans-serif; color: #1d2329; background: #fff; margin: 2rem auto;
   max-width: 1240px; padding: 0 1rem }
 h1 { font-size: 1.5rem; margin: 0 0 .3rem } h2 { font-size: 1.1rem; margin: 2rem 0 .4rem }
 .verdict { display: inline-block; padding: .15rem .7rem; border-radius: .3rem; color: #fff;
   font-weight: 600 }
 .pass { background: #2a7f62 } .fail { background: #c2452d }
 .facts { display: flex; flex-wrap: wrap; gap: .4rem 2.2rem; margin: 1rem 0 }
 .facts div { min-width: 7rem } .facts b { display: block; font-size: 1.35rem; font-weight: 600 }
 .facts span { color: #5a646e; font-size: .85rem }
 pre { background: #f5f6f7; padding: .8rem; overflow-x: auto; font-size: 13px; white-space: pre-wrap }
 table { border-collapse: collapse; font-size: 14px }
 td, th { padding: .15rem .9rem .15rem 0; text-align: left;
   vertical-align: top } th { color: #5a646e; font-weight: 500; border-bottom: 1px solid #d9dde1 }
 td.n, th.n { text-align: right; font-variant-numeric: tabular-nums } svg { width: 100%; height: auto }
 .good { color: #2a7f62; font-weight: 600 } .bad { color: #c2452d; font-weight: 600 }
 .rules { columns: 2 34rem; column-gap: 2.5rem; list-style: none; padding: 0; font-size: 14px }
 .rules li { break-inside: avoid; padding: .1rem 0 .1rem 3.4rem; text-indent: -3.4rem }
 .rules b { display: inline-block; min-width: 3rem; text-indent: 0 }
 .note { color: #5a646e; margin: .2rem 0 .6rem; font-size: .9rem }
 code { background: #f5f6f7; padding: .1rem .3rem }
"""


def write_page(folder: Path) -> Path:
    """Write ``report.html`` from a run's output files in ``folder``; return its path."""
    about = json.loads((folder / "run.json").read_text())
    path = folder / "report.html"
    path.write_text(page(about, timelines.read(folder, about["clients"])), encoding="utf-8")
    return path


def page(about: dict[str, Any], timeline: Timeline) -> str:
    """Return the HTML report of a chaos run; ``about`` is the content of its ``run.json``."""
    word, style = ("PASSED", "pass") if about["ok"] else (about.get("result", "FAILED"), "fail")
    parts = [
        "<!doctype html><html lang='en'><meta charset='utf-8'><title>",
        f"Synod chaos, seed {about['seed']}: {word.lower()}</title><style>{STYLE}</style>",
        f"<h1>Synod chaos <span class='verdict {style}'>{word}</span></h1>",
        f"<div>{counted(about['nodes'], 'node')}, seed {about['seed']},",
        f" {counted(about['rounds'], 'round')} of faults in ",
        f"{timeline.seconds:.0f} s. Reproduce: <code>{escape(about['again'])}</code></div>",
        _facts(about, timeline),
    ]
    if about["problems"]:
        parts.append("<h2>Failures</h2>")
        parts.extend(f"<pre>{escape(problem)}</pre>" for problem in about["problems"])
    parts += ["<h2>Timeline</h2>", picture(timeline), "<h2>Checks</h2>"]
    parts += [f"<pre>{escape(about['verdict'])}</pre>", rules_table(about.get("rules", {}))]
    parts += [kinds_table(timeline), faults_table(timeline), "</html>\n"]
    return "".join(parts)


def _figure(count: int, noun: str, rest: str = "") -> tuple[str, str]:
    return f"{count:,}", plural(count, noun) + rest


def _facts(about: dict[str, Any], timeline: Timeline) -> str:
    latencies = timeline.latencies_s
    counts = about["counts"]
    led = {(span.what, span.text) for spans in timeline.states.values() for span in spans}
    elections = max(0, len([1 for state, _ballot in led if state == "leader"]) - 1)
    return facts(
        [
            _figure(counts.get("offers", 0), "offer"),
            (f"{counts.get('accepted', 0):,}", "acknowledged"),
            (f"{counts.get('rejected', 0):,}", "rejected, each reason checked"),
            (f"{counts.get('unknown', 0):,}", "indeterminate"),
            _figure(counts.get("reads", 0), "read", " checked"),
            _figure(counts.get("transactions", 0), "transaction", " checked"),
            _figure(counts.get("keep-alives", 0), "keep-alive", " checked"),
            (duration(percentile(latencies, 0.5)), "median latency"),
            (duration(percentile(latencies, 0.99)), "p99 latency"),
            (f"{timeline.longest_gap_s:.1f} s", "longest time without an acknowledgement"),
            (f"{max(timeline.recoveries_s, default=0.0):.1f} s", "slowest recovery"),
            (f"{_peak_rss_mib(timeline):.0f} MiB", "peak node memory"),
            _figure(elections, "leader change"),
        ]
    )


def _peak_rss_mib(timeline: Timeline) -> float:
    return max((rss for samples in timeline.rss.values() for _, rss in samples), default=0) / 2**20


# -- the chart ----------------------------------------------------------------------


class _Picture:
    """An SVG chart under construction. Panels are added from top to bottom, and share the time axis."""

    def __init__(self, timeline: Timeline) -> None:
        self.timeline = timeline
        self.shapes: list[str] = []
        self.y = 8.0

    def x(self, seconds: float) -> float:
        return LEFT + PLOT * min(1.0, max(0.0, seconds / self.timeline.seconds))

    def text(
        self, x: float, y: float, words: str, *, anchor: str = "end", size: int = 12, fill: str = "#5a646e"
    ) -> None:
        self.shapes.append(
            f"<text x='{x:.1f}' y='{y:.1f}' text-anchor='{anchor}' font-size='{size}' fill='{fill}'>"
            f"{escape(words)}</text>"
        )

    def box(
        self, begin: float, end: float, y: float, height: float, fill: str, title: str, opacity: float = 1
    ) -> None:
        left, right = self.x(begin), self.x(end)
        self.shapes.append(
            f"<rect x='{left:.1f}' y='{y:.1f}' width='{max(1.2, right - left):.1f}' height='{height:.1f}' "
            f"fill='{fill}' fill-opacity='{opacity}'><title>{escape(title)}</title></rect>"
        )

    def line(self, x1: float, y1: float, x2: float, y2: float, stroke: str = "#e3e6e9") -> None:
        self.shapes.append(
            f"<line x1='{x1:.1f}' y1='{y1:.1f}' x2='{x2:.1f}' y2='{y2:.1f}' stroke='{stroke}'/>"
        )

    def shade(self, height: float) -> None:
        """Shade a panel's background during each fault."""
        for span in self.timeline.faults:
            self.box(span.begin, span.end, self.y, height, FAULT_COLOUR, span.text, 0.09)

    def scale(self, height: float, top: float) -> None:
        """Draw the grid of a panel whose values go from 0 to ``top``."""
        for part in (0.0, 0.5, 1.0):
            y = self.y + height - height * part
            self.line(LEFT, y, WIDTH - RIGHT, y)
            self.text(LEFT - 8, y + 4, f"{top * part:g}")

    def curve(self, points: Iterable[tuple[float, float]], stroke: str, width: float, title: str) -> None:
        """Draw a line through ``points``, given as (seconds, y)."""
        path = " ".join(f"{self.x(at):.1f},{y:.1f}" for at, y in points)
        self.shapes.append(
            f"<polyline points='{path}' fill='none' stroke='{stroke}' stroke-width='{width}'>"
            f"<title>{escape(title)}</title></polyline>"
        )

    def heading(self, words: str, legend: Sequence[tuple[str, str]] = ()) -> None:
        self.y += 20
        self.text(LEFT, self.y, words, anchor="start", size=14, fill="#1d2329")
        x = LEFT + 20.0 + 7.4 * len(words)
        for name, colour in legend:
            self.shapes.append(
                f"<rect x='{x:.1f}' y='{self.y - 10:.1f}' width='11' height='11' fill='{colour}'/>"
            )
            self.text(x + 16, self.y, name, anchor="start")
            x += 32 + 7.0 * len(name)
        self.y += 8


def picture(timeline: Timeline) -> str:
    """Return the timeline as an SVG element."""
    if not timeline.buckets:
        return "<p>Nothing was recorded.</p>"
    chart = _Picture(timeline)
    _throughput(chart)
    _latency(chart)
    _nodes(chart)
    _memory(chart)
    _faults(chart)
    _axis(chart)
    height = chart.y + 10
    body = "\n".join(chart.shapes)
    return (
        f"<svg viewBox='0 0 {WIDTH} {height:.0f}' xmlns='http://www.w3.org/2000/svg' role='img' "
        f"font-family='system-ui, sans-serif'><title>Timeline of the run</title>\n{body}\n</svg>"
    )


def _throughput(chart: _Picture) -> None:
    timeline, height = chart.timeline, 150.0
    chart.heading("Offers per second", [(name, COLOURS[name]) for name in OUTCOMES])
    chart.shade(height)
    rates = [sum(bucket.outcomes.values()) / timeline.bucket_s for bucket in timeline.buckets]
    top = _nice(max(rates, default=1.0))
    bottom = chart.y + height
    chart.scale(height, top)
    for number, bucket in enumerate(timeline.buckets):
        begin = number * timeline.bucket_s
        base = bottom
        for name in OUTCOMES:
            rate = bucket.outcomes[name] / timeline.bucket_s
            if rate:
                tall = height * rate / top
                base -= tall
                title = f"{begin:.1f} s: {rate:.0f} {name} per second"
                chart.box(begin, begin + timeline.bucket_s * 0.92, base, tall, COLOURS[name], title)
    chart.y = bottom + 6


def _latency(chart: _Picture) -> None:
    timeline, height = chart.timeline, 130.0
    chart.heading("Latency of acknowledged offers", [(name, colour) for _, name, colour in LATENCIES])
    chart.shade(height)
    bottom = chart.y + height
    low, high = -3.0, 1.3  # 1 ms to 20 s, on a log10 scale

    def y(seconds: float) -> float:
        place = (math.log10(max(1e-3, seconds)) - low) / (high - low)
        return bottom - height * min(1.0, max(0.0, place))

    for seconds in (0.001, 0.01, 0.1, 1.0, 10.0):
        chart.line(LEFT, y(seconds), WIDTH - RIGHT, y(seconds))
        chart.text(LEFT - 8, y(seconds) + 4, duration(seconds))
    for part, name, colour in LATENCIES:
        for run in _runs(timeline, part):
            chart.curve(((at, y(value)) for at, value in run), colour, 1.6, name)
            if len(run) == 1:
                at, value = run[0]
                chart.shapes.append(
                    f"<circle cx='{chart.x(at):.1f}' cy='{y(value):.1f}' r='1.6' fill='{colour}'/>"
                )
    chart.y = bottom + 6


def _runs(timeline: Timeline, part: float) -> Iterator[list[tuple[float, float]]]:
    """Yield the segments of a latency curve, which has gaps where no offer was acknowledged."""
    latencies = enumerate(bucket.latencies_s for bucket in timeline.buckets)
    for has_any, run in groupby(latencies, key=lambda each: bool(each[1])):
        if has_any:
            yield [((number + 0.5) * timeline.bucket_s, percentile(values, part)) for number, values in run]


def _nodes(chart: _Picture) -> None:
    timeline = chart.timeline
    seen = {span.what for spans in timeline.states.values() for span in spans}
    chart.heading("Nodes", [(name, colour) for name, colour in COLOURS.items() if name in seen])
    chart.shade(22.0 * len(timeline.states))
    for node, spans in sorted(timeline.states.items(), key=lambda item: int(item[0])):
        chart.text(LEFT - 8, chart.y + 15, f"node {node}")
        for span in spans:
            title = f"node {node}: {span.what}, ballot {span.text}, {span.begin:.1f} to {span.end:.1f} s"
            chart.box(span.begin, span.end, chart.y + 2, 17, COLOURS.get(span.what, "#ddd"), title)
        chart.y += 22


def _memory(chart: _Picture) -> None:
    timeline, height = chart.timeline, 70.0
    names = sorted(timeline.rss, key=int)
    if not names:
        return
    colours = {name: NODE_COLOURS[number % len(NODE_COLOURS)] for number, name in enumerate(names)}
    chart.heading("Memory, MiB", [(f"node {name}", colours[name]) for name in names])
    chart.shade(height)
    top = _nice(_peak_rss_mib(timeline))
    bottom = chart.y + height
    chart.scale(height, top)
    for name in names:
        for run in _segments(timeline.rss[name]):
            points = ((at, bottom - height * rss / 2**20 / top) for at, rss in run)
            chart.curve(points, colours[name], 1.4, f"node {name}")
    chart.y = bottom + 6


def _segments(samples: Sequence[tuple[float, int]]) -> list[list[tuple[float, int]]]:
    """Split memory samples into segments at the gaps in which the process was not running."""
    runs: list[list[tuple[float, int]]] = []
    for at, rss in samples:
        if not runs or at - runs[-1][-1][0] > SAMPLES_APART_S:
            runs.append([])
        runs[-1].append((at, rss))
    return runs


def _faults(chart: _Picture) -> None:
    timeline = chart.timeline
    chart.heading("Faults")
    kinds = sorted({span.what for span in timeline.faults})
    for kind in kinds:
        chart.text(LEFT - 8, chart.y + 13, kind)
        chart.line(LEFT, chart.y + 18, WIDTH - RIGHT, chart.y + 18, "#f0f2f3")
        for span in timeline.faults:
            if span.what == kind:
                title = f"{span.begin:.1f} to {span.end:.1f} s: {span.text}"
                chart.box(span.begin, span.end, chart.y + 3, 12, FAULT_COLOUR, title)
        chart.y += 18
    for span in timeline.problems:
        x = chart.x(span.begin)
        chart.shapes.append(
            f"<line x1='{x:.1f}' y1='20' x2='{x:.1f}' y2='{chart.y:.1f}' stroke='#c2452d' stroke-width='2' "
            f"stroke-dasharray='5 3'><title>{escape(span.text)}</title></line>"
        )


def _axis(chart: _Picture) -> None:
    step = next(step for step in AXIS_STEPS_S if chart.timeline.seconds / step <= 14)
    chart.y += 4
    chart.line(LEFT, chart.y, WIDTH - RIGHT, chart.y, "#9aa3ab")
    for number in range(int(chart.timeline.seconds / step) + 1):
        x = chart.x(number * step)
        chart.line(x, chart.y, x, chart.y + 5, "#9aa3ab")
        chart.text(x, chart.y + 19, f"{number * step} s", anchor="middle")
    chart.y += 24


def _nice(value: float) -> float:
    """Return a round number that is not below ``value``."""
    if value <= 0:
        return 1.0
    size = 10.0 ** math.floor(math.log10(value))
    return next(size * factor for factor in (1, 2, 2.5, 5, 10) if size * factor >= value)
