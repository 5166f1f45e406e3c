"""The command line of ``make bench``."""

import argparse
import gc
import json
import os
import platform
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from rich.console import Console

from journal.client import run
from journal.collector import calm_the_collector
from journal.space import plain
from journal.util.transports import BUILTIN, TRANSPORTS
from scripts.bench import etcd, h2load, report
from scripts.bench.bench import DELETIONS, DELETIONS_FULL, Bench, Row
from scripts.bench.etcd import Etcd
from scripts.bench.machine import UNARY, echo_server, python_loop_ms, stream_echo_us, synced_appends
from scripts.bench.nodes import check_nodes
from scripts.bench.results import Failure, Result, percentiles, reason_of
from scripts.bench.rows import ROWS, chosen
from synod.local import LocalCluster
from synod.local.processes import interrupt_on_sigterm

CURVE = (1, 8, 32, 64, 256, 512, 1_024)


def parser() -> argparse.ArgumentParser:
    found = argparse.ArgumentParser(
        prog="make bench",
        description="Measure Synod and etcd side by side, three synced nodes each, in alternating rounds.",
        epilog="Examples: make bench; make bench CASE=lone; make bench ARGS='--rounds 5 --seconds 4'. "
        "Exit code 0: it was measured, whatever the goals; 1: a case failed, and the others were measured; "
        "2: nothing could be measured.",
    )
    found.add_argument("rows", nargs="*", metavar="ROW", help=f"of {', '.join(ROWS)} (default: all)")
    found.add_argument("--seconds", type=float, default=3.0, help="measured time of each round")
    found.add_argument("--rounds", type=int, default=3, help="rounds of each row; medians are shown")
    found.add_argument("--value-bytes", type=int, default=256)
    found.add_argument("--dir", type=Path, help="where the nodes' data goes (default: a temporary folder)")
    found.add_argument(
        "--out", type=Path, default=Path("bench-out"), help="where results.json and curves.svg go"
    )
    found.add_argument("--moto", type=Path, help="where moto_server is (row api), if not on the PATH")
    found.add_argument(
        "--tls",
        choices=["off", "require"],
        default="off",
        help="require: mutual TLS for both sides' clients and peers",
    )
    found.add_argument(
        "--transport", choices=TRANSPORTS, default=BUILTIN, help="of the nodes and the clients"
    )
    found.add_argument("--no-etcd", action="store_true", help="measure ours alone")
    found.add_argument(
        "--full", action="store_true", help="at full size, and what takes long: minutes, where it is seconds"
    )
    found.add_argument(
        "--deletions",
        type=int,
        help=f"deleted keys in the aged cases (default: {DELETIONS:,}; with --full, {DELETIONS_FULL:,})",
    )
    found.add_argument("--curves", action="store_true", help="draw throughput against latency as well")
    found.add_argument("--json", action="store_true", help="print the JSON instead of the table")
    return found


async def machine_limits(folder: Path, seconds: float) -> dict[str, Any]:
    """Measure what the machine itself needs."""
    disk = synced_appends(folder, min(2.0, seconds))
    async with echo_server() as echo:
        stream_us = await stream_echo_us(echo)
        unary = await h2load.run(echo, None, UNARY, bytes(300), inflight=256, seconds=seconds)
    return {
        "cores": os.cpu_count(),
        "python": platform.python_version(),
        "python_loop_ms": round(python_loop_ms(), 1),
        "is_compiled": plain.IS_COMPILED,
        "system": platform.system(),
        "synced_append": disk,
        "echo": {"stream_us": round(stream_us, 1), "unary_per_s": round(unary.per_s)},
    }


async def draw(bench: Bench) -> str:
    """Measure each concurrency once on both sides; return the picture."""
    series: dict[str, list[tuple[int, float, float]]] = {"Synod": []}
    if bench.etcd is not None:
        series["etcd"] = []
    for inflight in CURVE:
        with bench.console.status(f"curves: {inflight} in flight"):
            level = await bench.client_level(inflight)
            series["Synod"].append((inflight, level.rate, percentiles(level.latencies_ms)["p50"]))
            if bench.etcd is not None:
                load = await bench.etcd_puts(inflight)
                series["etcd"].append((inflight, load.per_s, percentiles(load.latencies_ms)["p50"]))
    return report.curves({name: tuple(curve) for name, curve in series.items()})


@dataclass(slots=True)
class Outcome:
    """What a run has measured so far."""

    machine: dict[str, Any] = field(default_factory=dict)
    results: list[Result] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)

    def add(self, results: Sequence[Result]) -> None:
        for result in results:
            if result.failure:
                self.failures.append(Failure(result.row, f"{result.what}: {result.failure}"))
            else:
                self.results.append(result)

    def as_json(self) -> dict[str, Any]:
        return {
            "machine": self.machine,
            "rows": [result.as_json() for result in self.results],
            "failures": [asdict(failure) for failure in self.failures],
        }


