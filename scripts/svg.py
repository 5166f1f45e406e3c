"""The shapes from which the soak test and the scripts draw their plots, as SVG text."""

from collections.abc import Iterable
from html import escape

WIDTH = 1000
COLOURS = (
    "#1f5fa8",
    "#2a7f62",
    "#e0a526",
    "#7a6a8a",
    "#4c9bb5",
    "#8c564b",
    "#8a8a8a",
    "#d377b2",
    "#9aa52a",
    "#1d2329",
)
TEXT, GRID, MUTED = "#1d2329", "#e3e6e9", "#c9ced4"


def document(height: int, shapes: Iterable[str], width: int = WIDTH) -> str:
    """Return the text of a file with these shapes on white."""
    head = [
        f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' font-family='sans-serif'>",
        f"<rect width='{width}' height='{height}' fill='#fff'/>",
    ]
    return "\n".join([*head, *shapes, "</svg>\n"])


def label(x: float, y: float, words: str, *, anchor: str = "start", size: int = 12, fill: str = TEXT) -> str:
    return (
        f"<text x='{x:.0f}' y='{y:.0f}' text-anchor='{anchor}' font-size='{size}' fill='{fill}'>"
        f"{escape(words)}</text>"
    )


def heading(left: int, title: str, subtitle: str) -> list[str]:
    return [label(left, 24, title, size=17), label(left, 44, subtitle)]


def legend(x: int, y: int, name: str, colour: str) -> list[str]:
    return [f"<rect x='{x}' y='{y}' width='12' height='12' fill='{colour}'/>", label(x + 18, y + 10, name)]


def grid_line(left: int, y: float, width: int, value: str) -> list[str]:
    return [f"<path d='M{left} {y}h{width}' stroke='{GRID}'/>", label(left - 6, y + 4, value, anchor="end")]


def polyline(points: str, colour: str, width: float = 1.5) -> str:
    """Return a line through ``points``, which are written as ``x,y x,y``."""
    return f"<polyline points='{points}' fill='none' stroke='{colour}' stroke-width='{width}'/>"
