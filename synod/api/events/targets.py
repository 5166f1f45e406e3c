"""The calls about a rule's targets. A target that could never work is refused when it is put."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster.arn import unscoped
from cluster.messages.records import queue_key
from cluster.records.events import Rule, TargetPayer, webhook_key
from synod.api.aws.errors import ApiError, invalid
from synod.api.aws.model import load
from synod.api.aws.parameters import acts_on
from synod.api.aws.shapes import answer
from synod.api.batch.as_target import BATCH_PARAMETERS, payer_of_target
from synod.api.ecs.as_target import ECS_PARAMETERS, ECS_PARAMETERS_STORED, NO_ROLE, in_camel_case, run_of
from synod.api.ecs.calls import Call
from synod.api.events import inputs, store
from synod.api.events.arns import Sink, sink_of
from synod.api.events.sealed import DESTINATION
from synod.api.events.templates import payer_of_template, visible_template

TARGETS_MAX = 5
TARGETS_A_CALL_MAX = 10

_COMMON = {"Id", "Arn", "RoleArn", "RetryPolicy", "DeadLetterConfig", *inputs.INPUTS}
_OWN: Mapping[Sink | None, str] = {
    Sink.TASK: "EcsParameters",
    Sink.QUEUE: "SqsParameters",
    Sink.JOB_QUEUE: "BatchParameters",
}


@acts_on(
    f"""Rule EventBusName Targets(
        Id Arn Input InputPath InputTransformer(InputPathsMap InputTemplate) DeadLetterConfig.Arn
        RetryPolicy(MaximumRetryAttempts MaximumEventAgeInSeconds) SqsParameters.MessageGroupId
        EcsParameters({ECS_PARAMETERS} Tags(Key Value)) BatchParameters({BATCH_PARAMETERS})
    )""",
    stored=f"Targets(EcsParameters({ECS_PARAMETERS_STORED}))",
    ignored={"Targets.RoleArn": NO_ROLE},
    refused="""Targets(
        AppSyncParameters HttpParameters KinesisParameters RedshiftDataParameters
        RunCommandParameters SageMakerPipelineParameters
    )""",
)
async def put_targets(call: Call) -> Mapping[str, Any]:
    shape = load("events", "2015-10-07").operations["PutTargets"].input.members["Targets"]
    given = answer(shape, call.limited("Targets", TARGETS_A_CALL_MAX))  # without nulls
    if len({target["Id"] for target in given}) < len(given):
        raise invalid("Targets must have distinct Ids.")
    before = await store.RULE_TABLE.get(call.api.journal, store.rule_name(call))
    good, payers, failed = {}, {}, []
    for index, target in enumerate(given):
        try:
            payer = _check(call, target, before)
        except (ValueError, ApiError) as error:
            why = error.message.removeprefix("Target: ") if isinstance(error, ApiError) else error
            raise invalid(f"Targets[{index}]: {why}") from None
        if why := await _missing(call, target):
            failed.append(
                {"TargetId": target["Id"], "ErrorCode": "ResourceNotFoundException", "ErrorMessage": why}
            )
        else:
            good[target["Id"]], payers[target["Id"]] = target, payer

    def put(old: Rule | None) -> Rule:
        rule = store.existing(call, old)
        if len(targets := {**rule.targets, **good}) > TARGETS_MAX:
            raise store.too_many(f"A rule can have at most {TARGETS_MAX} targets.")
        charged = {name: it for name, it in {**rule.payers, **payers}.items() if it != TargetPayer()}
        return store.confined(call, replace(rule, targets=targets, payers=charged)) if good else rule

    await store.change(call, put)
    return {"FailedEntryCount": len(failed), "FailedEntries": failed}


def dead_letter_arn(target: Mapping[str, Any]) -> str:
    return (target.get("DeadLetterConfig") or {}).get("Arn") or ""


def foreign_member(target: Mapping[str, Any]) -> str:
    """Return the name of a member that is for another kind of target; "" if there is none."""
    own = _OWN.get(sink_of(target["Arn"])[0])
    return min((name for name in target if name not in _COMMON and name != own), default="")


def _check(call: Call, target: Mapping[str, Any], before: Rule | None) -> TargetPayer:
    """Return who is charged for what it starts. Raises ``ValueError`` or ``ApiError``."""
    sink, name = sink_of(target["Arn"])
    if sink is None:
        raise ValueError(
            "Arn must name an ECS cluster, an SQS queue, a Batch job queue, a webhook (`synod webhook list`)"
            ", an API destination or a job template (`synod job template list`)."
        )
    if member := foreign_member(target):
        raise ValueError(f"{member} is not supported for this target.")
    if dead_letter_arn(target) and sink_of(dead_letter_arn(target))[0] is not Sink.QUEUE:
        raise ValueError("DeadLetterConfig.Arn must name an SQS queue.")
    inputs.check(target)
    if sink is Sink.TASK:
        payer = before.payers.get(target["Id"], TargetPayer()) if before else TargetPayer()
        stored = before.targets.get(target["Id"], {}) if before else {}
        network = in_camel_case(stored.get("EcsParameters", {})).get("networkConfiguration")
        _, run = run_of(call, target, "", earlier=payer.membership, stored_network=network)
        if (at := call.state.definition(run.task_definition)) and at.record.job_digest:
            raise ValueError(
                f"Task definition {at.record.name} is a job's, and is deleted when no job needs it:"
                " target a job template (`synod job template`), or register a copy."
            )
        return TargetPayer(team=run.team, confined=run.confined, membership=run.membership)
    if sink is Sink.JOB_QUEUE:
        return payer_of_target(call, target, from_event=inputs.depends_on_event(target))
    return payer_of_template(call, name) if sink is Sink.TEMPLATE else TargetPayer()


async def _missing(call: Call, target: Mapping[str, Any]) -> str:
    for sink, name in map(sink_of, (target["Arn"], dead_letter_arn(target))):
        if sink is Sink.QUEUE and not await call.api.journal.get(queue_key(name)):
            return f"Queue {name} does not exist."
        if sink is Sink.WEBHOOK and "/" in name:
            destination = await DESTINATION.table.get(call.api.journal, name.partition("/")[0])
            if destination is None or destination.id != name.partition("/")[2]:
                return f"API destination {name} does not exist."
        elif sink is Sink.WEBHOOK and not await call.api.journal.get(webhook_key(name)):
            return f"Webhook {name} does not exist: an operator adds it with `synod webhook add`."
        if sink is Sink.TEMPLATE and not visible_template(call, name):
            return f"Job template {name} does not exist: store it with `synod job template add`."
    return ""


@acts_on("Rule EventBusName Ids", ignored={"Force": "there are no managed rules"})
async def remove_targets(call: Call) -> Mapping[str, Any]:
    def remove(old: Rule | None) -> Rule:
        rule = store.existing(call, old)
        targets = {key: it for key, it in rule.targets.items() if key not in call.get("Ids")}
        return replace(
            rule, targets=targets, payers={key: it for key, it in rule.payers.items() if key in targets}
        )

    await store.change(call, remove)
    return {"FailedEntryCount": 0, "FailedEntries": []}


@acts_on("Rule EventBusName Limit NextToken")
async def list_targets_by_rule(call: Call) -> Mapping[str, Any]:
    targets = (await store.find(call)).targets
    ids, more = call.paginate(targets)
    return {"Targets": [targets[target_id] for target_id in ids], **more}


@acts_on("TargetArn EventBusName Limit NextToken")
async def list_rule_names_by_target(call: Call) -> Mapping[str, Any]:
    names, more = call.paginate(
        store.short_name(rule.name)
        for rule in await store.every(call)
        if any(unscoped(it["Arn"]) == unscoped(call.get("TargetArn")) for it in rule.targets.values())
    )
    return {"RuleNames": names, **more}
