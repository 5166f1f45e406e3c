"""Run the same batch jobs and services through resource offers and shared state, on virtual time."""

import argparse
import gc
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import product
from pathlib import Path

from journal.collector import calm_the_collector
from scripts.omega.experiment import WAYS, Point, pooled, run
from scripts.omega.plot import plot
from scripts.omega.workload import DECISIONS_S, Scenario, title

HEADER = (
    f"{'':30}{' services ':-^61} {' batch jobs ':-^40}\n"
    f"{'':21}{'decision':>8} {'wait, s':>24}{'conflicts':>19}{'unplaced':>9}{'choices':>9} "
    f"{'wait, s':>21}{'conflicts':>10}{'unplaced':>9}{'on offer':>10}"
)


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 2 for bad input."""
    parser = argparse.ArgumentParser(prog="python -m scripts.omega", description=__doc__)
    parser.add_argument("--machines", type=_positive, default=5_000, help="simulated machines (5000)")
    parser.add_argument("--open", type=_positive, default=5, help="percent of them with free cores (5)")
    parser.add_argument("--seconds", type=_positive, default=150, help="measure the jobs of this time (150)")
    parser.add_argument("--seed", type=int, default=1, help="the first; chooses jobs and free room (1)")
    parser.add_argument("--seeds", type=_positive, default=3, help="how many seeds are pooled (3)")
    parser.add_argument(
        "--decisions",
        type=_positive,
        nargs="+",
        default=DECISIONS_S,
        metavar="SECONDS",
        help=f"the services' decision times ({' '.join(map(str, DECISIONS_S))})",
    )
    parser.add_argument("--plot", type=Path, help="write the picture to this SVG file")
    options = parser.parse_args(arguments)
    scenario = Scenario(
        machines=options.machines, open_part=options.open / 100, seconds=options.seconds, seed=options.seed
    )
    scenarios = [replace(scenario, seed=options.seed + number) for number in range(options.seeds)]
    print(f"{title(scenarios)}; in brackets, the range of the seeds\n{HEADER}")
    points = []
    for way, decision_s in product(WAYS, sorted(set(options.decisions))):
        runs = []
        for each in scenarios:
            runs.append(run(each, way, decision_s))
            gc.collect()
        points.append(pooled(runs))
        print(line(points[-1]), flush=True)
    print(f"Each line: {len(points[0].services.jobs)} services and {len(points[0].batch.jobs)} batch jobs")
    try:
        if options.plot:
            options.plot.write_text(plot(scenarios, points), encoding="utf-8")
    except OSError as error:
        print(f"omega: {options.plot}: {error.strerror}", file=sys.stderr)
        return 2
    return 0


def line(point: Point) -> str:
    def ranged(of: Callable[[Point], float], form: str) -> str:
        least, most = point.span(of)
        return f"{of(point):{form}}" + (f" ({least:{form}}-{most:{form}})" if len(point.runs) > 1 else "")

    services, batch = point.services, point.batch
    return (
        f"{point.way:21}{point.decision_s:6g} s {ranged(lambda it: it.services.wait_s, '.1f'):>24}"
        f"{ranged(lambda it: it.services.conflicts, '.0%'):>19}{services.unplaced:9}{services.choices:9.0f} "
        f"{ranged(lambda it: it.batch.wait_s, '.2f'):>21}{batch.conflicts:10.1%}{batch.unplaced:9}"
        f"{point.offered:10.0%}"
    )


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a whole number of at least 1, got {text}")
    return int(text)


if __name__ == "__main__":
    calm_the_collector()  # as the scheduler's own process does
    sys.exit(main())
