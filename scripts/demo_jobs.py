"""The last part of ``make demo``: two teams share a small cluster of its own, driven with ``synod`` commands.

One team fills it, and the other takes its guarantee back by preemption. That team's job then completes,
although its agent, the scheduler and the leader are killed on the way.
"""

import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

import trio
from rich.console import Console

from cluster.feed import Feed, follow
from cluster.state import ClusterState, JobView
from journal.client import connect
from scripts.demo_service import Note
from synod.history.client import commit_json
from synod.history.format import parse_commit
from synod.local import LocalCluster
from tests.chaos.control import commits_of
from tests.chaos.history.jobs import JobHistory
from tests.chaos.history.placements import Placements

CLUSTER = "default"
AGENTS, SLOTS_EACH, TASK_CPU = 2, 3, 1024
GUARANTEED_SLOTS = 4
SQUARES = 16
SECONDS = 150.0

FILLER = f"""\
name: filler
team: batch
tasks:
  spin: {{command: exec sleep 3600, count: 100, cpu: {TASK_CPU}, memory: 16}}
"""
SUM = f"""\
name: sum
team: data
tasks:
  square:
    count: {SQUARES}
    cpu: {TASK_CPU}
    memory: 16
    command: sleep 1; echo $((SYNOD_TASK_INDEX * SYNOD_TASK_INDEX)) > $SYNOD_OUTPUT/n
  add:
    after: [square]
    cpu: {TASK_CPU}
    memory: 16
    command: echo $(($(cat $SYNOD_INPUTS/square/*/n | paste -sd+)))
"""


class JobsPart:
    def __init__(
        self, folder: Path, tls: str, console: Console, say: Callable[[str], None], note: Note
    ) -> None:
        self.folder, self.console, self.say, self.note = folder, console, say, note
        self.cluster = LocalCluster.create(
            folder / "shared", nodes=3, tls=tls, schedulers=1, agent_args=("--lease-ttl", "3")
        )

    async def run(self) -> None:
        try:
            with trio.fail_after(SECONDS), self.cluster.as_operator():
                await trio.to_thread.run_sync(self._start)
                async with (
                    connect(self.cluster.endpoints, **self.cluster.terms) as journal,
                    follow(journal) as feed,
                ):
                    await self._compete(feed)
                    await self._kill(feed)
                await self._check()
        finally:
            self.cluster.stop()

    def _start(self) -> None:
        self.say(f"another cluster starts, for two teams: {AGENTS} agents with {SLOTS_EACH} CPUs each")
        self.cluster.start(agents=False)
        self.cluster.wait_ready()
        for agent in range(1, AGENTS + 1):
            self.cluster.start_agent(agent, cpu=SLOTS_EACH * TASK_CPU, memory=1024)
        self.cluster.wait_agents()
        self.cluster.start_schedulers()
        (self.folder / "filler.yaml").write_text(FILLER)
        (self.folder / "sum.yaml").write_text(SUM)

    async def _synod(self, *words: str) -> str:
        self.say(f"$ synod {' '.join(words)}")
        command = [sys.executable, "-m", "synod", *words, "--dir", str(self.cluster.folder)]
        done = await trio.run_process(
            command, cwd=self.folder, capture_stdout=True, stderr=subprocess.STDOUT, check=False
        )
        said = done.stdout.decode()
        if done.returncode:
            raise RuntimeError(f"synod {' '.join(words)}: {said}")
        self.console.print(said.rstrip(), markup=False, highlight=False)
        return said

    async def _compete(self, feed: Feed) -> None:
        slots = AGENTS * SLOTS_EACH
        await self._synod("quota", "set", "batch")
        await self._synod("quota", "set", "data", "--guaranteed", f"cpu={GUARANTEED_SLOTS * TASK_CPU}")
        await self._synod("job", "run", "filler.yaml")
        found = _tasks(await feed.until(lambda state: state.counts(CLUSTER).running == slots))
        self.note(
            "a team borrows another's unused guaranteed capacity", _shown(found), found == {"batch": slots}
        )
        await self._synod("job", "run", "sum.yaml")
        state = await feed.until(lambda state: _tasks(state).get("data", 0) >= GUARANTEED_SLOTS)
        expected = {"data": GUARANTEED_SLOTS, "batch": slots - GUARANTEED_SLOTS}
        found = _tasks(state)
        self.note(
            "the owning team reclaims it by preemption",
            _shown(found),
            found == expected,
        )
        await self._synod("quota", "list")

    async def _kill(self, feed: Feed) -> None:
        cluster = self.cluster
        leader = await trio.to_thread.run_sync(cluster.leader)
        assert leader is not None, "there is no leader"
        faults: list[tuple[str, str, Callable[[], object]]] = [
            *((f"agent-{n}", f"agent {n}", partial(cluster.start_agent, n)) for n in range(1, AGENTS + 1)),
            ("scheduler-1", "the scheduler", cluster.start_schedulers),
            (f"node-{leader}", f"the leader, node {leader}", lambda: cluster.start_node(leader)),
        ]
        in_time = 0
        for name, what, _ in faults:
            in_time += not _sum(feed.state).state.has_ended
            self.say(f"[bold red]SIGKILL to {what}[/]")
            await trio.to_thread.run_sync(cluster.kill, name, signal.SIGKILL)
        for _, _, back in faults:
            await trio.to_thread.run_sync(back)
        await self._synod("job", "wait", "sum")
        result = (await self._synod("job", "logs", "sum", "add")).split()[-1]
        self.note(
            "a job completes although its agents, the scheduler and the leader are killed",
            f"the squares below {SQUARES} add up to {result}",
            in_time == len(faults) and result == str(sum(n * n for n in range(SQUARES))),
        )

    async def _check(self) -> None:
        commits = [parse_commit(commit_json(each)) for each in await commits_of(self.cluster)]
        jobs = JobHistory().fold(commits)
        wrong = [*jobs.violations, *Placements().fold(commits).violations]
        outcomes = Counter(jobs.outcomes.values())
        self.note(
            "at every revision: quotas add up, and each attempt has one outcome",
            wrong[0] if wrong else ", ".join(f"{n} {it.lower()}" for it, n in sorted(outcomes.items())),
            not wrong and outcomes["SUCCEEDED"] == SQUARES + 1 and outcomes["PREEMPTED"] >= GUARANTEED_SLOTS,
        )


def _tasks(state: ClusterState) -> dict[str, int]:
    return {team: used["tasks"] for team, used in sorted(state.used(CLUSTER).items())}


def _shown(tasks: dict[str, int]) -> str:
    return ", ".join(f"team {team} has {number} CPUs" for team, number in tasks.items())


def _sum(state: ClusterState) -> JobView:
    view = state.job(CLUSTER, next(name for name in state.jobs(CLUSTER) if name.startswith("sum")))
    assert view is not None
    return view
