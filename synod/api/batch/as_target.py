"""A job queue as a rule's target: a deferred SubmitJob, validated and authorized like an immediate one."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from cluster.records.batch import share_name
from cluster.records.events import TargetPayer
from synod.api.auth.policy.charging import stored_payer, tenant_owning
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError, invalid, shortened
from synod.api.aws.model import load
from synod.api.aws.protocols import json
from synod.api.aws.shapes import check
from synod.api.batch import SERVICE, find
from synod.api.batch.arns import BatchArns
from synod.api.batch.calls import Call
from synod.api.batch.checks import Json
from synod.api.batch.containers import REFERENCE
from synod.api.batch.submit import Wanted, wanted_job
from synod.api.core import calls
from synod.api.ecs.as_target import in_camel_case

BATCH_PARAMETERS = "JobDefinition JobName ArrayProperties.Size RetryStrategy.Attempts"
FROM_EVENTS = ("Parameters", "ContainerOverrides")
"""What of SubmitJob an event may decide."""
_CONSTANT = (*FROM_EVENTS, "ShareIdentifier", "Tags")


def needs_of(call: calls.Call[Any], target: Json) -> Iterable[Need]:
    """Return what the caller would need to submit the target's job itself. Raises ``ApiError``."""
    return SERVICE.rights["SubmitJob"](_as_submit_job(call, target, None))


def payer_of_target(call: calls.Call[Any], target: Json, *, from_event: bool) -> TargetPayer:
    """Return who is charged for a target's jobs, and where. Raises ``ApiError`` if none could run."""
    submit = _as_submit_job(call, target, target.get("Input"))
    if from_event:  # it may have any parameter
        task = find.require_definition(call.state, submit.get("jobDefinition")).record.task_definition
        at = call.state.definition(task)
        command = at.record.container_definitions[0].command if at else ()
        names = (word.removeprefix(REFERENCE) for word in command if word.startswith(REFERENCE))
        submit = replace(submit, params={**submit.params, "parameters": dict.fromkeys(names, "x")})
    wanted = _checked(submit, wanted_job(submit, call.state))
    queue = find.require_queue(call.state, submit.get("jobQueue"))[1].record
    confined = wanted.job.steps[0].run.confined
    follows_queue = not confined and wanted.job.team in (share_name(it.environment) for it in queue.choices)
    team = "" if follows_queue else wanted.job.team
    others = set() if team else {it.cluster for it in queue.choices} - {wanted.cluster, *call.who.teams}
    uncharged = tuple(it for it in sorted(others) if not call.who.tenant_of(it))
    return TargetPayer(team=team, confined=confined, cluster=wanted.cluster, other_clusters=uncharged)


def job_of(
    call: calls.Call[Any], target: Json, payer: TargetPayer, text: str | None, *, from_event: bool
) -> Wanted:
    """Return the job for a target's input. ``payer``: as when the target was put. Raises ``ApiError``."""
    submit = _as_submit_job(call, target, text, FROM_EVENTS if from_event else _CONSTANT)
    name, queue = find.require_queue(call.state, submit.get("jobQueue"))
    clusters = {payer.cluster, *payer.other_clusters}
    if clusters.isdisjoint(it.cluster for it in queue.record.choices):
        raise invalid(f"Job queue {name} has another cluster now: put the target again.")
    stored = stored_payer(call.state, payer.cluster, payer.team, payer.confined)
    return _checked(submit, wanted_job(submit, call.state, stored, clusters))


def _checked(call: Call, wanted: Wanted) -> Wanted:
    """Naming a revision would not help: its number is used again once the definition has been deleted."""
    name = find.require_definition(call.state, call.get("jobDefinition")).record.name
    if not wanted.job.steps[0].run.confined and (team := tenant_owning(call.state, wanted.cluster, name)):
        why = f"Team {team} can replace job definition {name}, which would run unconfined"
        raise invalid(f"{why}: have a member put the target.")
    return wanted


def _as_submit_job(
    call: calls.Call[Any], target: Json, text: str | None, allowed: tuple[str, ...] = _CONSTANT
) -> Call:
    if not target.get("BatchParameters"):
        raise invalid("BatchParameters are required if the target is a job queue.")
    try:
        given = json.load((text or "").encode())
    except ApiError as error:
        raise invalid(f"The input must be a JSON object. {error.message}") from None
    if others := given.keys() - set(allowed):
        raise invalid(f"The input can have {', '.join(allowed)}, but not {shortened(min(others))}.")
    params = {
        **in_camel_case({**target["BatchParameters"], "ContainerOverrides": given.get("ContainerOverrides")}),
        **{name[0].lower() + name[1:]: it for name, it in given.items() if name != "ContainerOverrides"},
        "jobQueue": target["Arn"],
    }
    check(load(SERVICE.name, SERVICE.version).operations["SubmitJob"].input, params)
    arns = BatchArns(call.arns.region, call.arns.account)
    return replace(call, operation="SubmitJob", params=params, arns=arns)
