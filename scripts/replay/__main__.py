"""Replay a trace through the job scheduler, a naive twin and first in first out, and check the promises."""

import argparse
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from journal.collector import calm_the_collector
from scripts.replay import report, trace
from scripts.replay.naive import Fifo, Twin
from scripts.replay.plot import plot
from scripts.replay.real import Real
from scripts.replay.scenario import scenario_of
from scripts.replay.simulation import Broken, Policy, Simulation
from scripts.replay.watch import Watch


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 1 if a promise is broken, 2 for bad input."""
    parser = argparse.ArgumentParser(prog="python -m scripts.replay", description=__doc__)
    parser.add_argument(
        "trace", type=Path, help="a CSV file, gzipped or not: see docs/concepts/trace-replay.md"
    )
    parser.add_argument("--sample", type=_between(0, 1), default=0.02, help="fraction of the jobs (0.02)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the jobs, and machines for tasks (1)")
    parser.add_argument("--load", type=_between(0.1, 100), default=1.25, help="mean demand / capacity (1.25)")
    parser.add_argument("--scale", type=_between(0.1, 100), default=1.0, help="multiplies tasks' sizes (1)")
    parser.add_argument(
        "--short", type=_between(0, 1), default=0.0, help="fraction of tasks that take 16 ms (0)"
    )
    parser.add_argument("--plot", type=Path, help="write shares over time to this SVG file")
    options = parser.parse_args(arguments)
    try:
        arrays = trace.sample(trace.read(options.trace), options.sample, options.seed)
    except trace.TraceInvalid as error:
        print(f"replay: {error}", file=sys.stderr)
        return 2
    arrays = trace.shortened(arrays, options.short, options.seed)
    scenario = scenario_of(trace.scaled(arrays, options.scale), options.load)
    title = (
        f"{len({it.job for it in arrays}):,} jobs, {sum(len(it.durations_s) for it in arrays):,} tasks,"
        f" {len(scenario.teams):,} teams, {scenario.machines:,} machines"
        f" (sample {options.sample:g}, seed {options.seed}, load {options.load:g}, scale {options.scale:g},"
        f" short {options.short:g})"
    )
    print(f"{title}\n{report.CREDIT}\n", flush=True)
    ours, twin, fifo = (Simulation(scenario) for _ in range(3))
    real = Real(ours, options.seed)
    try:
        runs = {"Synod": _run(ours, real)}
        real.check_end()
    except Broken as error:
        print(f"BROKEN  {error}")
        return 1
    runs["naive twin"] = _run(twin, Twin(twin, options.seed))
    runs["first in first out"] = _run(fifo, Fifo(fifo, options.seed))
    print(*report.tables(runs), *report.cost(real, runs["Synod"]), "", sep="\n")
    promises = list(report.promises(runs["Synod"]))
    for is_kept, text in promises:
        print(f"{'ok    ' if is_kept else 'BROKEN'}  {text}")
    try:
        if options.plot:
            options.plot.write_text(plot(runs, title), encoding="utf-8")
    except OSError as error:
        print(f"replay: {options.plot}: {error.strerror}", file=sys.stderr)
        return 2
    return 0 if all(is_kept for is_kept, _ in promises) else 1


def _run(simulation: Simulation, policy: Policy) -> report.Run:
    watch = Watch(simulation)
    simulation.run(policy, watch)
    return report.Run(simulation, watch)


def _between(least: float, most: float) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not least <= float(text) <= most:
            raise argparse.ArgumentTypeError(f"expected a number from {least:g} to {most:g}, got {text}")
        return float(text)

    return number


if __name__ == "__main__":
    calm_the_collector()  # as the scheduler's own process does
    sys.exit(main())
