"""Chaos for the control plane: whatever manages tasks is killed at random, and the tasks must not notice.

A cluster of real processes: nodes, agents in three zones, schedulers, the ECS API. Services are
updated and scaled through the API with boto3 all the while, and agents, schedulers, nodes and the API
get SIGKILL (or SIGSTOP for a while) at random and come back. Each task is a process that writes
down when it begins and when it is asked to end. At the end:

* every service is steady;
* nothing was oversubscribed and nothing placed twice at any revision of the history;
* no task ran twice: each began once;
* no running task was stopped by a fault: who was asked to end was asked by an update, a scaling or a move
  between zones, and the service that is only updated never had too few or too many tasks at any revision;
* moves made their service more even, and started a task before they stopped one;
* every stopped task has a reason;
* the jobs that two teams submitted all the while have succeeded, unless they were cancelled; at every
  revision quotas added up and each attempt had one outcome, which is what its task did;
* of the requests that went to two services all the while, through two balancers that are killed too, none
  reached a task of another service, none hung, and none failed;
* two Mesos masters and three frameworks, one of which hoards its offers, were killed too: no hold outlived
  its limit, no terminal update was lost, no Mesos task began twice or had two ends, and nothing of a removed
  framework stays.

``python -m synod.chaos.control --minutes 3 --seed 7``; the seed draws what happens, not how the
machine's clock and scheduler mix it.
"""

from __future__ import annotations

import argparse
import contextlib
import heapq
import itertools
import random
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio
from botocore.exceptions import BotoCoreError, ClientError

from cluster.feed import follow
from cluster.state import ClusterState
from journal.client import connect
from journal.commits import Commit
from synod.chaos.jobs import JobLoad, problems
from synod.chaos.mesos import judge as mesos
from synod.chaos.mesos.load import MASTERS, VICTIMS, FrameworkLoad
from synod.chaos.traffic import Load, Outcome, Route, expose, wait_served, web_command
from synod.chaos.zones import ZONE, ZoneMoves
from synod.history.client import commit_json
from synod.history.format import Commit as RecordedCommit
from synod.history.format import parse_commit
from synod.history.frameworks import FrameworkHistory
from synod.history.jobs import JobHistory
from synod.history.placements import Placements
from synod.local import LocalCluster, aws
from synod.local.balancers import balancer_plan
from synod.local.cluster import LocalClusterError
from synod.local.processes import poll
from synod.local.state import free_ports

NODES = 3
AGENTS = 5
SCHEDULERS = 3
BALANCERS = 2
REQUESTS_PER_S = 40
ZONES = "abc"
WEB, WORKER, DAEMON = "web", "worker", "watch"
WEB_TASKS = 6
HEALTHY_AFTER_S = 1.0
"""Schedulers take a running task for healthy after so long, so that many updates fit into a run."""
READY_S = 60.0
STEADY_S = 180.0
FAULT_WEIGHTS = {"agent": 2, "scheduler": 2, "schedulers": 1, "node": 1, "pause": 1, "api": 1, "balancer": 2}
VICTIM_EVERY_S = (2.0, 5.0)
"""Between two faults of a Mesos master or a framework."""
MASTER_PAUSED = 0.3
"""The part of a master's faults that are pauses. The longer ones outlast its leases."""
REASONS = ("Scaling activity initiated by (deployment ", "Scaling activity initiated by (service ")
SCRIPT = (
    'echo "begin $SYNOD_TASK" >> {file}; trap \'echo "end $SYNOD_TASK" >> {file}; kill $!; exit 0\' TERM;'
    " {command} & wait $!"
)


class Broken(Exception):
    """A promise was broken; the text says which, and where."""


@dataclass(slots=True)
class Report:
    """What happened, for people."""

    harm: Counter[str] = field(default_factory=Counter)
    updates: int = 0
    calls_failed: int = 0
    started: int = 0
    revisions: int = 0
    steady_after_s: float = 0.0
    requests: int = 0
    attempts: Counter[str] = field(default_factory=Counter)
    """Of jobs, by outcome."""
    frameworks: FrameworkHistory = field(default_factory=FrameworkHistory)
    moves: int = 0
    """Of a framework to the other master."""
    rebalanced: int = 0
    """Tasks that were moved to another zone."""

    def __str__(self) -> str:
        harm = ", ".join(f"{what} {number}" for what, number in sorted(self.harm.items()))
        attempts = ", ".join(f"{number} {what.lower()}" for what, number in sorted(self.attempts.items()))
        seen = self.frameworks
        return (
            f"{harm}; {self.updates} updates ({self.calls_failed} calls failed), {self.started} tasks"
            f" started, {self.rebalanced} moved to another zone,"
            f" {self.revisions} revisions; steady {self.steady_after_s:.1f} s after the last fault;"
            f" {self.requests} requests, all answered by their service; attempts of jobs: {attempts};"
            f" {seen.offers} resource offers ({seen.expired} expired), holds at most {seen.late_s_max:.1f} s"
            f" late, {len(seen.placed)} Mesos tasks, {len(seen.removed)} frameworks removed,"
            f" {self.moves} moves to the other master"
        )


