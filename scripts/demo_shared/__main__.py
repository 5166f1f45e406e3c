"""A web service under load, a batch job, a Mesos framework and a Spark job share three agents as four teams.

The job and the framework fill the cluster. Spark's workers then come from zero, take their team's guarantee
back, and go again. Exit code 0 if every result is right, no request failed and no quota was exceeded.
"""

import argparse
import json
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from subprocess import TimeoutExpired

import trio
from rich.console import Console
from rich.table import Table

from scripts.demo_shared.framework import sum_of_cubes
from scripts.demo_shared.picture import CORE, moments, picture
from scripts.demo_shared.site import AGENT_CPU, SPARK_TEAM, START_S, Site, expected_counts
from synod.local.balancers import balancer_plan
from synod.local.dialects import plan_dialect, wait_dialects
from synod.local.processes import poll
from synod.local.state import HOST, LocalClusterError, free_ports
from tests.chaos import web
from tests.chaos.control import commits_of, timed
from tests.chaos.history.jobs import JobHistory
from tests.chaos.history.placements import Placements
from tests.chaos.traffic import Load, Route, wait_served

TEAMS = {
    "web": ("a service under load", 2, 2),
    SPARK_TEAM: ("Spark", 4, 4),
    "science": ("a Mesos framework", 2, 3),
    "batch": ("a batch job", 0, 8),
}
"""What each runs, and its guarantee and maximum in cores."""
RATE = 30
SQUARES, CUBES, TASK_S = 80, 30, 8
PARTITIONS, PARTITION_S = 12, 5
STEP_S = 400
JOB = f"""\
name: batch-sum
tasks:
  square:
    count: {SQUARES}
    cpu: {CORE}
    memory: 16
    command: sleep {TASK_S}; echo $((SYNOD_TASK_INDEX * SYNOD_TASK_INDEX)) > $SYNOD_OUTPUT/n
  add:
    after: [square]
    cpu: {CORE}
    memory: 16
    command: echo $(($(cat $SYNOD_INPUTS/square/*/n | paste -sd+)))
"""

Finding = tuple[str, str, bool]
"""What was promised, what was found, and whether it holds."""


def prepare(site: Site, say: Callable[[str], None]) -> tuple[str, Route]:
    """Start the cluster, the web service and Spark's master; return where Mesos and the service listen."""
    mesos, port = free_ports(2)
    say("a cluster starts, with three agents, a load balancer and the Mesos API")
    site.start()
    site.cluster.set_extra(*balancer_plan(site.cluster.folder))
    plan_dialect(site.cluster, "mesos", True, [mesos], None)
    site.cluster.start_extras()
    for team, (_, guaranteed, most) in TEAMS.items():
        site.add_team(team, "--guaranteed", f"cpu={guaranteed * CORE}", "--max", f"cpu={most * CORE}")
    wait_dialects(site.cluster, START_S)
    say("team web starts its service, and team data its Spark pool, with no workers")
    container = {
        "name": "main",
        "image": "none",
        "dockerLabels": {"io.synod.runtime": "process"},
        "cpu": CORE // 2,
        "memory": 64,
        "command": [sys.executable, "-I", "-S", shutil.copy(web.__file__, site.folder), "web"],
        "portMappings": [{"containerPort": 80}],
    }
    (site.folder / "task.json").write_text(json.dumps({"family": "web", "containerDefinitions": [container]}))
    (site.folder / "web.json").write_text(
        '{"serviceName": "web", "taskDefinition": "web", "desiredCount": 3}'
    )
    site.synod("apply", "task.json", "web.json", team="web")
    site.synod("expose", "web", "--port", port, "--wait", team="web")
    site.spark_up("--max", 6, "--scale-in-after", 10)
    wait_served([route := Route(HOST, port, "web")])
    return f"{HOST}:{mesos}", route


