"""Probe jobs that run on a machine during its fault, and their expected outcomes.

Each is allowed one attempt and is pinned to that machine. A *witness* job runs until the fault is over. A
*greedy* job keeps filling the disk.
"""

import sys
from collections.abc import Iterator, Sequence

from cluster.records import ConstraintType, PlacementConstraint, QueuedRun, TaskOverride
from cluster.records.disk import DISK_LIMIT, DISK_PRESSURE
from cluster.records.jobs import Job, Step
from tests.chaos.history.jobs import JobHistory
from tests.chaos.machines.outages import RESTART_STOP_REASONS, Fault, Outage

MACHINE = "chaos.machine"
"""The instance attribute that holds the machine's number."""
WITNESS, GREEDY = "witness", "greedy"
EVICTIONS = {Fault.GREEDY_TASK: DISK_PRESSURE, Fault.EXCEEDED_CLAIM: DISK_LIMIT}
CLAIM_MIB = 64
_GROW = """
import itertools, os, time
with open("hoard", "wb") as file:
    for block in itertools.count():
        os.posix_fallocate(file.fileno(), block << 23, 1 << 23)
        time.sleep(0.08)
"""
GREEDY_COMMAND = (sys.executable, "-I", "-S", "-c", _GROW)
"""A command that fills the disk at 100 MiB/s. It only allocates, since all machines share one real disk."""


def job_id(name: str, outage: int) -> str:
    return f"{name}-{outage}"


def witness_command(file: str, folder: str) -> list[str]:
    """Return the command of a job that runs throughout a machine fault. It logs its start and end to
    ``file``, and exits once ``folder`` contains a file named after the job."""
    script = (
        f'me="$SYNOD_JOB $SYNOD_STEP $SYNOD_TASK_INDEX $SYNOD_ATTEMPT"; echo "begin $me" >> {file};'
        f' until [ -e {folder}/$SYNOD_JOB ]; do sleep 0.5; done; echo "done $me" >> {file}'
    )
    return ["sh", "-c", script]


def job_on(machine: int, name: str, definition: str, now: float, disk_mib: int | None = None) -> Job:
    there = PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=f"attribute:{MACHINE} == {machine}")
    claim = TaskOverride(disk=disk_mib)
    run = QueuedRun(task_definition=definition, count=1, placement_constraints=(there,), overrides=claim)
    return Job(name=name, steps=(Step(name=name, run=run, preemptible=False),), submitted_at=now)


def greedy_jobs(outages: Sequence[Outage]) -> dict[str, str]:
    """Return the ids of the disk-filling jobs, each with the expected prefix of its stop reason."""
    return {
        job_id(GREEDY, number): EVICTIONS[outage.fault]
        for number, outage in enumerate(outages)
        if outage.fault in EVICTIONS
    }


def problems(history: JobHistory, outages: Sequence[Outage]) -> Iterator[str]:
    """Yield a violation for each probe job with a wrong outcome. The job that runs throughout a fault must
    succeed, after one lost attempt if the machine restarted. A disk-filling job must be evicted."""
    for number, outage in enumerate(outages):
        job = job_id(WITNESS, number)
        expected = ["LOST", "SUCCEEDED"] if outage.fault in RESTART_STOP_REASONS else ["SUCCEEDED"]
        outcomes = [outcome for attempt, outcome in history.outcomes.items() if attempt[0] == job]
        if outcomes != expected:
            yield f"{outage.fault}: expected the attempts {expected} of job {job}, got {outcomes}"
    for job, expected_reason in greedy_jobs(outages).items():
        reason = history.attempts.get((job, GREEDY, 0, 1), {}).get("stoppedReason", "")
        if history.states.get(job) != "FAILED" or not reason.startswith(expected_reason):
            yield f"job {job}: expected {expected_reason}, got {history.states.get(job)}: {reason}"