class ControlChaos:
    """One run. ``tell`` is told what happens."""

    def __init__(
        self, folder: Path, seed: int, tell: Callable[[str], None] = lambda _text: None, tls: str = "require"
    ) -> None:
        self.folder = folder
        self.rng = random.Random(seed)
        self.tell = tell
        self.report = Report()
        self.file = folder / "tasks.log"
        self.cluster = LocalCluster.create(
            folder / "cluster",
            nodes=NODES,
            tls=tls,
            schedulers=SCHEDULERS,
            scheduler_args=("--healthy-after", f"{HEALTHY_AFTER_S:g}"),
            node_args=("--election-timeout-ms", "400", "--heartbeat-interval-ms", "80"),
        )
        self._later: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()
        self._down: set[str] = set()
        self._load: Load | None = None
        self._jobs: JobLoad | None = None
        self._jobs_file = folder / "jobs.log"
        self._frameworks = FrameworkLoad(self.cluster, folder / "frameworks")
        self._victims = itertools.cycle(VICTIMS)

    # -- the cluster --------------------------------------------------------------------

    def start(self) -> None:
        cluster = self.cluster
        for number in range(1, BALANCERS + 1):
            cluster.set_extra(*balancer_plan(cluster.folder, number))
        cluster.start(agents=False)
        cluster.wait_ready(READY_S)
        for agent in range(1, AGENTS + 1):
            zone = {ZONE: f"zone-{ZONES[agent % len(ZONES)]}"}
            cluster.start_agent(agent, cpu=1024, memory=1024, attributes=zone)
        cluster.wait_agents(READY_S)
        cluster.start_schedulers()
        self._frameworks.plan_masters()
        cluster.start_extras()
        cluster.start_api(free_ports(1)[0])
        self.ecs = aws.client(cluster)
        self.endpoint: str = self.ecs.meta.endpoint_url
        self._call("list_clusters")
        for service, tasks in ((WEB, WEB_TASKS), (WORKER, 3), (DAEMON, None)):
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
        """Call ECS, and repeat the call while faults of the control plane fail it."""
        deadline = time.monotonic() + READY_S
        while True:
            try:
                return getattr(self.ecs, operation)(**parameters)
            except (BotoCoreError, ClientError) as error:
                if (
                    isinstance(error, ClientError)
                    and error.response["ResponseMetadata"]["HTTPStatusCode"] < 500
                ):
                    raise
                self.report.calls_failed += 1
                if time.monotonic() > deadline:
                    raise
                self._bring_back(time.monotonic())
                time.sleep(0.1)

    def define(self, service: str) -> str:
        command = "sleep 100000" if service == DAEMON else shlex.join(web_command(service))
        container = {
            "name": "main",
            "image": "none",
            "cpu": 32,
            "memory": 32,
            "portMappings": [{"containerPort": 80}],
            "command": ["sh", "-c", SCRIPT.format(file=self.file, command=command)],
            "stopTimeout": 5,
        }
        answer = self._call("register_task_definition", family=service, containerDefinitions=[container])
        return str(answer["taskDefinition"]["taskDefinitionArn"])

    def create(self, service: str, tasks: int | None) -> None:
        wanted = {"desiredCount": tasks} if tasks is not None else {"schedulingStrategy": "DAEMON"}
        self._call("create_service", serviceName=service, taskDefinition=self.define(service), **wanted)

    def update(self) -> None:
        """Ask for something new; where the API is down, ask again later."""
        service = self.rng.choice([WEB, WEB, WORKER, DAEMON])
        count = (
            {"desiredCount": self.rng.randint(1, 6)} if service == WORKER and self.rng.random() < 0.6 else {}
        )
        definition = {} if count else {"taskDefinition": self.define(service)}
        self._call("update_service", service=service, **count, **definition)
        self.report.updates += 1
        self.tell(f"update {service} {count or definition['taskDefinition'].rpartition('/')[2]}")

    # -- harm -----------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        """Harm and update for so long; then bring everything back."""
        end = time.monotonic() + seconds
        next_update = next_harm = time.monotonic()
        next_victim = next_harm + VICTIM_EVERY_S[0]
        while (now := time.monotonic()) < end:
            self._bring_back(now)
            if now >= next_harm:
                self._harm()
                next_harm = now + self.rng.uniform(0.3, 1.5)
            if now >= next_victim:
                self._harm_mesos(next(self._victims))
                next_victim = now + self.rng.uniform(*VICTIM_EVERY_S)
            if now >= next_update:
                self.update()
                next_update = now + self.rng.uniform(2.0, 5.0)
            time.sleep(0.05)
        self._bring_back(float("inf"))
        self.cluster.start()
        self.cluster.start_api()

    def _bring_back(self, now: float) -> None:
        """Let those return whose time has come."""
        while self._later and self._later[0][0] <= now:
            heapq.heappop(self._later)[2]()

    def _harm(self) -> None:
        what = self.rng.choices(list(FAULT_WEIGHTS), list(FAULT_WEIGHTS.values()))[0]
        match what:
            case "agent":
                number = self.rng.randint(1, AGENTS)
                self._kill(what, f"agent-{number}", lambda: self.cluster.start_agent(number), 4.0)
            case "scheduler":
                number = self.rng.randint(1, SCHEDULERS)
                self._kill(what, f"scheduler-{number}", self.cluster.start_schedulers, 4.0)
            case "schedulers":
                for number in range(1, SCHEDULERS + 1):
                    self._kill(what, f"scheduler-{number}", self.cluster.start_schedulers, 2.0)
            case "node" | "pause":
                if any(name.startswith("node-") for name in self._down):
                    return  # a majority must stay
                number = self.rng.randint(1, NODES)
                if what == "node":
                    self._kill(what, f"node-{number}", lambda: self.cluster.start_node(number), 5.0)
                else:
                    self._pause(what, f"node-{number}", 3.0)
            case "balancer":
                self._kill(what, f"balancer-{self.rng.randint(1, BALANCERS)}", self.cluster.start_extras, 6.0)
            case "api":
                self._kill(what, "api", self.cluster.start_api, 1.0)

    def _harm_mesos(self, name: str) -> None:
        if name in MASTERS and self.rng.random() < MASTER_PAUSED:
            self._pause("mesos pause", name, 14.0)
        elif name in MASTERS:
            self._kill("mesos", name, self.cluster.start_extras, 4.0)
        elif name not in self._down:
            self._frameworks.kill(name)
            self._away("framework", name, lambda: self._frameworks.spawn(name), self.rng.uniform(0.2, 4.0))

    def _kill(self, what: str, name: str, back: Callable[[], object], away_s: float) -> None:
        if name in self._down:
            return
        try:
            self.cluster.kill(name, signal.SIGKILL)
        except LocalClusterError:
            return  # it has just begun, or ended
        self._away(what, name, back, self.rng.uniform(0.2, away_s))

    def _pause(self, what: str, name: str, away_s: float) -> None:
        if name in self._down:
            return
        with contextlib.suppress(LocalClusterError):
            self.cluster.kill(name, signal.SIGSTOP)
            self._away(
                what, name, lambda: self.cluster.kill(name, signal.SIGCONT), self.rng.uniform(0.3, away_s)
            )

    def _away(self, what: str, name: str, back: Callable[[], object], away_s: float) -> None:
        self.report.harm[what] += 1
        self._down.add(name)
        self.tell(f"{what} {name} down for {away_s:.1f} s")

        def return_() -> None:
            self._down.discard(name)
            back()

        heapq.heappush(self._later, (time.monotonic() + away_s, next(self._order), return_))

    # -- what must hold ---------------------------------------------------------------------

    def judge(self, *, awaits_expiry: bool = False) -> Report:
        """Wait until everything is steady, and check what was promised. Raises ``Broken``.

        ``awaits_expiry``: take another minute, to see resource offers expire.
        """
        self.cluster.wait_ready(READY_S)
        self.cluster.wait_agents(READY_S)
        if self._jobs:
            self._jobs.stop()
        began = time.monotonic()
        self._wait_steady()
        self.report.steady_after_s = time.monotonic() - began
        outcomes = self._load.stop() if self._load else []
        self.report.requests = len(outcomes)
        check_requests(outcomes)
        trio.run(self._wait_for_ends, "jobs", unfinished_jobs)
        if wrong := self._frameworks.finish(STEADY_S, awaits_expiry=awaits_expiry):
            raise Broken(wrong[0])
        self._end_moves()
        commits = trio.run(commits_of, self.cluster)
        self.report.revisions = len(commits)
        self.report.rebalanced = check_history(commits)
        self._check_frameworks(commits)
        self._check_tasks(folded(commits))
        self._check_jobs(commits)
        return self.report

    def _wait_steady(self) -> None:
        def unsteady() -> list[str]:
            services = self._call("describe_services", services=[WEB, WORKER, DAEMON])["services"]
            return [shown(service) for service in services if not steady(service)]

        if services := poll(unsteady, STEADY_S, pause_s_max=0.2):
            raise Broken("not steady: " + "; ".join(services))

    def _end_moves(self) -> None:
        """A steady service can begin a move at any time, and processes must stand still to be counted."""
        for service in (WEB, WORKER):
            self._call("update_service", service=service, availabilityZoneRebalancing="DISABLED")
        trio.run(self._wait_for_ends, "moves between zones", moving_services)

    async def _wait_for_ends(self, what: str, unfinished: Callable[[ClusterState], list[str]]) -> None:
        async with connect(self.cluster.endpoints, **self.cluster.terms) as journal, follow(journal) as feed:
            with trio.move_on_after(STEADY_S):
                await feed.until(lambda state: not unfinished(state))
            left = unfinished(feed.state)
        if left:
            raise Broken(f"{what} have not ended: {', '.join(left)}")

    def _check_jobs(self, commits: Sequence[Commit]) -> None:
        history = JobHistory().fold(parse_commit(commit_json(commit)) for commit in commits)
        self.report.attempts = Counter(history.outcomes.values())
        if wrong := [*history.violations, *problems(history, self._jobs_file.read_text().splitlines())]:
            raise Broken(wrong[0])

    def _check_frameworks(self, commits: Sequence[Commit]) -> None:
        history = self.report.frameworks = FrameworkHistory().fold(timed(commits))
        self.report.moves = mesos.moves(self._frameworks.notes())
        heard = mesos.problems(history, self._frameworks.notes(), self._frameworks.written())
        if wrong := [*history.violations, *history.leftovers(), *heard]:
            raise Broken(wrong[0])

    def _check_tasks(self, state: ClusterState) -> None:
        """Compare what the tasks themselves wrote down."""
        running = {view.id for view in state.tasks("default") if view.last_status == "RUNNING"}
        lines = [line.split() for line in self.file.read_text().splitlines()]
        begun = Counter(task for what, task in lines if what == "begin")
        ended = {task for what, task in lines if what == "end"}
        self.report.started = len(begun)
        twice = [task for task, number in begun.items() if number > 1]
        if twice:
            raise Broken(f"task {twice[0]} began {begun[twice[0]]} times")
        dead = running & ended
        if dead:
            raise Broken(f"task {min(dead)} is RUNNING, and has ended")
        if running - set(begun):
            raise Broken(f"task {min(running - set(begun))} is RUNNING, and never began")
        alive = len(self.cluster.tasks())
        if alive != len(running):
            raise Broken(f"{alive} tasks' processes run, {len(running)} are RUNNING")

    def stop(self) -> None:
        self._frameworks.stop()
        if self._load:
            self._load.stop()
        try:
            if self._jobs:
                self._jobs.stop()
        finally:
            self.cluster.stop()


