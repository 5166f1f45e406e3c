"""Simulate whole clusters, and judge them by what their machines ran."""

import argparse
import multiprocessing
import os
import sys
from collections import Counter
from functools import partial

from synod.api.aws.model import load
from synod.server.services import SERVICES
from tests.sim_cluster import faults, work
from tests.sim_cluster.planted import BUGS
from tests.sim_cluster.run import Options, simulate


def parse():
    parser = argparse.ArgumentParser(prog="python -m tests.sim_cluster", description=__doc__)
    parser.add_argument("--seed", type=int, help="run this seed alone, and print its events")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    parser.add_argument(
        "--work", nargs="+", choices=work.KINDS, default=work.KINDS, help="use only these workloads"
    )
    parser.add_argument("--faults", nargs="*", choices=faults.KINDS, default=faults.KINDS, help="likewise")
    parser.add_argument("--plant", choices=BUGS, help="run with this bug until it is caught")
    parser.add_argument("--trace", action="store_true", help="add the programs' logs to the events")
    return parser.parse_args()


def main():
    given = parse()
    seeds = range(given.first, given.first + given.runs) if given.seed is None else [given.seed]
    awaited = BUGS[given.plant].rule if given.plant else ""
    runs = [Options(seed, tuple(given.work), tuple(given.faults), given.trace, awaited) for seed in seeds]
    run = partial(simulate, plant=BUGS[given.plant].plant) if given.plant else simulate
    rules, counts, done, failed = Counter(), Counter(), 0, 0
    for service in SERVICES:  # once, and not in every run
        load(service.name, service.version)
    with multiprocessing.get_context("fork").Pool(given.jobs, maxtasksperchild=1) as pool:
        for result in pool.imap_unordered(run, runs):
            if given.seed is not None:
                print(*result.story, sep="\n")
            for rule, what in result.violations.items():
                print(f"seed {result.options.seed}: {rule}: {what}", flush=True)
            failed += bool(result.violations)
            rules.update(result.violations.keys())
            counts.update({"virtual minutes": result.virtual_s / 60, "CPU s": result.cpu_s, **result.counts})
            done += 1
            if not done % 25:
                print(f"{done} of {len(runs)}", file=sys.stderr, flush=True)
            if awaited in result.violations:
                break
    seen = ", ".join(f"{count:.0f} {name}" for name, count in (counts + rules).items())
    print(f"{done} runs, {failed} failed: {seen}")
    return bool(failed)


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of a set of strings is part of a run
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": "0"})
    sys.exit(main())
