"""Runs a real cluster on a small disk under steady churn, and checks that nothing keeps growing.

Exit code 0: everything levelled off. 1: something grew, a process exited or a call failed. 2: it cannot run
here. The cluster runs in namespaces of its own, on a tmpfs that goes with them.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from journal import sync
from journal.errors import JournalError
from journal.program.logfile import SIZE_VARIABLE
from synod.chaos.network import ChaosUnsupported, enclosed, require
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.balancers import balancer_plan
from tests.chaos.traffic import expose
from tests.soak.churn import SERVICE, Churn, short_periods
from tests.soak.judge import MIB, Quantity, Series, growth
from tests.soak.measure import sample
from tests.soak.plot import plot

DISK_MIB = 1024
MESSAGES_BYTES = 400 * MIB
"""Sent in a run of any length, if it is long enough: the nodes' write buffers then fill many times."""
MESSAGE_BYTES_MIN, MESSAGE_BYTES_MAX = 1024, 250_000
KEPT_FRACTION = 0.05
"""What is normally kept for hours is kept for this part of the run."""
DEFAULT_RETENTION_FROM_S = 15 * 60
"""A run this long fills the history's default share of the disk during its warm-up."""
LOG_KIB_PER_MINUTE = 2
SAMPLES = 360
READY_S = 120.0
PROBLEMS_MAX = 20
PREPARE = 'ip link set lo up && mount -t tmpfs -o size="$1" none "$2" && shift 2 && "$@"; exit $?'
"""The shell stays, as the namespace's first process, to reap orphans."""


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20.0, help="duration (default: 20)")
    parser.add_argument("--out", type=Path, default=Path(".soak"), help="output directory (default: .soak)")
    parser.add_argument("--disk", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if not 1 <= options.minutes <= 10_080:
        parser.error(f"--minutes: expected 1 to 10080, got {options.minutes:g}")
    try:
        options.out.mkdir(parents=True, exist_ok=True)
        if options.disk:
            return _soak(options.disk, options.minutes * 60, options.out)
        require()
        with tempfile.TemporaryDirectory(prefix="synod-soak-") as disk:
            again = [sys.executable, "-m", "tests.soak", "--minutes", str(options.minutes)]
            again += ["--out", str(options.out), "--disk", disk]
            return subprocess.call(enclosed(["sh", "-c", PREPARE, "sh", f"{DISK_MIB}m", disk, *again]))
    except (ChaosUnsupported, OSError) as error:
        print(f"cannot run the soak test: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _soak(disk: Path, seconds: float, out: Path) -> int:
    keep_s = seconds * KEPT_FRACTION
    os.environ[SIZE_VARIABLE] = str(round(seconds / 60 * LOG_KIB_PER_MINUTE))
    short_history = ("--retain-hours", f"{keep_s / 3600:.6f}", "--log-slots-retained", "256")
    cluster = LocalCluster.create(
        disk / "cluster",
        nodes=3,
        agents=2,
        schedulers=1,
        base_port=7400,
        api_port=8400,
        tls="require",
        node_args=() if seconds >= DEFAULT_RETENTION_FROM_S else short_history,
        **short_periods(keep_s),
    )
    try:
        cluster.set_extra(*balancer_plan(cluster.folder))
        start(cluster)
        churn = Churn(
            cluster, min(max(int(MESSAGES_BYTES / seconds / 2), MESSAGE_BYTES_MIN), MESSAGE_BYTES_MAX)
        )
        expose(cluster, SERVICE, 8080)
        print(
            f"soaking for {seconds / 60:g} minutes; retention periods of hours are shortened to {keep_s:g} s",
            flush=True,
        )
        series, problems = _churn_and_measure(cluster, churn, seconds)
    finally:
        cluster.stop()
        shutil.copytree(cluster.log("api").parent, out / "logs", dirs_exist_ok=True)
    problems += filter(None, map(growth, series))
    work = ", ".join(f"{count:,} {kind}" for kind, count in sorted(churn.done.items()))
    verdict = "FAILED" if problems else "no sustained growth"
    title = f"{seconds / 60:g} minutes on a disk of {DISK_MIB} MiB: {verdict}"
    (out / "soak.svg").write_text(plot(series, title, f"{work}. Grey: warm-up."))
    samples = {f"{one.process}, {one.quantity.name}": one.points for one in series}
    (out / "samples.json").write_text(json.dumps(samples))
    print(work, *problems, title, f"plot, samples and logs: {out}", sep="\n")
    return 1 if problems else 0


def start(cluster: LocalCluster) -> None:
    """Start all its processes, and wait until they are ready."""
    cluster.start(agents=False)
    cluster.wait_ready(READY_S)
    for agent in cluster.agents:
        cluster.start_agent(agent)
    cluster.wait_agents(READY_S)
    cluster.start_schedulers()
    cluster.start_extras()
    cluster.start_api()
    wait_api(cluster, READY_S)


def _churn_and_measure(cluster: LocalCluster, churn: Churn, seconds: float) -> tuple[list[Series], list[str]]:
    """Return the series, and what failed: a cluster that does no work would level off, too."""
    points: defaultdict[tuple[Quantity, str], list[tuple[float, int]]] = defaultdict(list)
    problems: list[str] = []
    processes, began = cluster.running(), time.monotonic()
    with sync.connect(cluster.endpoints, **cluster.terms) as journal:

        def measure() -> None:
            at = round(time.monotonic() - began, 1)
            for quantity, process, value in sample(cluster, journal):
                points[quantity, process].append((at, value))

        steps = [*churn.steps, (max(seconds / SAMPLES, 2.0), measure)]
        due = [0.0] * len(steps)
        while min(due) < seconds and len(problems) < PROBLEMS_MAX:
            number = due.index(min(due))
            time.sleep(max(began + due[number] - time.monotonic(), 0.0))
            period_s, step = steps[number]
            at = time.monotonic() - began
            try:
                step()
            except (BotoCoreError, ClientError, JournalError, RuntimeError) as error:
                problems.append(f"after {at:.0f} s, {step.__name__} failed: {error}")
            due[number] = max(due[number] + period_s, time.monotonic() - began)
    problems += [f"{name} exited" for name in sorted(processes.keys() - cluster.running().keys())]
    return [Series(*what, values) for what, values in points.items()], problems
