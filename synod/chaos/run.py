"""Run a cluster in private namespaces, inject faults under load, check the history, and write a report.

The output directory contains ``history.jsonl`` (all recorded events, ordered by time, in the
format of ``docs/reference/history-format.md``), ``samples.jsonl``, ``run.json`` (seed, options, result,
counts), ``report.html``, the nodes' logs, and each client's own history.
"""

import argparse
import os
import random
import shlex
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from journal.util.lazy import dataclass
from journal.util.text import counted
from journal.util.transports import BUILTIN, GRPCIO, TRANSPORT_VARIABLE, TRANSPORTS
from synod.chaos import faults
from synod.chaos.disk import SmallDisk
from synod.chaos.fuse.disk import FuseDisk, FuseMissing, python
from synod.chaos.harness import FAILURES, ChaosCluster, Harness
from synod.chaos.judge import RunResult, judge
from synod.chaos.network import INSIDE, ChaosUnsupported, Network, enclosed, endpoint, require
from synod.chaos.results import write_results
from synod.chaos.schedule import BY_NAME, rounds
from synod.local.processes import interrupt_on_sigterm

EXIT_FAILED = 1
EXIT_IMPOSSIBLE = 3
EXIT_INCONCLUSIVE = 4
EXIT_MISUSE = 64
MIXED = "mixed"
PROCESSES = (
    ("one", ("mixed", "register", "readers")),
    ("two", ("bank", "lists", "recipes", "recipes")),
    ("three", ("counters", "sets", "schedulers", "etcd")),
    ("four", ("leases", "leases", "tails")),
    ("five", ("transact-trio", "transact-asyncio", "transact-threads")),
)
"""The client processes, and the workload of each client in them."""
EXTRA_S = 330.0
"""The time allowed beyond ``--minutes`` for startup, the last round and the final reads."""


@dataclass(frozen=True, slots=True)
class Options:
    seconds: float
    seed: int
    nodes: int
    folder: Path
    kinds: tuple[str, ...]
    fuse: str = "auto"
    tls: str = "require"
    transport: str = BUILTIN

    def transport_of(self, number: int) -> str:
        """Return the transport of a node or a client process. In a mixed run, odd numbers use grpcio."""
        return self.transport if self.transport != MIXED else GRPCIO if number % 2 else BUILTIN

    def command(self) -> str:
        """Return the shell command that repeats this run."""
        words = f"make chaos MINUTES={self.seconds / 60:g} SEED={self.seed} NODES={self.nodes}"
        if self.transport != BUILTIN:
            words += f" TRANSPORT={self.transport}"
        more = [] if self.tls == "require" else [f"--tls {self.tls}"]
        if set(self.kinds) != set(faults.INJECTORS):
            more.append(f"--kinds {','.join(self.kinds)}")
        return f"{words} {shlex.quote('ARGS=' + ' '.join(more))}" if more else words


def main(arguments: Sequence[str] | None = None) -> int:
    given = list(sys.argv[1:] if arguments is None else arguments)
    options = _parse(given)
    if os.environ.get(INSIDE) != "1":
        try:
            require()
            options, without = drop_unavailable_fuse_faults(options)
        except (ChaosUnsupported, FuseMissing) as impossible:
            print(f"chaos: {impossible}", file=sys.stderr)
            return EXIT_IMPOSSIBLE
        if options.folder.exists() and any(options.folder.iterdir()):
            print(f"chaos: {options.folder} is not empty: name another --dir, or remove it", file=sys.stderr)
            return EXIT_MISUSE
        os.environ[INSIDE] = "1"
        source = str(Path(__file__).resolve().parents[2])
        os.environ["PYTHONPATH"] = source
        if without:
            print(f"chaos: skipping {', '.join(without[0])}: {without[1]}", file=sys.stderr)
        again = [*given, "--seed", str(options.seed), "--dir", str(options.folder)]
        again += ["--kinds", ",".join(options.kinds)]
        command = enclosed([sys.executable, "-P", "-m", "synod.chaos", *again])
        sys.stdout.flush()
        os.execvp(command[0], command)
    interrupt_on_sigterm()
    return _run_inside(options)


