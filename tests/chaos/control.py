"""Control plane fault injection: kill its processes at random, and check that running tasks are unaffected.

The cluster consists of real processes: nodes, agents in three zones, schedulers and the ECS API. Services
are continuously updated and scaled through the API with boto3, while agents, schedulers, nodes and the API
get SIGKILL (or a temporary SIGSTOP) at random and are restarted. Each task is a process that logs
its start and its SIGTERM. The final checks are:

* every service is steady;
* at no revision was an instance oversubscribed or a task placed twice;
* each task started exactly once;
* no running task was stopped by a fault, only by an update, scaling or a move between zones; and the
  service ``web``, which is updated but never scaled, had neither too few nor too many tasks at any revision;
* each zone move improved its service's balance, and started the new task before stopping the old one;
* every stopped task has a reason;
* the jobs that two teams kept submitting succeeded unless they were cancelled; at every revision
  quotas added up, and each attempt had one outcome, which matches what its task did;
* of the requests sent continuously to two services, through two balancers that are also killed, none
  reached a task of another service, hung or failed;
* with two Mesos masters and three frameworks (one never answers its resource offers) also being killed, no
  capacity reservation outlived its expiry, no terminal status update was lost, no Mesos task started twice
  or had two terminal states, and no removed framework left records behind.

As root, the cluster runs on simulated ``machines``, with full disks, reboots and network partitions.
``machines.outages`` defines the few exceptions to the list above that those faults allow. Afterwards
``engines`` hangs and kills real Docker engines, in a separate small cluster.

Example: ``python -m tests.chaos.control --minutes 3 --seed 7``. The seed determines the random choices,
but not their interleaving, which depends on timing and the OS scheduler.
"""

import argparse
import contextlib
import itertools
import os
import random
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent import futures
from dataclasses import field
from pathlib import Path
from typing import Any

import trio
from botocore.exceptions import BotoCoreError, ClientError

from cluster.feed import follow
from cluster.state import ClusterState, TaskView
from journal.client import connect
from journal.commits import Commit
from journal.errors import JournalError
from journal.util.lazy import dataclass
from synod.chaos import network
from synod.history.client import commit_json
from synod.history.format import Commit as RecordedCommit
from synod.history.format import parse_commit
from synod.local import LocalCluster
from synod.local.balancers import balancer_plan
from synod.local.processes import poll
from synod.local.state import LocalClusterError, free_ports
from tests.chaos import engines
from tests.chaos.history.frameworks import FrameworkHistory
from tests.chaos.history.jobs import JobHistory
from tests.chaos.invariants import (
    DAEMON,
    SETTLED,
    WEB,
    WEB_TASKS,
    WORKER,
    Broken,
    check_history,
    check_requests,
    every_task,
    folded,
    moving_services,
    shown,
    steady,
    unfinished_jobs,
)
from tests.chaos.jobs import JobLoad, problems, unexplained_failures
from tests.chaos.kills import AGENTS, BALANCERS, NODES, SCHEDULERS, VICTIM_EVERY_S, ProcessNemesis
from tests.chaos.machines import probes
from tests.chaos.machines.cluster import MachineCluster
from tests.chaos.machines.faults import MachineNemesis
from tests.chaos.machines.outages import GRACE_S, Outage, is_casualty, lost_requests
from tests.chaos.mesos import judge as mesos
from tests.chaos.mesos.load import VICTIMS, FrameworkLoad
from tests.chaos.recording import Recording
from tests.chaos.traffic import Load, Outcome, Route, expose, wait_served, web_command
from tests.chaos.zones import ZONE
from tests.support import aws

REQUESTS_PER_S = 40
ZONES = "abc"
HEALTHY_AFTER_S = 1.0
"""Schedulers consider a task healthy after it has run this long; short, so that a run has many updates."""
READY_S = 60.0
STEADY_S = 180.0
SCRIPT = (
    'echo "begin $SYNOD_TASK" >> {file}; trap \'echo "end $SYNOD_TASK" >> {file}; kill $!; exit 0\' TERM;'
    " {command} & wait $!"
)