def unfinished_jobs(state: ClusterState) -> list[str]:
    views = filter(None, (state.job("default", name) for name in state.jobs("default")))
    return [view.id for view in views if not view.state.has_ended]


def moving_services(state: ClusterState) -> list[str]:
    """Return those that may still begin a move, or have a task too many from one."""
    return [
        view.name
        for view in state.services("default")
        if view.service.availability_zone_rebalancing == "ENABLED"
        or (
            view.service.is_replica
            and len(state.service_index("default", view.name)) > view.service.desired_count
        )
    ]


async def commits_of(cluster: LocalCluster) -> list[Commit]:
    """Return every commit there ever was."""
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
    """Return commits as the checkers read them, each with its time in seconds."""
    return [(commit.time_ms / 1000, parse_commit(commit_json(commit))) for commit in commits]


def check_requests(outcomes: Sequence[Outcome]) -> None:
    """Raise ``Broken`` unless every request was answered in time by a task of its own service."""
    for one in outcomes:
        if one.is_astray:
            raise Broken(f"a request for {one.route.service} was answered by {one.answer}")
    if failures := Counter(f"{one.route.service}: {one.failure}" for one in outcomes if one.failure):
        raise Broken(f"{failures.total()} of {len(outcomes)} requests failed or hung: {dict(failures)}")