def drop_unavailable_fuse_faults(options: Options) -> tuple[Options, tuple[list[str], str] | None]:
    """Drop the FUSE faults if FUSE is unavailable and optional. Also return the dropped kinds and the reason.

    Raises ``FuseMissing``.
    """
    needing = [kind for kind in options.kinds if BY_NAME[kind].fuse]
    try:
        if needing:
            python()
    except FuseMissing as missing:
        if options.fuse == "yes" or len(needing) == len(options.kinds):
            raise
        rest = tuple(kind for kind in options.kinds if kind not in needing)
        return replace(options, kinds=rest), (needing, str(missing))
    return options, None


def _parse(arguments: list[str]) -> Options:
    parser = argparse.ArgumentParser(prog="python -m synod.chaos", description=__doc__)
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument("--seed", default="", help="determines the faults; default: random")
    parser.add_argument("--nodes", type=int, default=3, choices=[3, 5, 7])
    parser.add_argument("--dir", default="", help="output directory; default: a new directory in /tmp")
    parser.add_argument("--kinds", default="", help="comma-separated kinds of faults; default: all")
    parser.add_argument(
        "--fuse",
        choices=["auto", "yes", "no"],
        default="auto",
        help="use FUSE disks, for power loss and I/O errors; auto: if FUSE is available",
    )
    parser.add_argument(
        "--tls", choices=["off", "require"], default="require", help="off: plaintext, without identities"
    )
    parser.add_argument(
        "--transport",
        choices=[*TRANSPORTS, MIXED],
        default=BUILTIN,
        help="of the nodes and the clients; mixed: some of each use either",
    )
    o = parser.parse_args(arguments)
    try:
        seed = int(o.seed) if o.seed else random.SystemRandom().randrange(10**6)
    except ValueError:
        parser.error(f"--seed: expected an integer, got {o.seed!r}")
    kinds = tuple(o.kinds.split(","))
    if not o.kinds:
        kinds = tuple(kind for kind in faults.INJECTORS if o.fuse != "no" or not BY_NAME[kind].fuse)
    if unknown := [kind for kind in kinds if kind not in faults.INJECTORS]:
        parser.error(f"--kinds: there is no kind {unknown[0]!r}: {', '.join(faults.INJECTORS)}")
    if not 0.1 <= o.minutes <= 600:
        parser.error("--minutes: between 0.1 and 600")
    name = time.strftime(f"synod-chaos-%Y%m%d-%H%M%S-seed-{seed}")
    folder = Path(o.dir) if o.dir else Path("/tmp") / name
    return Options(o.minutes * 60, seed, o.nodes, folder.absolute(), kinds, o.fuse, o.tls, o.transport)