@dataclass(slots=True)
class Report:
    """Statistics of a control plane chaos run, for the printed summary. ``harm`` counts faults by kind."""

    harm: Counter[str] = field(default_factory=Counter)
    updates: int = 0
    calls_failed: int = 0
    started: int = 0
    revisions: int = 0
    steady_after_s: float = 0.0
    requests: int = 0
    attempts: Counter[str] = field(default_factory=Counter)
    """The number of job attempts, by outcome."""
    frameworks: FrameworkHistory = field(default_factory=FrameworkHistory)
    moves: int = 0
    """The number of times that a Mesos framework resubscribed at a different master."""
    rebalanced: int = 0
    """Tasks that were moved to another zone."""
    requests_lost: int = 0
    """Requests lost on connections to a machine whose power or link was cut."""
    followers: int = 0
    handed_back: int = 0
    """``followers`` counts job tasks that were placed ahead of time, to inherit a preceding task's capacity;
    ``handed_back`` counts those of them that were deleted before they started."""
    casualties: int = 0
    """Tasks that were killed by a fault of their machine."""

    def __str__(self) -> str:
        harm = ", ".join(f"{what} {number}" for what, number in sorted(self.harm.items()))
        attempts = ", ".join(f"{number} {what.lower()}" for what, number in sorted(self.attempts.items()))
        seen = self.frameworks
        lost = f" but {self.requests_lost} on cut connections" if self.requests_lost else ""
        return (
            f"{harm}; {self.updates} updates ({self.calls_failed} calls failed), {self.started} tasks"
            f" started, {self.rebalanced} moved to another zone,"
            f" {self.revisions} revisions; steady {self.steady_after_s:.1f} s after the last fault;"
            f" {self.requests} requests, all answered by their service{lost};"
            f" {self.casualties} tasks killed by machine faults; job attempts: {attempts};"
            f" {self.followers} tasks placed ahead, {self.handed_back} of them requeued;"
            f" {seen.offers} resource offers ({seen.expired} expired), released up to {seen.late_s_max:.1f} s"
            f" late, {len(seen.placed)} Mesos tasks, {len(seen.removed)} frameworks removed,"
            f" {self.moves} failovers between masters"
        )


