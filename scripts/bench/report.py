"""Benchmark output: a table, a line of JSON, and a plot of throughput against latency."""

from collections.abc import Sequence
from typing import Any

from rich.markup import escape
from rich.table import Table

from scripts.bench.results import Failure, Result
from scripts.svg import COLOURS, document, grid_line, heading, label, polyline

LOADS = {
    "client": "journal.client",
    "sync": "journal.sync",
    "aio": "journal.aio",
    "wire": "packed batches on one connection",
    "h2load": "unary gRPC from C, which does not decode responses",
    "grpcio": "gRPC's Python client",
    "grpc.aio": "the same under asyncio",
    "raw streams": "readers that do not decode values, and a grpcio writer",
}


def table(results: Sequence[Result], failures: Sequence[Failure], machine: dict[str, Any]) -> Table:
    found = Table(
        title="medians of alternating rounds on this machine, three synced nodes each",
        caption="load: of both sides, or Synod's / the peer's. "
        + "; ".join(f"{name}: {meaning}" for name, meaning in LOADS.items()),
    )
    for name in ("row", "what", "load", "TLS"):
        found.add_column(name)
    for name in ("Synod", "beside", "ratio", "goal"):
        found.add_column(name, justify="right")
    found.add_column("")
    for result in results:
        ours, peer = result.our_median, result.peer_median
        sign = "≥" if result.more_is_better else "≤"
        found.add_row(
            result.row,
            result.what,
            result.load,
            result.tls,
            f"{_number(ours)} {result.unit}",
            f"{_number(peer)} ({result.peer_name})" if peer is not None else "",
            f"{result.ratio:.2f}" if result.ratio is not None else "",
            f"{sign} {result.goal:g}" if result.goal is not None else "",
            {True: "reached", False: "[bold]missed[/bold]", None: ""}[result.reached],
        )
    for failure in failures:
        found.add_row(failure.row, escape(failure.reason), *[""] * 6, "[bold]failed[/bold]")
    found.add_section()
    for what, figure in _machine_rows(machine) if machine else ():
        found.add_row("machine", what, "", "", figure)
    return found


def _machine_rows(machine: dict[str, Any]) -> list[tuple[str, str]]:
    disk, echo = machine["synced_append"], machine["echo"]
    return [
        (f"append and sync {disk['bytes']} B", f"{disk['latency_ms']['p50']:.2f} ms"),
        ("bare gRPC stream echo, lone", f"{echo['stream_us'] / 1000:.2f} ms"),
        ("bare gRPC unary echo, 256 in flight", f"{echo['unary_per_s']:,.0f} calls/s"),
        (f"Python {machine['python']}, 10^6 rounds of a bare loop", f"{machine['python_loop_ms']:.0f} ms"),
        (
            "journal/space/plain.py",
            "compiled" if machine["is_compiled"] else "not compiled: offers cost more",
        ),
    ]


def _number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}"


WIDTH, HEIGHT, MARGIN = 720, 420, 64


def curves(series: dict[str, Sequence[tuple[int, float, float]]]) -> str:
    """Return an SVG: for each name (offers in flight, offers/s, p50 in ms), throughput against latency."""
    points = [point for curve in series.values() for point in curve]
    rate_max = max(rate for _, rate, _ in points) * 1.08
    latency_max = max(latency for _, _, latency in points) * 1.08
    width, height, bottom = WIDTH - 2 * MARGIN, HEIGHT - 2 * MARGIN, HEIGHT - MARGIN
    shapes = heading(
        MARGIN, "Throughput against latency", "p50 latency, ms. Beside each point: offers in flight"
    )
    shapes.append(label(WIDTH / 2, HEIGHT - 16, "committed offers a second", anchor="middle"))
    for part in (step / 5 for step in range(6)):
        shapes += grid_line(MARGIN, round(bottom - height * part), width, f"{latency_max * part:.1f}")
        shapes.append(label(MARGIN + width * part, bottom + 18, f"{rate_max * part:,.0f}", anchor="middle"))
    for (name, curve), colour in zip(series.items(), COLOURS, strict=False):
        placed = [
            (
                round(MARGIN + width * rate / rate_max),
                round(bottom - height * latency / latency_max),
                inflight,
            )
            for inflight, rate, latency in curve
        ]
        shapes.append(polyline(" ".join(f"{x},{y}" for x, y, _ in placed), colour))
        for x, y, inflight in placed:
            shapes.append(f"<circle cx='{x}' cy='{y}' r='3.5' fill='{colour}'/>")
            shapes.append(label(x + 6, y - 6, str(inflight), fill=colour))
        x, y, _ = placed[-1]
        shapes.append(label(x, y + 18, name, anchor="end", fill=colour))
    return document(HEIGHT, shapes, WIDTH)