@contextmanager
def clusters(options: argparse.Namespace, folder: Path, console: Console) -> Iterator[Bench]:
    """Start three nodes of each side in ``folder``, and yield their ``Bench``."""
    with ExitStack() as stack:
        cluster = LocalCluster.create(folder / "synod", nodes=3, tls=options.tls)
        cluster.set_transport(options.transport)
        peer = None if options.no_etcd else Etcd(folder / "etcd", has_tls=options.tls != "off")
        with console.status("three nodes of each start"):
            stack.callback(cluster.stop)
            cluster.start()
            cluster.wait_ready()
            if peer is not None:
                stack.callback(peer.stop)
                peer.start()
        deletions = options.deletions or (DELETIONS_FULL if options.full else DELETIONS)
        value = os.urandom(options.value_bytes)
        stack.enter_context(cluster.as_operator())
        yield Bench(
            cluster,
            peer,
            folder,
            options.seconds,
            options.rounds,
            value,
            console,
            options.full,
            options.moto,
            deletions=deletions,
        )


def measure_case(bench: Bench, name: str, row: Row) -> list[Result]:
    """Measure one case. It has failed if it raises, or if it leaves a node dead or in disagreement."""
    began = time.monotonic()
    with bench.console.status(f"{name}: {bench.rounds} rounds of {bench.seconds:g} s on each side"):
        gc.collect()
        results = run(row, bench)
        check_nodes(bench.cluster)
        if bench.etcd is not None:
            bench.etcd.check()
    for result in results:
        result.tls = result.tls or ("both" if bench.identity else "no")
    bench.console.print(f"{name}: measured in {time.monotonic() - began:.0f} s")
    return results


def measure(options: argparse.Namespace, console: Console, outcome: Outcome) -> None:
    """Measure the chosen cases. They share two clusters, which are replaced after a case has failed."""

    async def machine(bench: Bench) -> list[Result]:
        outcome.machine = await machine_limits(bench.folder, bench.seconds)
        return []

    async def curves(bench: Bench) -> list[Result]:
        (options.out / "curves.svg").write_text(await draw(bench))
        return []

    cases = [("machine", machine), *chosen(options.rows), *([("curves", curves)] if options.curves else [])]
    while cases:
        with tempfile.TemporaryDirectory(prefix="synod-bench-", dir=options.dir) as folder:
            try:
                with clusters(options, Path(folder), console) as bench:
                    while cases:
                        outcome.add(measure_case(bench, *cases[0]))
                        del cases[0]
            except Exception as error:
                name = cases.pop(0)[0] if cases else "shutdown"
                outcome.failures.append(Failure(name, reason_of(error)))
                logs = options.out / "logs" / name
                keep_logs(Path(folder), logs)
                console.print(f"{name}: failed: {reason_of(error)}\nIts logs are in {logs}.", markup=False)


def keep_logs(folder: Path, kept: Path) -> None:
    """Copy the logs of all clusters under ``folder``, and the traceback of the error being handled."""
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(parents=True)
    (kept / "traceback.txt").write_text(traceback.format_exc())
    for pattern in ("*.log", "*/*.log", "*/logs/*.log"):  # deeper ones are LevelDB's data
        for log in folder.glob(pattern):
            shutil.copy(log, kept / "-".join(log.relative_to(folder).parts))


def main(arguments: Sequence[str] | None = None) -> int:
    options = parser().parse_args(arguments)
    console = Console(stderr=options.json, width=None if sys.stdout.isatty() else 180)
    try:
        chosen(options.rows)
    except ValueError as error:
        console.print(f"bench: {error}")
        return 2
    if problem := h2load.missing(tls=options.tls != "off"):
        console.print(f"bench: not installed: {problem}")
        return 2
    if options.dir is not None and not options.dir.is_dir():
        console.print(f"bench: --dir: {options.dir} is not a directory")
        return 2
    if options.no_etcd or etcd.missing():
        console.print(f"etcd is not measured: {etcd.missing() or '--no-etcd'}. Ours alone has no ratios.")
        options.no_etcd = True
    options.out.mkdir(parents=True, exist_ok=True)
    calm_the_collector()  # as schedulers and the API do
    outcome = Outcome()
    try:
        measure(options, console, outcome)
    finally:  # also after Ctrl-C or SIGTERM
        (options.out / "results.json").write_text(json.dumps(outcome.as_json(), indent=1) + "\n")
        if options.json:
            print(json.dumps(outcome.as_json()))
        else:
            console.print(report.table(outcome.results, outcome.failures, outcome.machine))
            console.print(f"{options.out}/: results.json{' and curves.svg' if options.curves else ''}")
    if not outcome.failures:
        return 0
    return 1 if outcome.results else 2


if __name__ == "__main__":
    interrupt_on_sigterm()  # so that the nodes are stopped
    sys.exit(main())