def check_history(commits: Sequence[Commit]) -> int:
    """Check the history, revision by revision; return how many tasks changed zones. Raises ``Broken``."""
    violations = Placements().fold(parse_commit(commit_json(commit)) for commit in commits).violations
    if violations:
        raise Broken(violations[0])
    moves, look_at_web = ZoneMoves("default"), check_web()

    def look(state: ClusterState) -> None:
        if wrong := moves.look(state):
            raise Broken(wrong[0])
        look_at_web(state)

    state = folded(commits, at_each=look)
    for view in state.tasks("default"):
        if not view.stopped or view.task.job or view.task.framework:
            continue
        status = view.status
        reason = (status.stopped_reason if status else "") or ""
        if not reason:
            raise Broken(f"task {view.id} stopped without a reason")
        if not reason.startswith(REASONS) and view.id not in moves.moved:
            raise Broken(f"task {view.id} was stopped by a fault: {reason}")
    return len(moves.moved)


def check_web() -> Callable[[ClusterState], None]:
    """Return what looks at the service that is only updated: from the first time that it had all of its
    tasks on, it never has fewer running, nor more than twice as many at all."""
    whole = False

    def look(state: ClusterState) -> None:
        nonlocal whole
        tasks = state.service_tasks("default", WEB)
        up = sum(view.last_status == "RUNNING" and view.task.desired_status == "RUNNING" for view in tasks)
        whole = whole or up >= WEB_TASKS
        if len(tasks) > 2 * WEB_TASKS:
            raise Broken(
                f"revision {state.revision}: {len(tasks)} tasks of {WEB}, the maximum is {2 * WEB_TASKS}"
            )
        if whole and up < WEB_TASKS:
            raise Broken(
                f"revision {state.revision}: {up} healthy tasks of {WEB}, the minimum is {WEB_TASKS}"
            )

    return look


