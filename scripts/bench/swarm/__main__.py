"""The command line. Each round of each side is a process in namespaces of its own."""

import argparse
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import trio

from agent.net.network import run
from scripts.bench.enclosure import enter, measure_inside
from scripts.bench.swarm.sides import MACHINE, SIDES, Engine, Side
from scripts.bench.swarm.watch import STEP_S_MAX, Answers
from tests.dockerd import Dockerd

KILLS = 3
SETTLE_S = 2.0
ROWS = {
    "scale_s": ("scale from 1 to {tasks}, until all answer", "{:.1f} s"),
    "scale_s_started": ("… until the engine has started the last one", "{:.1f} s"),
    "update_s": ("update, until only the {tasks} new ones answer", "{:.1f} s"),
    "update_s_started": ("… until the engine has started the last one", "{:.1f} s"),
    "replace_s": ("kill a task, until its replacement answers", "{:.2f} s"),
    "replace_s_started": ("… until the engine has started it", "{:.2f} s"),
    "lost": ("requests lost meanwhile", "{:,.0f}"),
    "sent": ("requests sent", "{:,.0f}"),
    "cpu": ("idle control plane with its engine: CPU", "{:.1%} of a core"),
    "mib": ("idle control plane with its engine: memory", "{:.0f} MiB"),
}


async def changes(side: Side, engine: Engine, tasks: int) -> dict[str, float]:
    """Scale, update and kill under load."""

    async def settle() -> None:
        """Wait until old tasks have ended: a step is not to pay for the one before."""
        with trio.fail_after(STEP_S_MAX):
            while True:
                running = await trio.to_thread.run_sync(engine.call, "/containers/json")
                await trio.sleep(SETTLE_S)
                if sum("httpd" in each["Command"] for each in running) <= tasks:
                    return

    async def state_of(task: str) -> Any:
        return (await trio.to_thread.run_sync(engine.call, f"/containers/{task}/json"))["State"]

    async def step(row: str, act: Callable[[], None], version: str, count: int) -> None:
        """The engine's own clock shows how much of the time is the proxy's."""
        began = time.time()
        times.setdefault(row, []).append(await answers.time(act, version, count))
        await settle()
        new = [task for task in answers.first[version] if task not in known]
        known.update(new)
        last = max([datetime.fromisoformat((await state_of(task))["StartedAt"]) for task in new])
        times.setdefault(f"{row}_started", []).append(last.timestamp() - began)

    times: dict[str, list[float]] = {}
    known: set[str] = set()
    warm, answers, over = Answers(), Answers(), trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(warm.load, side.address, trio.Event())
        await warm.time(partial(side.deploy, "v1", 1), "v1", 1)
        await settle()
        nursery.cancel_scope.cancel()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(answers.load, side.address, over)
        await step("scale_s", partial(side.deploy, "v1", tasks), "v1", tasks)
        await step("update_s", partial(side.deploy, "v2", tasks), "v2", tasks)
        for victim in list(answers.first["v2"])[:KILLS]:
            kill = partial(os.kill, (await state_of(victim))["Pid"], signal.SIGKILL)
            await step("replace_s", kill, "v2", len(answers.first["v2"]) + 1)
        over.set()
    medians = {row: statistics.median(each) for row, each in times.items()}
    return {**medians, "lost": answers.lost, "sent": answers.sent}


def idle(side: Side, seconds: float) -> dict[str, float]:
    """Measure the control plane while the tasks run. Swarm's is inside the engine, so both count theirs."""
    side.rest()
    time.sleep(SETTLE_S)
    own = psutil.Process().children(recursive=True)
    processes = {each.name(): each for each in own if each.name() in ("dockerd", "containerd")}
    processes |= {name: psutil.Process(pid) for name, pid in side.processes.items()}
    before = {name: sum(each.cpu_times()[:2]) for name, each in processes.items()}
    time.sleep(seconds)
    cpu = {name: (sum(each.cpu_times()[:2]) - before[name]) / seconds for name, each in processes.items()}
    mib = {name: each.memory_full_info().pss / 2**20 for name, each in processes.items()}
    for name in processes:
        said = f"{before[name]:.1f} s of CPU in all; idle {cpu[name]:.1%}, {mib[name]:.0f} MiB"
        print(f"  {name}: {said}", file=sys.stderr)
    return {"cpu": sum(cpu.values()), "mib": sum(mib.values())}


def inside(name: str, folder: Path, tasks: int, idle_s: float) -> dict[str, float]:
    """Measure one side. The engine and its containers end with the namespace."""
    enter()
    run("mount", "-t", "sysfs", "none", str(_made(folder / "sys")))
    for path in ("class/net", "devices/virtual/net"):  # the engine configures its links there
        run("mount", "--bind", str(folder / "sys" / path), f"/sys/{path}")
    run("ip", "link", "add", "lan", "up", "type", "bridge")
    run("ip", "addr", "add", f"{MACHINE}/24", "dev", "lan")
    dockerd = Dockerd(_made(folder / "docker"))
    dockerd.options = ("--cgroup-parent", f"/{folder.name}")
    dockerd.start()
    dockerd.import_image()
    # The engine reads all tracked connections whenever a container ends, and the load makes thousands.
    Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait").write_text("1")
    with Engine(dockerd) as engine, SIDES[name](engine, folder, tasks) as side:
        return trio.run(changes, side, engine, tasks) | idle(side, idle_s)


def _made(folder: Path) -> Path:
    folder.mkdir()
    return folder


def measure(name: str, tasks: int, idle_s: float) -> dict[str, float]:
    return measure_inside("scripts.bench.swarm", f"--only={name}", f"--tasks={tasks}", f"--idle={idle_s}")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="make bench-swarm", description="Measure Synod beside Docker Swarm."
    )
    parser.add_argument("--tasks", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=1, help="of each side, in turns; medians are shown")
    parser.add_argument("--idle", type=float, default=10.0, metavar="SECONDS")
    parser.add_argument("--only", choices=SIDES)
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if not (2 <= options.tasks <= 100 and options.rounds > 0 and options.idle > 0):
        parser.error("--tasks must be 2 to 100, --rounds and --idle positive")
    if os.geteuid() != 0 or not all(map(shutil.which, ("dockerd", "haproxy", "busybox"))):
        parser.error("it needs root, and what `make setup-tests` installs")
    if options.inside:
        print(json.dumps(inside(options.only, options.inside, options.tasks, options.idle)))
        return 0
    rounds: dict[str, list[dict[str, float]]] = {name: [] for name in SIDES if options.only in (None, name)}
    for name in list(rounds) * options.rounds:
        print(f"measuring {name}", file=sys.stderr)
        try:
            rounds[name].append(measure(name, options.tasks, options.idle))
        except subprocess.CalledProcessError:
            print(f"bench: {name} could not be measured", file=sys.stderr)
            return 2
    print(f"| | {' | '.join(rounds)} |\n|---|{'---|' * len(rounds)}")
    for row, (title, form) in ROWS.items():
        over = sum if row in ("lost", "sent") else statistics.median
        cells = [form.format(over([each[row] for each in of_side])) for of_side in rounds.values()]
        print(f"| {title.format(tasks=options.tasks)} | {' | '.join(cells)} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
