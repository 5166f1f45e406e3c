"""``make bench-check``: a performance regression check that counts bytecode instructions per offer.

Three complete nodes run in one thread on virtual time, in memory, from one seed, and every bytecode
instruction of the journal's own code is counted. For a given Python version the count is independent of the
machine and its load. ``costs.json`` holds the baseline; the check fails if an offer's cost grows by more
than ``SLACK``. C code (LevelDB, msgpack, gRPC) and waiting are not measured: see ``make bench``. Neither are
the modules that ``setup.py`` has compiled, so there are baselines for both forms.
"""

import argparse
import json
import logging
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import structlog
from rich.console import Console
from rich.table import Table

from journal.offers import Offer, Put
from journal.space import plain
from synod.testing.sim import determinism
from tests.journal.node.cluster import Cluster, running, submit

ROOT = Path(__file__).parents[2]
COSTS = Path(__file__).with_name("costs.json")
SLACK = 0.05
"""The fraction by which the instructions per offer may exceed the baseline."""

CASES = {"lone": (1, 150), "hundred": (100, 10)}
"""The workloads that are measured, by name: (offers per batch, number of sequential batches)."""


@contextmanager
def counted(counts: Counter[str]) -> Iterator[None]:
    """Count the instructions of the journal's code, by module."""
    journal = str(ROOT / "journal")

    def instruction(frame: FrameType, event: str, _argument: Any) -> Any:
        if event == "opcode":
            counts[frame.f_code.co_filename] += 1
        return instruction

    def call(frame: FrameType, _event: str, _argument: Any) -> Any:
        if not frame.f_code.co_filename.startswith(journal):
            return None
        frame.f_trace_opcodes = True
        frame.f_trace_lines = False
        return instruction

    before = sys.gettrace()
    sys.settrace(call)
    try:
        yield
    finally:
        sys.settrace(before)


async def _offer(cluster: Cluster, together: int, batches: int) -> None:
    leader = await cluster.leader()
    at = leader.space.revision
    for number in range(batches):
        offers = [
            Offer((Put(b"cost/%d" % index, bytes(256)),), reads=(b"cost/%d" % index,), at=at)
            for index in range(together)
        ]
        verdicts = await submit(leader, *offers, client=b"bench-check", first=1 + number * together)
        assert all(isinstance(verdict, int) for verdict in verdicts), verdicts
        at = leader.space.revision


def measure(together: int, batches: int) -> dict[str, float]:
    """Return the bytecode instructions per offer by module, summed over three nodes, for ``batches`` batches
    of ``together`` offers."""
    counts: Counter[str] = Counter()

    async def main() -> None:
        async with running(3) as cluster:
            await _offer(cluster, together, 3)  # warm-up, to exclude one-time costs
            with counted(counts):
                await _offer(cluster, together, batches)

    determinism.run(1, main)
    offers = together * batches
    costs = {str(Path(name).relative_to(ROOT)): round(count / offers, 1) for name, count in counts.items()}
    return dict(sorted(costs.items(), key=lambda item: -item[1]))


def show(console: Console, case: str, now: dict[str, float], before: dict[str, float]) -> None:
    table = Table(title=f"{case}: instructions an offer, three nodes together")
    for name in ("module", "before", "now"):
        table.add_column(name, justify="left" if name == "module" else "right")
    for module in sorted(now.keys() | before.keys(), key=lambda name: -now.get(name, 0.0))[:15]:
        table.add_row(module, f"{before.get(module, 0.0):,.0f}", f"{now.get(module, 0.0):,.0f}")
    table.add_section()
    table.add_row("in all", f"{sum(before.values()):,.0f}", f"{sum(now.values()):,.0f}")
    console.print(table)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="make bench-check",
        description="Count the bytecode instructions per offer, and compare them with the baseline.",
        epilog="Exit code 0: within the baseline; 1: regression; 2: no baseline for this Python version.",
    )
    parser.add_argument("--keep", action="store_true", help="save the counts in costs.json as the baseline")
    parser.add_argument("--json", action="store_true", help="print JSON in place of tables")
    options = parser.parse_args(arguments)
    console = Console(stderr=options.json)
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    version = f"{sys.version_info.major}.{sys.version_info.minor}{', compiled' if plain.IS_COMPILED else ''}"
    saved: dict[str, dict[str, dict[str, float]]] = json.loads(COSTS.read_text()) if COSTS.exists() else {}
    now = {case: measure(*size) for case, size in CASES.items()}
    if options.json:
        print(json.dumps({"python": version, "now": now, "kept": saved.get(version)}))
    if options.keep:
        COSTS.write_text(json.dumps({**saved, version: now}, indent=1, sort_keys=True) + "\n")
        console.print(f"saved the baseline for Python {version}")
        return 0
    if version not in saved:
        console.print(f"bench-check: no baseline for Python {version}; ARGS=--keep saves one")
        return 2
    regressed = []
    for case, costs in now.items():
        before = saved[version].get(case, {})
        if not options.json:
            show(console, case, costs, before)
        if sum(costs.values()) > sum(before.values()) * (1 + SLACK):
            regressed.append(case)
    if regressed:
        console.print(f"cost rose by over {SLACK:.0%}: {', '.join(regressed)}. To accept that: ARGS=--keep")
    return 1 if regressed else 0


if __name__ == "__main__":
    sys.exit(main())
