"""Requests to an agent's store, and their authorization. PURE."""

from enum import StrEnum
from typing import NamedTuple

from cluster.codec import Record
from cluster.kinds import NAME, Kind
from cluster.records.bundles import DIGEST, Bundle
from cluster.records.jobs import Attempt, Job
from journal.util.lazy import dataclass

PATH = "/bundle"
RESULTS_PATH = "/job-results"
"""Takes ``COPY`` for a key of ``Kind.RESULTS``."""
IMAGES = b"image:"
"""Before the name of a built image, in place of a key: the engine keeps it, so its bundle has no record."""
KEY_BYTES_MAX = 1024


class Operation(StrEnum):
    PUT = "put"
    GET = "get"
    COPY = "copy"
    """Have it, from the agents that its record names if need be."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BundleRequest(Record):
    operation: Operation
    instance: str
    key: str
    """Of the bundle's record."""
    team: str = ""
    digest: str
    job: str = ""
    service: str = ""
    task: str = ""
    """For which an agent asks. A service without a task: for a preparation."""

    def problem(self) -> str | None:
        if not all(NAME.fullmatch(name or "-") for name in (self.team, self.job, self.service, self.task)):
            return "team, job, service and task must be names"
        is_key = len(self.key) <= KEY_BYTES_MAX and all(map(NAME.fullmatch, self.key.split("/")))
        return None if is_key and DIGEST.fullmatch(self.digest) else "expected a key and a SHA-256"


class Name(NamedTuple):
    """Of a bundle."""

    key: bytes
    """Of its record."""
    team: str
    digest: str

    def request(
        self, operation: Operation, instance: str, job: str = "", task: str = "", service: str = ""
    ) -> BundleRequest:
        key, team, digest = self.key.decode(), self.team, self.digest
        return BundleRequest(
            operation=operation,
            instance=instance,
            key=key,
            team=team,
            digest=digest,
            job=job,
            service=service,
            task=task,
        )


def agent_may(
    instance: str, cluster: str, asked: BundleRequest, bundle: Bundle | None, work: tuple[Job, Attempt] | None
) -> bool:
    """Say whether another agent has a reason: knowing a digest is none.

    ``bundle``: the record at the key. ``work``: the job and the open attempt that the request names.
    """
    job = work[0] if work and work[1].instance == instance and work[0].team == asked.team else None
    if asked.operation is Operation.PUT:
        return job is not None and asked.key.encode() == Kind.CHECKPOINT.key(cluster, instance, asked.task)
    if asked.operation is not Operation.GET or bundle is None:
        return False
    if (bundle.team, bundle.digest) != (asked.team, asked.digest):
        return False
    if instance in bundle.homes:
        return True
    step = work[0].step(work[1].step) if work and work[1].instance == instance else None
    if step and step.run.project_files and not bundle.team:
        return step.run.project_files.digest == bundle.digest
    if job is None or work is None:
        return False
    is_checkpoint = (bundle.job, bundle.step, bundle.index) == (asked.job, work[1].step, work[1].index)
    return is_checkpoint or (job.files is not None and job.files.digest == bundle.digest)