def folded(
    commits: Sequence[Commit], at_each: Callable[[ClusterState], None] = lambda _state: None
) -> ClusterState:
    state = ClusterState()
    for commit in commits:
        state.apply(commit)
        at_each(state)
    return state


def steady(service: dict[str, Any]) -> bool:
    return (
        len(service["deployments"]) == 1
        and service["runningCount"] == service["desiredCount"]
        and service["pendingCount"] == 0
        and service["deployments"][0]["rolloutState"] == "COMPLETED"
    )


def shown(service: dict[str, Any]) -> str:
    event = service["events"][0]["message"] if service["events"] else "no events"
    deployments = [
        (d["status"], d["desiredCount"], d["pendingCount"], d["runningCount"], d["rolloutState"])
        for d in service["deployments"]
    ]
    return f"{service['serviceName']} wants {service['desiredCount']}: {deployments}; {event}"


def client(endpoint: str) -> Any:
    """Return a boto3 client that anybody could have."""
    return aws.client_at(endpoint)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m synod.chaos.control", description=(__doc__ or "").partition("\n\n")[0]
    )
    parser.add_argument("--minutes", type=float, default=3.0)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument(
        "--tls", choices=["off", "require"], default="require", help="require: with identities and roles"
    )
    options = parser.parse_args(arguments)
    seed = random.SystemRandom().randrange(10**6) if options.seed is None else options.seed
    folder = Path(tempfile.mkdtemp(prefix="synod-control-"))
    began = time.monotonic()

    def tell(text: str) -> None:
        print(f"{time.monotonic() - began:7.1f}  {text}", flush=True)

    chaos = ControlChaos(folder, seed, tell, options.tls)
    try:
        chaos.start()
        tell("everything is running; injecting faults")
        chaos.run(options.minutes * 60)
        report = chaos.judge(awaits_expiry=True)
    except Broken as broken:
        print(f"BROKEN: {broken}\nagain: --seed {seed} --tls {options.tls}; logs: {folder}")
        return 1
    except LocalClusterError as error:
        print(f"cannot run the test: {error}")
        return 2
    finally:
        chaos.stop()
    print(f"all checks passed: {report}")
    shutil.rmtree(folder, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