def share(site: Site, say: Callable[[str], None]) -> Iterator[Finding]:
    mesos, route = prepare(site, say)
    with ExitStack() as stack:
        load = Load([route], RATE)
        stack.callback(load.stop)
        say(f"under {RATE} requests a second, team batch runs a job and team science a framework")
        (site.folder / "sum.yaml").write_text(JOB)
        site.synod("job", "run", "sum.yaml", team="batch")
        threads = ThreadPoolExecutor(1)  # its thread ends with the cluster, at the latest
        cubes = threads.submit(sum_of_cubes, mesos, "science", site.directory("cubes"), CUBES, TASK_S)
        say("team data submits a word count to Spark")
        folder = site.directory("words")
        driver = stack.enter_context(site.count_words(folder, PARTITIONS, PARTITION_S))
        stack.callback(driver.kill)
        if driver.wait(STEP_S):
            raise RuntimeError(f"Spark's driver has failed: see {folder / 'driver.log'}")
        counts = json.loads((folder / "counts.json").read_text())
        workers = len({file.name.split(".")[2] for file in folder.glob("begun.*")})
        found = f"{sum(counts.values())} words, on {workers} workers"
        yield "Spark's word count is correct", found, counts == expected_counts()
        say("Spark has finished; its workers scale in")
        left = poll(site.spark_workers, STEP_S, pause_s_max=5.0)
        yield "idle Spark workers are removed", f"{len(left)} left", not left
        total = cubes.result(STEP_S)
        yield "the framework's sum of cubes is correct", str(total), total == sum(n**3 for n in range(CUBES))
        site.synod("job", "wait", "batch-sum", team="batch")
        total = int(site.synod("job", "logs", "batch-sum", "add", team="batch").split()[-1])
        yield "the job's sum of squares is correct", str(total), total == sum(n**2 for n in range(SQUARES))
    failed = sum(bool(one.failure or one.is_misrouted) for one in load.outcomes)
    yield "no request failed", f"{failed} of {len(load.outcomes)}", bool(load.outcomes) and not failed


def judge(site: Site, file: Path) -> Iterator[Finding]:
    """Check the journal's history, and draw it."""
    with site.cluster.as_operator():
        history = timed(trio.run(commits_of, site.cluster))
    commits, claims = [commit for _, commit in history], moments(history)
    jobs = JobHistory().fold(commits)
    wrong = [*jobs.violations, *Placements().fold(commits).violations]
    found = (
        f"{len(commits)} revisions; {Counter(jobs.outcomes.values())['PREEMPTED']} attempts were preempted"
    )
    yield "no quota or machine was exceeded at any revision", wrong[0] if wrong else found, not wrong
    peaks = {team: max(moment.of([team]) for moment in claims) / CORE for team in TEAMS}
    found = ", ".join(f"{team} {peak:g} of {TEAMS[team][2]}" for team, peak in peaks.items())
    yield "each team's peak, in cores", found, all(0 < peaks[team] <= TEAMS[team][2] for team in TEAMS)
    legends = {team: (what, f"guaranteed {low}, at most {high}") for team, (what, low, high) in TEAMS.items()}
    file.write_text(picture(claims, legends, AGENT_CPU // CORE), "utf-8")


def main() -> int:
    parser = argparse.ArgumentParser(prog="make demo-shared", description=__doc__)
    parser.add_argument("--picture", type=Path, default=Path("demo-shared.svg"), help="default: %(default)s")
    file = parser.parse_args().picture
    if not file.parent.is_dir() or file.is_dir():
        parser.error(f"--picture: expected a file in an existing directory, got {file}")
    console = Console(width=None if sys.stdout.isatty() else 120, markup=False, highlight=False)
    folder, began = Path(tempfile.mkdtemp(prefix="synod-shared-")), time.monotonic()
    folder.chmod(0o755)
    site, findings = Site(folder), list[Finding]()
    try:
        findings += share(site, lambda text: console.print(f"{time.monotonic() - began:4.0f} s  {text}"))
        findings += judge(site, file)
        console.print(f"chart of cores per team: {file}")
    except (RuntimeError, OSError, LocalClusterError, TimeoutExpired, KeyboardInterrupt) as error:
        findings.append(("the demo completes", str(error) or repr(error), False))
    finally:
        site.cluster.stop()
    table = Table("promise", "found", "holds")
    for promise, found, holds in findings:
        table.add_row(promise, found, "yes" if holds else "NO")
    console.print(table)
    if not all(holds for _, _, holds in findings):
        console.print(f"Some checks failed. Logs: {folder}")
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    console.print(f"All checks passed ({time.monotonic() - began:.0f} s)")
    return 0


if __name__ == "__main__":
    sys.exit(main())
