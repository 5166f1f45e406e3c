"""A job template as a rule's target. Putting the target requires the permissions to run its tasks."""

from collections.abc import Iterator
from dataclasses import replace

from cluster.records.events import TargetPayer
from cluster.records.jobs import Job
from cluster.state import ClusterState
from synod.api.auth.policy.charging import denied, on_own_work, on_work, payer_of
from synod.api.auth.policy.needs import Need
from synod.api.ecs.calls import Call
from synod.api.ecs.rights import to_run
from synod.api.events.retries import Undelivered

EVENT_VARIABLE = "SYNOD_EVENT"
EVENT_BYTES_MAX = 8_192
"""As ECS limits overrides: the record of each task has a copy."""
_SEE = "ecs:DescribeTasks"


def visible_template(call: Call, named: str) -> Job | None:
    """``named``: ``CLUSTER/TEMPLATE``. One that the caller may not see does not exist for it."""
    cluster, _, name = named.partition("/")
    at = call.state.templates(cluster).get(name)
    return at.record if at and call.who.may(on_work(call.arns, _SEE, cluster, at.record.team)) else None


def needs_of_template(call: Call, named: str) -> Iterator[Need]:
    cluster, job, teams = named.partition("/")[0], visible_template(call, named), call.api.teams.names()
    yield on_own_work(call.who, call.arns, _SEE, cluster)
    needs = {}  # many steps need the same, and a call can name only so many resources
    for run in (step.run for step in job.steps) if job else ():
        overrides = run.overrides.to_map() if run.overrides else None
        for need in to_run(call.state, call.arns, cluster, run.task_definition, overrides, teams):
            needs[repr(need)] = need
    yield from needs.values()


def payer_of_template(call: Call, named: str) -> TargetPayer:
    """Return the template's team. Raises ``ApiError`` unless the caller may charge such tasks to it."""
    if (job := visible_template(call, named)) is None:
        return TargetPayer()
    caller = payer_of(call.who, call.state, named.partition("/")[0], job.team)
    payer = TargetPayer(team=caller.team, confined=caller.confined)
    if not _is_of(job, payer):
        raise denied(f"Job template {named} was stored by an operator, so only an operator can target it.")
    return payer


def _is_of(job: Job, payer: TargetPayer) -> bool:
    """Say whether a job is charged and confined as if this payer had stored it."""
    return job.team == payer.team and (not payer.confined or all(step.run.confined for step in job.steps))


def job_for_event(state: ClusterState, named: str, payer: TargetPayer, event: str) -> Job:
    """Return the job that an event starts. ``payer``: as when the target was put. Raises ``Undelivered``."""
    cluster, _, name = named.partition("/")
    if (at := state.templates(cluster).get(name)) is None:
        raise Undelivered(f"job template {named} does not exist", is_final=True)
    job = at.record
    if not _is_of(job, payer):
        why = "has changed its team, or an operator has replaced it: put the target again"
        raise Undelivered(f"job template {named} {why}", is_final=True)
    if (size := len(event.encode(errors="replace"))) > EVENT_BYTES_MAX:
        why = f"{EVENT_VARIABLE} takes {EVENT_BYTES_MAX} bytes, not {size}: select less with InputPath"
        raise Undelivered(why, is_final=True)
    return replace(job, environment={EVENT_VARIABLE: event})
