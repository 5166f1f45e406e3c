"""``make bench-compare``: compares the offer throughput of a change with that of its base source tree.

The speed of a machine that others use as well varies by a third within minutes, and a cluster is quicker when
it is new. So both trees have a cluster at the same time, and are measured in turns that take less than a
second. What counts is the ratio within each pair of turns: with sixty of them a tree comes to within 1 % of
itself, where medians of whole runs differ by 10 %.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from rich.console import Console
from rich.progress import track
from rich.table import Table

from journal.space import plain

ROOT = Path(__file__).parents[2]
SECONDS = {"lone": 0.3, "64": 0.3, "512": 0.5, "bulk": 1.0}
"""A turn takes so long."""
TURNS = 60


class Failed(Exception):
    """A side could not be measured; the text says why."""


class Side:
    """The process that has the cluster of one tree. It is that tree's own program, since modules move."""

    def __init__(self, tree: Path) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", str(tree / "scripts/bench/side.py")],
            cwd=tree,
            env={**os.environ, "PYTHONPATH": str(tree)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._tree = tree

    def hears(self) -> str:
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            raise Failed(f"the cluster of {self._tree} has ended early (see above)")
        return line.strip()

    def rate(self, case: str, seconds: float) -> float:
        assert self._process.stdin is not None
        print(case, seconds, file=self._process.stdin, flush=True)
        return float(self.hears())

    def close(self) -> None:
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.close()
        self._process.wait()
        self._process.stdout.close()


@contextmanager
def tree_of(against: str) -> Iterator[Path]:
    """Yield the source tree that ``against`` names: a folder, or a commit, which is checked out for as long.

    Raises ``Failed``.
    """
    if Path(against).is_dir():
        yield Path(against).resolve()
        return
    with tempfile.TemporaryDirectory(prefix="synod-compare-") as folder:
        tree = Path(folder) / "tree"
        git = ["git", "-C", str(ROOT), "worktree"]
        try:
            subprocess.run(
                [*git, "add", "--detach", str(tree), against], check=True, capture_output=True, text=True
            )
        except (OSError, subprocess.CalledProcessError) as error:
            why = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else error
            raise Failed(f"{against!r} is no folder, and no commit that can be checked out: {why}") from error
        try:
            if plain.IS_COMPILED:
                build = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
                subprocess.run(build, cwd=tree, check=True, stdout=subprocess.DEVNULL)
            yield tree
        finally:
            subprocess.run([*git, "remove", "--force", str(tree)], check=True)


def compare(before: Side, now: Side, case: str, turns: int) -> tuple[list[float], list[float]]:
    """Return the offers a second of both sides, turn by turn."""
    rates: tuple[list[float], list[float]] = [], []
    pairs = list(zip((before, now), rates, strict=True))
    for turn in range(-1, turns):
        for side, found in pairs if turn % 2 else reversed(pairs):
            rate = side.rate(case, SECONDS[case])
            if turn >= 0:  # the first one is to warm up
                found.append(rate)
    return rates


def parser() -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(
        prog="make bench-compare",
        description="Measure this source tree beside another one, in turns.",
        epilog="Example: make bench-compare WITH=HEAD~1 CASE=lone. Exit code 2: it could not be measured.",
    )
    made.add_argument("against", metavar="WITH", help="a commit, or a folder with the other source tree")
    made.add_argument("cases", metavar="CASE", nargs="*", help=f"of {', '.join(SECONDS)} (offers in flight)")
    made.add_argument("--turns", type=int, default=TURNS, help="pairs of turns for each case")
    made.add_argument("--json", action="store_true", help="print JSON in place of a table")
    return made


def main(arguments: Sequence[str] | None = None) -> int:
    made = parser()
    options = made.parse_args(arguments)
    cases = options.cases or list(SECONDS)
    if unknown := [case for case in cases if case not in SECONDS]:
        made.error(f"there is no case {unknown[0]!r}: choose of {', '.join(SECONDS)}")
    console = Console(stderr=options.json)
    table = Table("offers in flight", "before", "now", "ratio", "half of all turns")
    found: dict[str, dict[str, object]] = {}
    try:
        with ExitStack() as stack:
            trees = stack.enter_context(tree_of(options.against)), ROOT
            sides = []
            for tree in trees:  # one after the other, or both could choose the same free ports
                side = Side(tree)
                stack.callback(side.close)
                side.hears()
                sides.append(side)
            for case in track(cases, "measuring", console=console, transient=True):
                before, now = compare(sides[0], sides[1], case, options.turns)
                ratios = [new / old for old, new in zip(before, now, strict=True)]
                low, ratio, high = statistics.quantiles(ratios, n=4, method="inclusive")
                medians = statistics.median(before), statistics.median(now)
                table.add_row(
                    case, *(f"{m:,.0f}/s" for m in medians), f"{ratio:.3f}", f"{low:.2f} to {high:.2f}"
                )
                found[case] = {"before": before, "now": now, "ratio": round(ratio, 4)}
    except (Failed, subprocess.CalledProcessError) as error:
        console.print(f"bench-compare: {error}")
        return 2
    if options.json:
        print(json.dumps(found))
    else:
        console.print(table)
    return 0


if __name__ == "__main__":
    sys.exit(main())
