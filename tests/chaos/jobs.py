"""Job workload for ``tests.chaos.control``: two teams at quota, with failing, urgent and cancelled jobs."""

import random
import time
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from cluster import offers
from cluster.feed import Feed
from cluster.keys import DEFAULT_CLUSTER
from cluster.records import QueuedRun
from cluster.records.jobs import Cancellation, Dependency, Job, Step
from cluster.records.shares import Share
from cluster.state import ClusterState
from cluster.update import change
from journal.client import Journal
from journal.errors import JournalError
from journal.offers import Offer
from schedulers.job.relays import ARRAY_TASKS_MIN
from schedulers.run_task import define_command
from synod.local import LocalCluster
from tests.chaos.background import Background
from tests.chaos.history.jobs import JobHistory

TASK_CPU = 128
SHARES = {
    "red": Share(maximum={"tasks": 3}),
    "blue": Share(weight=2, guaranteed={"cpu": 2 * TASK_CPU}, maximum={"cpu": 4 * TASK_CPU}),
}
UNFINISHED_MAX = 4
SCRIPT = (
    'me="$SYNOD_JOB $SYNOD_STEP $SYNOD_TASK_INDEX $SYNOD_ATTEMPT"; echo "begin $me" >> {file};'
    " case $SYNOD_TASK_COUNT/$SYNOD_TASK_INDEX in ?/*) sleep 1;; */40) sleep 3;; esac;"
    ' [ "$SYNOD_TASK_INDEX$SYNOD_ATTEMPT" != 11 ] || exit 1; echo "done $me" >> {file}'
)
"""The shell command of every job task; it logs its start and end. The task with index 1 fails its first
attempt. In a job of ten or more tasks only index 40 is slow, so that the tasks that the scheduler has lined
up behind it on the same machine go back to the queue."""


class JobLoad(Background):
    """Submits jobs from a background thread until ``stop``."""

    def __init__(self, cluster: LocalCluster, file: Path, seed: int) -> None:
        self._file, self._rng = file, random.Random(seed)
        super().__init__(cluster)

    async def _work(self, journal: Journal, feed: Feed) -> None:
        while True:
            with suppress(JournalError):  # expected while faults are injected
                await self._act(journal, feed)
            if await self._sleep_or_stop(self._rng.uniform(0.5, 2.0)):
                return

    async def _act(self, journal: Journal, feed: Feed) -> None:
        for team in SHARES.keys() - feed.state.shares(DEFAULT_CLUSTER).keys():
            await change(journal, feed, partial(_sharing, team))
        jobs = feed.state.jobs(DEFAULT_CLUSTER)
        views = filter(None, (feed.state.job(DEFAULT_CLUSTER, name) for name in jobs))
        unfinished = [view for view in views if view.job.team and not view.state.has_ended]
        if len(unfinished) >= UNFINISHED_MAX:
            cancel = offers.cancel_job(self._rng.choice(unfinished), Cancellation(reason="chaos"))
            if cancel and self._rng.random() < 0.15:
                await journal.offer(cancel)
            return
        command = ["sh", "-c", SCRIPT.format(file=self._file)]
        definition = await define_command(
            journal, feed, command, wall=time.time, cpu=TASK_CPU, memory=32, stop_timeout_s=2
        )

        def step(name: str, count: int, *after: str, gang: bool = False) -> Step:
            run = QueuedRun(task_definition=definition.name, count=count)
            needs = tuple(Dependency(step=dependency) for dependency in after)
            return Step(name=name, run=run, after=needs, attempts=2, retry_delay_s=0.1, gang=gang)

        steps = (
            step("array", ARRAY_TASKS_MIN if self._rng.random() < 0.15 else self._rng.randint(2, 6)),
            step("join", 2, "array", gang=self._rng.random() < 0.5),
        )
        team, priority = self._rng.choice(sorted(SHARES)), self._rng.choice([0, 0, 5])
        job = Job(name="chaos", steps=steps, team=team, priority=priority, submitted_at=time.time())
        await journal.offer(offers.submit_job(DEFAULT_CLUSTER, f"chaos-{self._rng.getrandbits(24):06x}", job))


def _sharing(team: str, state: ClusterState) -> tuple[Offer, None]:
    return offers.set_share(state, DEFAULT_CLUSTER, team, SHARES[team]), None


def unexplained_failures(
    history: JobHistory, casualties: Container[str], doomed: Container[str]
) -> Iterator[str]:
    """Yield a violation for each job attempt that failed or was lost without a known cause.

    Only task 1's first attempt (see ``SCRIPT``) and the ``doomed`` jobs may fail. Only ``casualties``, the
    tasks killed by a machine fault, may be lost.
    """
    for (job, step, index, number), attempt in history.attempts.items():
        outcome, reason = attempt["outcome"], attempt.get("stoppedReason", "")
        may_fail = job in doomed or (index, number, attempt.get("exitCode")) == (1, 1, 1)
        if (outcome == "FAILED" and not may_fail) or (
            outcome == "LOST" and attempt["task"] not in casualties
        ):
            yield f"{job, step, index, number} is {outcome}, which no fault explains: {reason}"


def problems(history: JobHistory, written: Iterable[str], doomed: Container[str] = ()) -> Iterator[str]:
    """Yield each mismatch between the job outcomes in the journal and ``written``, the tasks' own log.

    Every job must have succeeded or been cancelled, except the ``doomed`` ones, which are meant to fail.
    """
    lines = [(what, job, step, int(i), int(n)) for what, job, step, i, n in map(str.split, written)]
    yield from (
        f"job {job} is {state}"
        for job, state in history.states.items()
        if state not in ("SUCCEEDED", "CANCELLED") and job not in doomed
    )
    yield from (f"{line} was written {times} times" for line, times in Counter(lines).items() if times > 1)
    position = {line: number for number, line in enumerate(lines)}
    array_done: dict[str, int] = {}
    for attempt, outcome in history.outcomes.items():
        if outcome == "SUCCEEDED" and ("done", *attempt) not in position:
            yield f"{attempt} succeeded, but never finished its work"
        elif outcome == "SUCCEEDED" and attempt[1] == "array":
            array_done[attempt[0]] = max(array_done.get(attempt[0], 0), position["done", *attempt])
    for line, number in position.items():
        if line[1:] not in history.outcomes:
            yield f"{line[1:]} ran, but has no outcome"
        elif line[2] == "join" and number < array_done.get(line[1], len(lines)):
            yield f"{line[1:]} began before its dependencies had succeeded"
