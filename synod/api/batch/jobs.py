"""Describes, lists, cancels and terminates jobs."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import Any

from cluster.batch.jobs import ended_attempts
from cluster.offers import jobs as job_offers
from cluster.offers.tasks import stopping
from cluster.records import StopCode
from cluster.records.jobs import Cancellation
from cluster.state import ClusterState
from cluster.syntax import index_sets
from journal.offers import Offer
from schedulers.job import why
from synod.api.aws.errors import invalid, shortened
from synod.api.aws.pages import foreign_token
from synod.api.aws.parameters import acts_on
from synod.api.batch import find, present
from synod.api.batch.arns import DEFINITION, numbered
from synod.api.batch.calls import NAMED_MAX, Call
from synod.api.batch.checks import Json, refuse, unsupported
from synod.api.batch.find import BatchJob
from synod.api.batch.rights import may_see, visible_job
from synod.api.batch.statuses import Status, Statuses, status_of, statuses_of
from synod.api.batch.team_names import shown_name
from synod.api.core.calls import commits

LISTED_MAX = 1_000
FILTERED_DEFAULT = 100
REASON_CHARACTERS_MAX = 1_024
SHARE_FILTER = "SHARE_IDENTIFIER"


def require_job(call: Call, given: str) -> BatchJob:
    if job := visible_job(call, given):
        return job
    raise invalid(f"Job {shortened(given)} does not exist.")


@acts_on("jobs")
async def describe_jobs(call: Call) -> Json:
    """What does not exist is left out: Airflow's health check counts on that."""
    found = filter(None, (visible_job(call, given) for given in call.limited("jobs", NAMED_MAX, least=0)))
    return {"jobs": await _details(call, {job.id: job for job in found}.values())}


async def _details(call: Call, jobs: Iterable[BatchJob]) -> list[dict[str, Any]]:
    state, reasons = call.state, cache(partial(_why_waiting, call))
    statuses: dict[str, Statuses] = {}
    taken = []
    for job in jobs:
        if job.view.id not in statuses:
            statuses[job.view.id] = statuses_of(state, job.view)
        snapshot = present.snapshot(state, job, statuses[job.view.id])
        taken.append((snapshot, _reason_to_wait(snapshot, reasons)))
    details = []
    for snapshot, reason in taken:
        job, index = snapshot.job, snapshot.job.child or 0
        where = job.view.cluster, job.view.id, job.step.name, range(index, index + 1)
        ended = await ended_attempts(call.api.journal, *where) if snapshot.has_attempts else []
        details.append(present.detail(call.arns, snapshot, ended, reason))
    return details


def _reason_to_wait(snapshot: present.Snapshot, reasons: Callable[[str], dict[str, str]]) -> str:
    """The scheduler's reason is the whole step's, so it is not that of a child that waits for another job."""
    job, has_runnable = snapshot.job, bool(snapshot.statuses[Status.RUNNABLE])
    if snapshot.status is Status.RUNNABLE or (job.is_parent and has_runnable):
        return reasons(job.view.cluster).get(job.view.id, "")
    return ""


def _why_waiting(call: Call, cluster: str) -> dict[str, str]:
    return {each.job: each.reason for each in reversed(why.waiting(call.state, cluster, call.now()))}


@acts_on("jobQueue arrayJobId jobStatus filters(name values) maxResults nextToken", refused="multiNodeJobId")
async def list_jobs(call: Call) -> Json:
    """List a queue's jobs, newest first, or an array's children by index."""
    refuse(call.params, {"multiNodeJobId": "there are no multi-node jobs"})
    if len(call.given("jobQueue", "arrayJobId")) != 1:
        raise invalid("Exactly one of jobQueue and arrayJobId must be given.")
    jobs, more = _of_queue(call) if call.given("jobQueue") else _children(call)
    return {"jobSummaryList": await _details(call, jobs), **more}


def _of_queue(call: Call) -> tuple[list[BatchJob], Json]:
    name, _ = find.require_queue(call.state, call.get("jobQueue"))
    filters, status = call.limited("filters", 1, least=0), call.get("jobStatus")
    tests = [_filter(call, each.get("name") or "", each.get("values") or ()) for each in filters]
    if not filters or (status and filters[0]["name"] == SHARE_FILTER):  # as on AWS, other filters override it
        wanted = status or Status.RUNNING
        tests.append(lambda job: status_of(job, statuses_of(call.state, job.view)) == wanted)
    return call.paginate(
        find.jobs_of_queue(call.state, name),
        lambda job: f"{job.view.job.submitted_at:020.6f} {job.id}",
        keep=lambda job: all(test(job) for test in tests) and may_see(call, job),
        descending=True,
        most=LISTED_MAX,
        usual=FILTERED_DEFAULT if filters else LISTED_MAX,
    )


