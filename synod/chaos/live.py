"""``synod up --chaos``: mild fault injection on a local cluster under a recorded workload, checked live.

The run is a series of episodes. Each records the keys under the workloads' prefixes, runs
clients while nodes are killed, paused and restarted and leadership is transferred, then stops the clients,
records every node's final state, and checks the history. The result is thus at most one episode old, and
the cost of a check does not grow over time. A majority is always up, so the cluster stays usable;
the checker accepts commits by other clients and applies them to its model.

An episode's history is deleted if it passes the check, and kept if it fails.
"""

import itertools
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import field
from pathlib import Path

import trio
from rich.console import Console, Group, RenderableType
from rich.live import Live as Screen
from rich.table import Table
from rich.text import Text

from journal.offers import prefix_range
from journal.program.process import leaves
from journal.util.lazy import dataclass
from synod.chaos import faults
from synod.chaos.harness import FAILURES, Harness
from synod.chaos.judge import RunResult, judge
from synod.chaos.schedule import MILD, Round, rounds
from synod.cli.terminal import screen as terminal
from synod.history.client import record_json, text
from synod.local import LocalCluster

EPISODE_ROUNDS = 2
EPISODE_OPS = 1_000_000
"""Operation numbers reserved for each episode (one period of load and faults, then a history check). Episode
n starts at n times this value, so that no two offers share a label."""
PROCESSES = (
    ("up-one", ("mixed", "register", "bank")),
    ("up-two", ("lists", "counters", "sets", "schedulers", "leases", "readers")),
)
PREFIXES = (
    b"load/", b"register/", b"bank/", b"list/", b"counter/", b"set/", b"lease/", b"capacity/", b"task/"
)  # fmt: skip
PAUSE_S = 0.15
SHOWN_EPISODES = 6
SHOW_INTERVAL_S = 0.25


class Violated(Exception):
    """An episode (one period of load and faults) failed its history check; the message has the path."""


@dataclass(slots=True)
class Live:
    """The state that ``synod up --chaos`` shows in the terminal."""

    began: float = field(default_factory=time.monotonic)
    seed: int = 0
    harness: Harness | None = None
    phase: str = "starting"
    episodes: list[tuple[int, RunResult]] = field(default_factory=list)
    acknowledged: int = 0
    """The number of offers acknowledged in finished episodes."""

    @property
    def offers(self) -> int:
        return self.acknowledged + (self.harness.accepted() if self.harness else 0)


def run_episodes(cluster: LocalCluster, seed: int, *, tell: Callable[[str], None], is_tty: bool) -> None:
    """Run episodes (load, faults, then a history check) until interrupted. Raises ``Violated``."""
    try:
        trio.run(_run_episodes, cluster, seed, tell, is_tty)
    except BaseExceptionGroup as group:
        raise leaves(group)[0] from None


async def _run_episodes(cluster: LocalCluster, seed: int, tell: Callable[[str], None], is_tty: bool) -> None:
    live = Live(seed=seed)
    folder = cluster.folder / "chaos"
    shutil.rmtree(folder, ignore_errors=True)
    # The leader counts like any node: killing it and one other would stop a cluster of three.
    schedule = (step for step in rounds(seed, len(cluster.nodes), MILD) if _is_mild(step, len(cluster.nodes)))
    async with trio.open_nursery() as nursery:
        if is_tty:
            nursery.start_soon(_show, live)
        for number in itertools.count(1):
            path = folder / f"{number:04}"
            result = await _episode(cluster, live, path, number, schedule, tell, is_tty)
            live.episodes.append((number, result))
            if not is_tty:
                tell(f"episode {number}: {_summary(result)}")
            if not result.ok:
                raise Violated(f"episode {number} (seed {seed}): {result.problems[0]}\n  history: {path}")
            shutil.rmtree(path, ignore_errors=True)


