"""Scale a service by CPU under several loads, on virtual time: Synod's decider beside a model of ECS."""

import argparse
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import fmean

from scripts.scaling.loads import PATTERNS
from scripts.scaling.plot import plot
from scripts.scaling.scalers import TARGET, Ecs, Scaler, Synod
from scripts.scaling.simulation import START_S, Run, simulate

SCALERS: dict[str, Callable[[], Scaler]] = {
    "Synod": Synod,
    "ECS": partial(Ecs, 60),
    "ECS, 20 s metrics": partial(Ecs, 20),
}
HEADER = "| load | scaler | task-minutes | minutes overloaded | changes |\n|---|---|---|---|---|"


def main(arguments: Sequence[str] | None = None) -> int:
    """Return 2 for bad input."""
    parser = argparse.ArgumentParser(prog="python -m scripts.scaling", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first; chooses the noise (1)")
    parser.add_argument("--seeds", type=int, default=3, help="how many seeds are averaged (3)")
    parser.add_argument("--start", type=int, default=START_S, help=f"seconds until a task serves ({START_S})")
    parser.add_argument("--plot", type=Path, help="write the picture of the first seed to this SVG file")
    options = parser.parse_args(arguments)
    if options.seeds < 1 or options.start < 0:
        parser.error("--seeds must be at least 1, and --start at least 0")
    subtitle = f"Simulated: a CPU target of {TARGET}%, and tasks that take {options.start} s to start"
    print(f"{subtitle}; means of {options.seeds} seeds\n\n{HEADER}")
    first: dict[str, dict[str, Run]] = {}
    for pattern in PATTERNS:
        loads = [list(pattern.load(options.seed + number)) for number in range(options.seeds)]
        for name, make in SCALERS.items():
            runs = [simulate(make(), load, options.start) for load in loads]
            first.setdefault(pattern.name, {})[name] = runs[0]
            print(line(pattern.name, name, runs), flush=True)
    try:
        if options.plot:
            options.plot.write_text(plot(first, subtitle), encoding="utf-8")
    except OSError as error:
        print(f"scaling: {options.plot}: {error.strerror}", file=sys.stderr)
        return 2
    return 0


def line(load: str, scaler: str, runs: Sequence[Run]) -> str:
    used, overloaded = fmean(it.task_minutes for it in runs), fmean(it.overloaded_minutes for it in runs)
    changes = fmean(len(it.changes) for it in runs)
    return f"| {load} | {scaler} | {used:,.0f} | {overloaded:.1f} | {changes:.0f} |"


if __name__ == "__main__":
    sys.exit(main())