def _filter(call: Call, name: str, values: Iterable[str]) -> Callable[[BatchJob], bool]:
    """Return the test of one of ListJobs' filters: a job must fit one of its values."""
    tests = [_test(call, name, value) for value in values]
    if not tests:
        raise invalid("filters: values cannot be empty.")
    return lambda job: any(test(job) for test in tests)


def _test(call: Call, name: str, value: str) -> Callable[[BatchJob], bool]:
    def fits(pattern: str, text: str) -> bool:
        return text.startswith(pattern[:-1]) if pattern.endswith("*") else text == pattern

    def created(job: BatchJob) -> int:
        return present.milliseconds(job.view.job.submitted_at) or 0

    match name:
        case "JOB_NAME":
            return lambda job: fits(value.lower(), job.view.job.name.lower())
        case "JOB_DEFINITION":
            pattern, revision = numbered(DEFINITION, value)
            return lambda job: (
                (
                    fits(pattern, stored := job.submission.definition)
                    or fits(pattern, shown_name(call, stored))
                )
                and revision in (None, job.submission.revision)
            )
        case "SHARE_IDENTIFIER":
            return lambda job: job.submission.share_identifier == value
        case "BEFORE_CREATED_AT" | "AFTER_CREATED_AT":
            if not _is_number(value):
                raise invalid(f"filters: {name}: expected milliseconds since 1970, got {shortened(value)!r}.")
            sign = 1 if name == "AFTER_CREATED_AT" else -1
            return lambda job: sign * (created(job) - int(value)) > 0
    names = f"JOB_NAME, JOB_DEFINITION, {SHARE_FILTER}, BEFORE_CREATED_AT or AFTER_CREATED_AT"
    raise invalid(f"filters: expected the name {names}, got {shortened(name)!r}.")


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 18


def _children(call: Call) -> tuple[list[BatchJob], Json]:
    refuse(call.params, {"filters": "they do not apply to the children of an array"})
    parent, page = require_job(call, call.get("arrayJobId")), call.page(most=LISTED_MAX, usual=LISTED_MAX)
    if not parent.is_parent:
        raise invalid(f"Job {parent.id} is not an array job.")
    if page.after and not _is_number(page.after):
        raise foreign_token()
    passed = index_sets.below(min(int(page.after) + 1, parent.step.count)) if page.after else 0
    indexes = statuses_of(call.state, parent.view)[Status(call.get("jobStatus", Status.RUNNING))] & ~passed
    members: Iterator[int] = index_sets.members(indexes)
    found, token = page.cut(members, str)
    return [parent._replace(child=index) for index in found], {"nextToken": token}


@acts_on("jobId reason", serves="CancelJob TerminateJob")
@commits
def end_job(call: Call, state: ClusterState) -> Offer | None:
    """CancelJob ends what has not been placed, and has no effect on the rest. TerminateJob ends all."""
    reason, terminates = call.get("reason"), call.operation == "TerminateJob"
    if len(reason) > REASON_CHARACTERS_MAX:
        raise invalid(f"reason can have at most {REASON_CHARACTERS_MAX} characters.")
    job = require_job(call, call.get("jobId"))
    statuses = statuses_of(state, job.view)
    if job.child is not None:
        return _end_child(call, present.snapshot(state, job, statuses), terminates)
    if not terminates and not statuses[Status.PENDING] | statuses[Status.RUNNABLE]:
        return None
    cancellation = Cancellation(reason=reason, requested_at=call.now(), stops_tasks=terminates)
    return job_offers.cancel_job(job.view, cancellation)


def _end_child(call: Call, child: present.Snapshot, terminates: bool) -> Offer | None:
    """A child has a record of its own only once it is placed: its task. Stopping that ends it for good."""
    job = child.job
    if child.current is None and not child.status.has_ended:
        raise unsupported(
            f"Ending the waiting child {job.id}", f"end the array {job.view.id}, or wait until it starts"
        )
    task = call.state.task(job.view.cluster, child.current.task) if child.current and terminates else None
    return stopping(task, StopCode.USER_INITIATED, call.get("reason"), call.now()) if task else None