def _run_inside(options: Options) -> int:
    options.folder.mkdir(parents=True, exist_ok=True)
    print(
        f"chaos: seed {options.seed}, {counted(options.nodes, 'node')}, {options.seconds:g} s;"
        f" {options.folder}"
    )
    sys.stdout.flush()
    nodes = list(range(1, options.nodes + 1))
    network = Network(nodes)
    network.make()
    cluster = ChaosCluster.create(
        options.folder / "cluster",
        nodes=options.nodes,
        endpoints=[endpoint(node) for node in nodes],
        rejoin="voter",
        tls=options.tls,
    )
    cluster.transports = {node: options.transport_of(node) for node in nodes}
    for node in nodes:
        cluster.set_clock(node, 0.0)
    disks: dict[int, SmallDisk] = {}
    fuse: dict[int, FuseDisk] = {}
    if "disk-full" in options.kinds:
        node = random.Random(options.seed).choice(nodes)
        disks[node] = SmallDisk(options.folder / f"disk-{node}")
        disks[node].mount()
    if any(BY_NAME[kind].fuse for kind in options.kinds):
        for node in [node for node in nodes if node not in disks]:
            folder = options.folder / f"disk-{node}"
            fuse[node] = FuseDisk(folder, log=options.folder / f"disk-{node}.log")
    cluster.disks = {node: options.folder / f"disk-{node}" for node in (*disks, *fuse)}
    cluster.small_buffers = set(fuse) if "sync-error" in options.kinds else set()
    harness = Harness(
        options.folder, cluster, network=network, disks=disks, fuse=fuse, say=partial(print, flush=True)
    )
    try:
        with cluster.as_operator():
            facts = trio.run(_run, harness, options)
        print("chaos: checking the history", flush=True)
        result = judge(harness.files(), harness.problems)
    finally:
        cluster.kill_all()
        harness.close()
    _write_results(harness, options, result, facts)
    return {"PASSED": 0, "INCONCLUSIVE": EXIT_INCONCLUSIVE, "FAILED": EXIT_FAILED}[
        result.word(harness.excused)
    ]


async def _run(harness: Harness, options: Options) -> dict[str, Any]:
    facts: dict[str, Any] = {"rounds": 0, "recovery_s": []}
    with trio.move_on_after(options.seconds + EXTRA_S) as bound:
        async with trio.open_nursery() as nursery:
            try:
                await trio.to_thread.run_sync(harness.cluster.start)
                await trio.to_thread.run_sync(harness.cluster.wait_ready, 60.0)
                nursery.start_soon(harness.watch)
                for number, (name, kinds) in enumerate(PROCESSES):
                    os.environ[TRANSPORT_VARIABLE] = options.transport_of(number)
                    harness.start_client(name, kinds, options.seed * 100 + number)
                await harness.progress(30)
                end = trio.current_time() + options.seconds
                for fault_round in rounds(options.seed, options.nodes, options.kinds):
                    if trio.current_time() >= end or harness.problems:
                        break
                    facts["rounds"] = fault_round.number
                    facts["recovery_s"].append(round(await faults.run_round(harness, fault_round), 2))
                await harness.finish()
            except* FAILURES as group:
                harness.failed(group)
            nursery.cancel_scope.cancel()
    if bound.cancelled_caught:
        harness.late(f"the run exceeded its duration by more than {EXTRA_S:g} s")
    return facts


def _write_results(harness: Harness, options: Options, result: RunResult, facts: dict[str, Any]) -> None:
    """Write the run's output files and print the summary."""
    about = {
        "seed": options.seed,
        "nodes": options.nodes,
        "seconds": options.seconds,
        "transport": options.transport,
        "kinds": list(options.kinds),
        "again": options.command(),
        "disks": {str(node): disk.kind for node, disk in harness.disks.items()}
        | {str(node): "in userspace" for node in harness.fuse},
        **facts,
    }
    write_results(harness, harness.files(), result, **about)
    word = result.word(harness.excused)
    if result.ok:
        for disk in harness.disks.values():
            disk.folder.with_suffix(".img").unlink(missing_ok=True)
    print(result.text)
    for problem in harness.problems:
        print(f"PROBLEM: {problem}")
    slowest = max(facts["recovery_s"], default=0.0)
    print(f"chaos: {facts['rounds']} rounds; slowest recovery after a fault: {slowest:.1f} s")
    print(f"chaos: report {options.folder / 'report.html'}")
    if result.ok:
        print(f"chaos: PASSED, seed {options.seed}")
        return
    if word == "INCONCLUSIVE":
        print("chaos: the history is correct, but this machine was too busy to check the deadlines")
    print(f"chaos: {word}, seed {options.seed}; reproduce: {options.command()}")


assert set(faults.INJECTORS) <= set(BY_NAME), "every kind of fault can be drawn"