class ControlChaos:
    """One chaos run against the control plane: call ``start``, ``run``, ``judge`` and ``stop``.

    ``tell`` logs progress. ``machines`` adds reboots, full disks and partitions of simulated machines, which
    need the private namespaces of ``network.enclosed``.
    """

    def __init__(
        self,
        folder: Path,
        seed: int,
        tell: Callable[[str], None] = lambda _text: None,
        tls: str = "require",
        *,
        machines: bool = False,
    ) -> None:
        self.folder = folder
        self.rng = random.Random(seed)
        self.tell = tell
        self.report = Report()
        self.file = folder / "tasks.log"
        grace = ("--grace", f"{GRACE_S:g}") if machines else ()
        self.cluster = (MachineCluster if machines else LocalCluster).create(
            folder / "cluster",
            nodes=NODES,
            endpoints=[network.endpoint(node) for node in range(1, NODES + 1) if machines],
            tls=tls,
            schedulers=SCHEDULERS,
            scheduler_args=("--healthy-after", f"{HEALTHY_AFTER_S:g}", *grace),
            node_args=("--election-timeout-ms", "400", "--heartbeat-interval-ms", "80"),
        )
        self._load: Load | None = None
        self._jobs: JobLoad | None = None
        self._jobs_file = folder / "jobs.log"
        self._frameworks = FrameworkLoad(self.cluster, folder / "frameworks")
        self._victims = itertools.cycle(VICTIMS)
        self._machines = self.cluster if isinstance(self.cluster, MachineCluster) else None
        can_lose = self._machines.can_lose if self._machines else lambda _name: True
        self._kills = ProcessNemesis(
            self.cluster, self._frameworks, self.rng, self.report.harm, tell, can_lose
        )
        self._recording: Recording | None = None
        self._outages: list[Outage] = []
        self._services = {WEB: WEB_TASKS, WORKER: 3, DAEMON: None} | ({SETTLED: 6} if machines else {})

    # -- the cluster --------------------------------------------------------------------

    def start(self) -> None:
        cluster = self.cluster
        if self._machines:
            self._machines.build(range(1, AGENTS + 1))
            self.tell(f"each machine's disk is {self._machines.disks[1].kind}")
        for number in range(1, BALANCERS + 1):
            cluster.set_extra(*balancer_plan(cluster.folder, number))
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        self._recording = Recording(cluster) if self._machines else None
        for agent in range(1, AGENTS + 1):
            attributes = {ZONE: f"zone-{ZONES[agent % len(ZONES)]}", probes.MACHINE: str(agent)}
            cluster.start_agent(agent, cpu=1024, memory=1024, attributes=attributes)
        cluster.wait_agents(READY_S)
        cluster.start_schedulers()
        self._frameworks.plan_masters()
        cluster.start_extras()
        cluster.start_api(free_ports(1)[0])
        self.ecs = aws.client(cluster)
        self.endpoint: str = self.ecs.meta.endpoint_url
        self._call("list_clusters")
        for service, tasks in self._services.items():
            self.create(service, tasks)
        (port,) = free_ports(1)
        for service in (WEB, WORKER):
            expose(cluster, service, port, "--host", service)
        routes = [Route(f"127.0.0.{n + 1}", port, name) for n in range(BALANCERS) for name in (WEB, WORKER)]
        self._wait_steady()
        wait_served(routes)
        self._load = Load(routes, REQUESTS_PER_S)
        self._jobs_file.touch()
        self._jobs = JobLoad(cluster, self._jobs_file, self.rng.getrandbits(32))
        self._frameworks.start()

    def _call(self, operation: str, **parameters: Any) -> Any:
        """Call the ECS API. Retry connection errors and 5xx responses, which injected faults cause."""
        deadline = time.monotonic() + READY_S
        while True:
            try:
                with futures.ThreadPoolExecutor(1) as thread:
                    call = thread.submit(getattr(self.ecs, operation), **parameters)
                    while futures.wait([call], 0.1).not_done:  # a slow call must not prolong faults
                        self._kills.recover(time.monotonic())
                return call.result()
            except (BotoCoreError, ClientError) as error:
                if (
                    isinstance(error, ClientError)
                    and error.response["ResponseMetadata"]["HTTPStatusCode"] < 500
                ):
                    raise
                self.report.calls_failed += 1
                if time.monotonic() > deadline:
                    raise
                self._kills.recover(time.monotonic())
                time.sleep(0.1)

    def define(self, service: str) -> str:
        command = "sleep 100000" if service in (DAEMON, SETTLED) else shlex.join(web_command(service))
        container = {
            "name": "main",
            "image": "none",
            "dockerLabels": {"io.synod.runtime": "process"},
            "cpu": 32,
            "memory": 32,
            "portMappings": [{"containerPort": 80}],
            "command": ["sh", "-c", SCRIPT.format(file=self.file, command=command)],
            "environment": [{"name": "WEB_BIND", "value": "0.0.0.0"}] if self._machines else [],
            "stopTimeout": 5,
        }
        response = self._call("register_task_definition", family=service, containerDefinitions=[container])
        return str(response["taskDefinition"]["taskDefinitionArn"])

    def create(self, service: str, tasks: int | None) -> None:
        scheduling = {"desiredCount": tasks} if tasks is not None else {"schedulingStrategy": "DAEMON"}
        self._call("create_service", serviceName=service, taskDefinition=self.define(service), **scheduling)

    def update(self) -> None:
        """Deploy or scale a random service, retrying while the API is down."""
        service = self.rng.choice([WEB, WEB, WORKER, DAEMON])
        least = 3 if self._machines else 1  # so that it is never on one machine only
        count = (
            {"desiredCount": self.rng.randint(least, 6)}
            if service == WORKER and self.rng.random() < 0.6
            else {}
        )
        definition = {} if count else {"taskDefinition": self.define(service)}
        self._call("update_service", service=service, **count, **definition)
        self.report.updates += 1
        self.tell(f"update {service} {count or definition['taskDefinition'].rpartition('/')[2]}")

    # -- faults ---------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        """Inject faults and update services for ``seconds``, then restore all processes."""
        end = time.monotonic() + seconds
        next_update = next_fault = time.monotonic()
        next_mesos_fault = next_fault + VICTIM_EVERY_S[0]
        faults = None
        if self._machines:
            seed = self.rng.getrandbits(32)
            faults = MachineNemesis(self._machines, self._kills, self._jobs_file, seed, self._outages)
        while (now := time.monotonic()) < end and (faults is None or faults.is_working):
            self._kills.recover(now)
            if now >= next_fault:
                self._kills.harm()
                next_fault = now + self.rng.uniform(0.3, 1.5)
            if now >= next_mesos_fault:
                self._kills.inject_mesos_fault(next(self._victims))
                next_mesos_fault = now + self.rng.uniform(*VICTIM_EVERY_S)
            if now >= next_update:
                self.update()
                next_update = now + self.rng.uniform(2.0, 5.0)
            time.sleep(0.05)
        self._kills.recover(float("inf"))
        if faults:
            faults.stop()
        self.cluster.start()
        self.cluster.start_api()

    # -- checks -----------------------------------------------------------------------------

    def judge(self, *, awaits_expiry: bool = False) -> Report:
        """Wait until services are steady and jobs have ended, then check the invariants. Raises ``Broken``.

        With ``awaits_expiry``, wait another minute to see unanswered Mesos resource offers expire.
        """
        self.cluster.wait_ready(READY_S)
        self.cluster.wait_agents(READY_S)
        if self._jobs:
            self._jobs.stop()
        began = time.monotonic()
        self._wait_steady()
        self.report.steady_after_s = time.monotonic() - began
        self._check_requests(self._load.stop() if self._load else [])
        trio.run(self._wait_until_finished, "jobs", unfinished_jobs)
        if violations := self._frameworks.finish(STEADY_S, awaits_expiry=awaits_expiry):
            raise Broken(violations[0])
        self._finish_zone_moves()
        if self._recording:
            self._recording.stop()
        commits = self._recording.commits if self._recording else trio.run(commits_of, self.cluster)
        self.report.revisions = len(commits)
        self.report.rebalanced = check_history(commits, self._outages)
        casualties = [task for task in every_task(commits) if is_casualty(task, self._outages)]
        self.report.casualties = len(casualties)
        self._check_frameworks(commits, casualties)
        self._check_tasks(folded(commits))
        self._check_jobs(commits, casualties)
        return self.report

    def _wait_steady(self) -> None:
        def unsteady() -> list[str]:
            services = self._call("describe_services", services=list(self._services))["services"]
            return [shown(service) for service in services if not steady(service)]

        if services := poll(unsteady, STEADY_S, pause_s_max=0.2):
            raise Broken("not steady: " + "; ".join(services))

    def _finish_zone_moves(self) -> None:
        """Disable zone rebalancing and wait for moves in progress, so that the set of tasks is stable."""
        for service in sorted(self._services.keys() - {DAEMON}):
            self._call("update_service", service=service, availabilityZoneRebalancing="DISABLED")
        trio.run(self._wait_until_finished, "moves between zones", moving_services)

    async def _wait_until_finished(self, what: str, unfinished: Callable[[ClusterState], list[str]]) -> None:
        async with connect(self.cluster.endpoints, **self.cluster.terms) as journal, follow(journal) as feed:
            with trio.move_on_after(STEADY_S):
                await feed.until(lambda state: not unfinished(state))
            left = unfinished(feed.state)
        if left:
            raise Broken(f"{what} have not finished: {', '.join(left)}")

    def _check_requests(self, outcomes: Sequence[Outcome]) -> None:
        wall = time.time() - time.monotonic()
        requests = [sent._replace(began=sent.began + wall, ended=sent.ended + wall) for sent in outcomes]
        lost = lost_requests(requests, self._outages)
        self.report.requests, self.report.requests_lost = len(requests), len(lost)
        for request in requests:
            if request.failure and request not in lost:
                self.tell(f"{time.ctime(request.began)}: {request.route}: {request.failure}")
        check_requests([request for request in requests if request not in lost])

    def _check_jobs(self, commits: Sequence[Commit], casualties: Sequence[TaskView]) -> None:
        history = JobHistory().fold(parse_commit(commit_json(commit)) for commit in commits)
        self.report.attempts = Counter(history.outcomes.values())
        self.report.followers, self.report.handed_back = history.followers, history.handed_back
        greedy = probes.greedy_jobs(self._outages)
        if violations := [
            *history.violations,
            *probes.problems(history, self._outages),
            *problems(history, self._jobs_file.read_text().splitlines(), greedy),
            *unexplained_failures(history, {task.id for task in casualties}, greedy),
        ]:
            raise Broken(violations[0])

    def _check_frameworks(self, commits: Sequence[Commit], casualties: Sequence[TaskView]) -> None:
        history = self.report.frameworks = FrameworkHistory().fold(timed(commits))
        self.report.moves = mesos.moves(self._frameworks.notes())
        lost = {view.task.framework.task_id for view in casualties if view.task.framework}
        update_problems = mesos.problems(history, self._frameworks.notes(), self._frameworks.written(), lost)
        if violations := [*history.violations, *history.leftovers(), *update_problems]:
            raise Broken(violations[0])

    def _check_tasks(self, state: ClusterState) -> None:
        """Check that each task started once, and that the tasks recorded as RUNNING are the ones alive."""
        running = {view.id for view in state.tasks("default") if view.last_status == "RUNNING"}
        lines = [line.split() for line in self.file.read_text().splitlines()]
        begun = Counter(task for what, task in lines if what == "begin")
        ended = {task for what, task in lines if what == "end"}
        self.report.started = len(begun)
        twice = [task for task, number in begun.items() if number > 1]
        if twice:
            raise Broken(f"task {twice[0]} started {begun[twice[0]]} times")
        dead = running & ended
        if dead:
            raise Broken(f"task {min(dead)} is RUNNING, but has exited")
        if running - set(begun):
            raise Broken(f"task {min(running - set(begun))} is RUNNING, but never started")
        alive = len(self.cluster.tasks())
        if alive != len(running):
            raise Broken(f"{alive} task processes are alive, but {len(running)} tasks are RUNNING")

    def stop(self) -> None:
        self._frameworks.stop()
        if self._load:
            self._load.stop()
        try:
            if self._jobs:
                self._jobs.stop()
            if self._recording:
                with contextlib.suppress(JournalError):  # the run has failed already
                    self._recording.stop()
        finally:
            if self._machines:
                self._machines.announce_shutdown(*self._machines.disks)
            self.cluster.stop()


