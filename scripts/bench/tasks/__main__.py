"""The command line. Each round of each side is a process in namespaces of its own."""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from scripts.bench.tasks import rows
from scripts.bench.tasks.sides import SIDES, Figures, synod, synod_up
from synod.chaos.network import enclosed

FEW, MANY, IDLE, UP = 2, 32, 4, 0
"""Task slots. Rows with the same number share a side's processes. ``UP``: `synod up`; a peer has ``FEW``."""


class Row(NamedTuple):
    title: str
    slots: int
    measure: Callable[[rows.Run, Path], Awaitable[float]]
    peer: str
    """Whom Synod's ratio is to."""
    form: str = "{:.2f} s"
    scale: int = 1


ROWS = {
    "one": Row(
        "one task, from the call to its effect", MANY, partial(rows.one, times=11), "Nomad", "{:.0f} ms", 1000
    ),
    "memory": Row(
        "memory per running task", MANY, partial(rows.memory, count=MANY - 2), "Nomad", "{:.2f} MiB"
    ),
    "idle": Row("memory of the idle control plane", IDLE, rows.idle, "Nomad", "{:.0f} MiB"),
    "chain": Row("a chain of 100 tasks", MANY, partial(rows.many, count=100, is_chain=True), "HyperQueue"),
    "few": Row(f"1,000 tasks, {FEW} slots", FEW, partial(rows.many, count=1000), "HyperQueue"),
    "many": Row(f"1,000 tasks, {MANY} slots", MANY, partial(rows.many, count=1000), "HyperQueue"),
    "large": Row(f"10,000 tasks, {MANY} slots", MANY, partial(rows.many, count=10_000), "HyperQueue"),
    "up": Row(
        "1,000 tasks by `synod run` under `synod up`", UP, partial(rows.many, count=1000), "HyperQueue"
    ),
    "logs": Row("`job logs` of 10,000 tasks ÷ their run", UP, partial(rows.logs, count=10_000), "", "{:.2f}"),
}


def inside(side: str, folder: Path, names: Sequence[str], peers: Path) -> Figures:
    """Measure rows that have the same number of slots. All that it starts ends with the namespace."""
    if os.getppid() != 1:
        raise RuntimeError("--inside is for the namespaces that the benchmark makes")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    async def measure(run: rows.Run) -> Figures:
        await run(rows.Work("true", FEW))  # code is loaded, and connections are open
        return {name: await ROWS[name].measure(run, folder) for name in names}

    if side == "Synod" and "idle" in names:
        return synod(folder, IDLE, peers, measure, is_whole=True)
    if side == "Synod" and ROWS[names[0]].slots == UP:
        return synod_up(folder, measure)
    return SIDES[side](folder, ROWS[names[0]].slots or FEW, peers, measure)


def enclose(side: str, names: Sequence[str], peers: Path, cleanup: ExitStack) -> Figures:
    """``cleanup`` deletes the side's files. Without a journal, ext4 is slow to make files for minutes after
    many were deleted, so that waits until all sides were measured."""
    folder = Path(tempfile.mkdtemp(prefix="synod-bench-"))
    cleanup.callback(shutil.rmtree, folder, ignore_errors=True)
    own = [sys.executable, "-m", "scripts.bench.tasks", *names, f"--only={side}", f"--peers={peers}"]
    reaped = ["sh", "-c", '"$@"; exit $?', "-", *own, f"--inside={folder}"]
    before = _groups(folder)
    try:
        os.sync()  # a side is not to pay for the files of the one before
        subprocess.run(enclosed(reaped), stdout=sys.stderr, check=True)
        return dict(json.loads((folder / "figures.json").read_text()))
    finally:
        for group in sorted(_groups(folder) - before, reverse=True):
            with suppress(OSError):
                group.rmdir()


def _groups(folder: Path) -> set[Path]:
    """Return the control groups of the kinds that a side leaves."""
    patterns = [f"{at}{name}/**/" for at in ("", "*/") for name in (folder.name, "nomad", "nomad.slice")]
    return {group for pattern in patterns for group in Path("/sys/fs/cgroup").glob(pattern)}


def table(names: Sequence[str], rounds: Mapping[str, Mapping[str, Sequence[float]]]) -> str:
    """Return the medians of each side's rounds, and Synod's ratio to the row's peer."""
    lines = [f"| | {' | '.join(rounds)} | ratio |", f"|---|{'---|' * (len(rounds) + 1)}"]
    for name in names:
        row = ROWS[name]
        medians = {side: statistics.median(each[name]) for side, each in rounds.items() if name in each}
        cells = [row.form.format(medians[side] * row.scale) if side in medians else "" for side in rounds]
        has_ratio = "Synod" in medians and medians.get(row.peer, 0) > 0
        ratio = f"{medians['Synod'] / medians[row.peer]:.2f} × {row.peer}" if has_ratio else ""  # noqa: RUF001
        lines.append(f"| {row.title} | {' | '.join(cells)} | {ratio} |")
    return "\n".join(lines)


def _takes_part(side: str, name: str) -> bool:
    """Nomad has no dependencies, and two helper processes for each task: thousands take too long.
    HyperQueue's client has hung in the row of memory, where tasks block."""
    return side in ("Synod", ROWS[name].peer) or (side != "Nomad" and name not in ("memory", "idle", "logs"))


def main() -> int:
    parser = argparse.ArgumentParser(prog="make bench-tasks", description="Measure short tasks beside peers.")
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)}; default: all")
    parser.add_argument("--rounds", type=int, default=1, help="of each side, in turns; medians are shown")
    parser.add_argument("--only", choices=SIDES, action="append")
    parser.add_argument("--peers", type=Path, required=True, help="where scripts/setup-bench-tasks put them")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"unknown row {min(unknown)}; expected {', '.join(ROWS)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if os.geteuid() != 0:
        parser.error("it needs root, for namespaces and control groups")
    names, peers = [name for name in ROWS if name in (options.rows or ROWS)], options.peers.resolve()
    if options.inside:
        measured = inside(options.only[0], options.inside, names, peers)
        (options.inside / "figures.json").write_text(json.dumps(measured))
        return 0
    rounds: dict[str, dict[str, list[float]]] = {
        side: {} for side in SIDES if side in (options.only or SIDES)
    }
    with ExitStack() as cleanup:
        for slots, (side, figures) in product([MANY, FEW, IDLE, UP] * options.rounds, rounds.items()):
            own = [it for it in names if ROWS[it].slots == slots and _takes_part(side, it)]
            if not own:
                continue
            print(f"measuring {side}: {', '.join(own)}", file=sys.stderr)
            try:
                for name, figure in enclose(side, own, peers, cleanup).items():
                    figures.setdefault(name, []).append(figure)
            except subprocess.CalledProcessError:
                print(f"bench: {side} could not be measured", file=sys.stderr)
                return 2
    print(table(names, rounds))
    return 0


if __name__ == "__main__":
    sys.exit(main())