def _is_mild(fault_round: Round, nodes: int) -> bool:
    """Return whether at most a minority is down at any time, even if the round's faults all overlap."""
    hit = sum(len(fault.ranks) if fault.kind in ("kill", "pause") else 1 for fault in fault_round.faults)
    restarts = any(fault.kind == "rolling-restart" for fault in fault_round.faults)
    return (len(fault_round.faults) == 1) if restarts else hit <= max(1, (nodes - 1) // 2)


async def _episode(
    cluster: LocalCluster,
    live: Live,
    folder: Path,
    number: int,
    schedule: Iterator[Round],
    tell: Callable[[str], None],
    is_tty: bool,
) -> RunResult:
    await trio.to_thread.run_sync(lambda: folder.mkdir(parents=True))
    harness = Harness(folder, cluster, foreign_any=True, say=(lambda _text: None) if is_tty else tell)
    live.harness = harness
    try:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(harness.watch)
                live.phase = "reading the initial state"
                harness.after = await _base(harness)
                harness.first_op = number * EPISODE_OPS
                for name, kinds in PROCESSES:
                    harness.start_client(name, kinds, live.seed * 1000 + number, pause_s=PAUSE_S)
                live.phase = "load"
                await harness.progress()
                for _ in range(EPISODE_ROUNDS):
                    live.phase = "faults"
                    await faults.run_round(harness, next(schedule))
                live.phase = "reading the final state"
                await harness.finish()
                nursery.cancel_scope.cancel()
        except* FAILURES as group:
            harness.failed(group)
        live.phase = "checking"
        return await trio.to_thread.run_sync(judge, harness.files(), harness.problems)
    finally:
        live.acknowledged += harness.accepted()
        live.harness = None
        harness.close()


async def _base(harness: Harness) -> int:
    """Record the workloads' current keys as the history's initial state; return the revision read."""
    items = []
    async with harness.journal() as journal:
        revision = await journal.revision()
        for prefix in PREFIXES:
            start, end = prefix_range(prefix)
            reply = await journal.scan(start, end, at=revision)
            items += [[text(key), record_json(record)] for key, record in reply.items]
    if revision:
        harness.recorder.base(revision, items)
    return revision


# -- display --------------------------------------------------------------------------


def _summary(result: RunResult) -> str:
    if not result.ok:
        return f"VIOLATED: {result.problems[0]}"
    counts = result.counts
    names = ("accepted", "rejected", "unknown", "reads", "keep-alives")
    return "no violations (" + ", ".join(f"{name}: {counts.get(name, 0)}" for name in names) + ")"


async def _show(live: Live) -> None:
    console = Console(file=terminal(sys.stdout))
    with Screen(_screen(live), console=console, refresh_per_second=8, transient=False) as screen:
        while True:
            await trio.sleep(SHOW_INTERVAL_S)
            screen.update(_screen(live))


_STYLES = {"leader": "bold green", "paused": "yellow", "down": "red", "unreachable": "red"}


def _screen(live: Live) -> RenderableType:
    harness = live.harness
    elapsed = time.monotonic() - live.began
    head = Text.assemble(
        ("chaos ", "bold"),
        f"seed {live.seed} · {elapsed:.0f} s · offers acknowledged: {live.offers:,} · ",
        f"episode {len(live.episodes) + 1}: {live.phase}",
    )
    nodes = Table(box=None, pad_edge=False)
    for column in ("node", "state", "ballot", "revision"):
        nodes.add_column(column, justify="right" if column in ("node", "revision") else "left", min_width=8)
    if harness is not None:
        for node in harness.nodes:
            status = harness.statuses.get(node)
            state = "paused" if node in harness.paused else "down" if node in harness.down else ""
            state = state or (status.role if status else "unreachable")
            facts = (status.ballot, f"{status.revision:,}") if status else ("-", "-")
            nodes.add_row(str(node), Text(state, style=_STYLES.get(state, "")), *facts)
    now = Text(
        "active faults: " + ("; ".join(harness.active.values()) if harness and harness.active else "none")
    )
    results = [
        Text(f"episode {number}: {_summary(result)}", style="green" if result.ok else "bold red")
        for number, result in live.episodes[-SHOWN_EPISODES:]
    ]
    passed = sum(result.ok for _, result in live.episodes)
    tally = Text(f"{passed} of {len(live.episodes)} episodes passed. Ctrl-C stops the cluster.")
    return Group(head, nodes, now, *results, tally)