async def commits_of(cluster: LocalCluster) -> list[Commit]:
    """Return all of the cluster's commits."""
    commits: list[Commit] = []
    async with connect(cluster.endpoints, **cluster.terms) as journal:
        end = await journal.revision()
        async with journal.tail(0) as tail:
            async for message in tail:
                commits += message.commits
                if message.last >= end:
                    break
    return commits


def timed(commits: Sequence[Commit]) -> list[tuple[float, RecordedCommit]]:
    """Convert commits to the checkers' format, each paired with its time in seconds."""
    return [(commit.time_ms / 1000, parse_commit(commit_json(commit))) for commit in commits]


def client(endpoint: str) -> Any:
    """Return an ordinary boto3 ECS client for ``endpoint``."""
    return aws.client_at(endpoint)


def _why_no_machines() -> str:
    if os.geteuid() != 0:
        return "they need root"
    try:
        network.require()
    except network.ChaosUnsupported as error:
        return str(error)
    return ""


def _run_enclosed(*arguments: str) -> int:
    """Rerun this program in private namespaces that die with this process. PID 1, a shell, reaps orphans."""
    command = ["sh", "-c", '"$@"; exit $?', "init", sys.executable, "-P", "-m", "tests.chaos.control"]
    environment = {**os.environ, network.INSIDE: "1", "PYTHONPATH": str(Path(__file__).resolve().parents[2])}
    enclosure = network.enclosed([*command, *arguments])
    return subprocess.call(["setpriv", "--pdeathsig", "KILL", *enclosure], env=environment)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.chaos.control", description=(__doc__ or "").partition("\n\n")[0]
    )
    parser.add_argument("--minutes", type=float, default=3.0)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument(
        "--tls", choices=["off", "require"], default="require", help="require: with identities and roles"
    )
    options = parser.parse_args(arguments)
    seed = random.SystemRandom().randrange(10**6) if options.seed is None else options.seed
    is_enclosed = bool(os.environ.get(network.INSIDE))
    if not is_enclosed:
        if not (obstacle := _why_no_machines()):
            return _run_enclosed(f"--minutes={options.minutes}", f"--seed={seed}", f"--tls={options.tls}")
        print(f"without full disks, reboots, power cuts, cut links and Docker faults: {obstacle}", flush=True)
    elif obstacle := engines.obstacle():
        print(f"without Docker faults: {obstacle}", flush=True)
    folder = Path(tempfile.mkdtemp(prefix="synod-control-"))
    began = time.monotonic()

    def tell(text: str) -> None:
        print(f"{time.monotonic() - began:7.1f}  {text}", flush=True)

    chaos = ControlChaos(folder, seed, tell, options.tls, machines=is_enclosed)
    try:
        try:
            chaos.start()
            tell(f"everything is running; injecting faults of seed {seed}")
            chaos.run(options.minutes * 60)
            report = chaos.judge(awaits_expiry=True)
        finally:
            chaos.stop()
        if not obstacle:
            engines.run(folder / "docker", tell, options.tls)
    except Broken as broken:
        print(f"VIOLATED: {broken}\nreproduce: --seed {seed} --tls {options.tls}; logs: {folder}")
        return 1
    except (LocalClusterError, network.ChaosUnsupported) as error:
        print(f"cannot run the test: {error}")
        return 2
    print(f"all checks passed: {report}")
    if isinstance(chaos.cluster, MachineCluster):
        for disk in chaos.cluster.disks.values():
            disk.unmount()
    shutil.rmtree(folder, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
