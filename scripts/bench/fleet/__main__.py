"""The command line. Each fleet is measured by a process in namespaces of its own."""

import argparse
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import trio

from cluster.feed import share
from journal.client import connect
from schedulers.losses import GRACE_S_DEFAULT
from scripts.bench.compare import Failed, tree_of
from scripts.bench.enclosure import enter, measure_inside
from scripts.bench.fleet.fleet import Fleet
from scripts.bench.fleet.scenes import COMMANDS, Scenes

FLEETS = ("30-real", "100", "1000", "5000")
TASKS_OF_REAL, TASKS_A_MACHINE = 1_000, 2
FAULTS = {"leader": "leader killed", "follower": "follower killed", "reconnect": "all nodes killed"}
ROWS = {
    "tasks": "{tasks:,.0f}",
    "idle leader, of a core": "{leader:.1%}",
    "… without any machine": "{leader_alone:.1%}",
    "… more for each machine": "{leader_each:.4%}",
    "idle follower, the busier one": "{follower:.1%}",
    "idle control plane, more for each machine": "{all_each:.4%}",
    "start all tasks": "{start_s:.0f} s",
    "… control plane's CPU time for each": "{task_ms:.0f} ms",
    "largest process of the control plane": "{mib:,.0f} MiB",
    "ListTasks; against one machine": "{ListTasks_ms:.1f} ms; {ListTasks:.2f}",
    "DescribeTasks; against one machine": "{DescribeTasks_ms:.1f} ms; {DescribeTasks:.2f}",
    **{f"`synod {command}`": f"{{{command}:.1f}} s" for command in COMMANDS},
    **{
        f"{title}: {figures}": form.replace("{", f"{{{scene}_")
        for scene, title in FAULTS.items()
        for figures, form in (
            ("first write; agents back", "{write_s:.1f} s; {whole_s:.0f} s"),
            ("leases lost; tasks stopped", "{leases:,.0f}; {stopped:,.0f}"),
        )
    },
    "… return once a node listens; handshakes alone": "{return_s:.1f} s; {handshakes_s:.1f} s",
    "… their ratio (goal: at most 2); leases lost (goal: 0)": "{return_ratio:.2f}; {reconnect_leases:,.0f}",
    "zone lost: all replaced; other tasks stopped": "{zone_s:.0f} s; {zone_stopped:,.0f}",
}


async def inside(options: argparse.Namespace) -> dict[str, float]:
    size, _, real = options.fleets[0].partition("-")
    fleet = await trio.to_thread.run_sync(
        lambda: Fleet(options.inside, int(size), is_real=bool(real), grace_s=options.grace, tree=options.tree)
    )
    tasks = options.tasks or (TASKS_OF_REAL if real else max(10, TASKS_A_MACHINE * fleet.machines))
    async with connect(fleet.cluster.endpoints, **fleet.cluster.terms) as journal, share(journal) as feed:
        scenes = Scenes(fleet, journal, feed, tasks, options.idle)
        if options.return_only:
            await scenes.join()
            await scenes.reconnect_all()
            return scenes.figures
        await scenes.join_and_idle()
        if not options.tree:
            await scenes.start_tasks()
            await scenes.ask_the_api()
            await scenes.run_commands()
            await scenes.kill_a_node("leader")
            await scenes.kill_a_node("follower")
            await scenes.reconnect_all()
            await scenes.lose_a_zone()
    return scenes.figures


def _measure(fleet: str, options: argparse.Namespace, *more: str) -> dict[str, float]:
    print(f"measuring {fleet}", *more, file=sys.stderr)
    passed_on = (f"--{name}={getattr(options, name)}" for name in ("idle", "grace", "tasks"))
    return measure_inside("scripts.bench.fleet", fleet, *passed_on, *more)


def _cell(form: str, figures: dict[str, float]) -> str:
    try:
        return form.format_map(figures)
    except KeyError:
        return ""


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="make bench-fleet", description="Measure a cluster of many machines."
    )
    parser.add_argument("fleets", nargs="*", default=FLEETS, help=f"default: {' '.join(FLEETS)}")
    parser.add_argument(
        "--tasks", type=int, default=0, help="default: 1,000 on real agents, else 2 a machine"
    )
    parser.add_argument("--idle", type=float, default=30.0, metavar="SECONDS")
    parser.add_argument("--grace", type=float, default=GRACE_S_DEFAULT, metavar="SECONDS")
    parser.add_argument("--return-only", action="store_true", help="only restart all nodes, without tasks")
    parser.add_argument("--against", metavar="COMMIT", help="also measure its idle cost, with 30 real agents")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--tree", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    for fleet in options.fleets:
        if not re.fullmatch(r"([3-9]|[1-9][0-9]{1,3})(-real)?", fleet):
            parser.error(f"expected 3 to 9999 machines, such as 1000 or 30-real, got {fleet!r}")
    if not (options.idle > 0 and options.grace >= 0 and (options.tasks == 0 or options.tasks >= 10)):
        parser.error("--idle must be positive, --grace not negative, and --tasks at least 10")
    if os.geteuid() != 0:
        parser.error("it needs root, for namespaces and control groups")
    return options


def main() -> int:
    options = _options()
    if options.inside:
        enter()
        print(json.dumps(trio.run(inside, options)))
        return 0
    columns = {}
    try:
        if options.against:
            with tree_of(options.against) as tree:
                columns[f"{FLEETS[0]} at {options.against}"] = _measure(FLEETS[0], options, f"--tree={tree}")
        for fleet in options.fleets:
            columns[fleet] = _measure(fleet, options, *["--return-only"] * options.return_only)
    except (subprocess.CalledProcessError, Failed) as error:
        print(f"bench: {error if isinstance(error, Failed) else 'that fleet failed'}", file=sys.stderr)
        return 2
    finally:
        print(f"| machines | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
        for title, form in ROWS.items():
            if any(cells := [_cell(form, figures) for figures in columns.values()]):
                print(f"| {title} | {' | '.join(cells)} |")
    stopped = (figures[name] for figures in columns.values() for name in figures if name.endswith("stopped"))
    return 1 if any(stopped) else 0


if __name__ == "__main__":
    sys.exit(main())
