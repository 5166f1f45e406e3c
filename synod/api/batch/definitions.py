"""Job definitions. Each revision has a task definition, in a family of its own, that its jobs run."""

from dataclasses import replace
from typing import Any

from cluster import offers
from cluster.fit.strategies import FARGATE
from cluster.kinds import Kind
from cluster.offers.common import put_if
from cluster.records import DefinitionStatus
from cluster.records.batch import JobDefinition, JobSettings
from cluster.records.protections import Protection
from cluster.state import ClusterState
from journal.offers import Offer
from synod.api.auth.policy.charging import shown_families
from synod.api.aws import tags
from synod.api.aws.errors import invalid, shortened
from synod.api.aws.parameters import acts_on
from synod.api.batch import containers, find
from synod.api.batch.arns import DEFINITION, numbered
from synod.api.batch.calls import NAMED_MAX, Call
from synod.api.batch.checks import Json, record_of, refuse, unsupported
from synod.api.batch.team_names import SHORT_NAME, shown_name
from synod.api.core.calls import commits
from synod.api.core.followers import check_new_revision
from synod.api.ecs.log_groups import check_log_options

SETTINGS = """parameters propagateTags timeout.attemptDurationSeconds
    retryStrategy(attempts evaluateOnExit(action onExitCode onReason onStatusReason))"""
"""The parameters of ``JobSettings`` that SubmitJob has by the same names."""
ONE_CONTAINER = "a job is one container; use containerProperties, or a job file (synod job run)"
NO_CONSUMABLES = "there are no consumable resources"

_CONTAINER = f"""
    {containers.OVERRIDABLE} image jobRoleArn executionRoleArn user privileged readonlyRootFilesystem
    secrets(name valueFrom) repositoryCredentials.credentialsParameter ulimits(name softLimit hardLimit)
    runtimePlatform(cpuArchitecture operatingSystemFamily) mountPoints(sourceVolume containerPath readOnly)
    volumes(name host.sourcePath s3filesVolumeConfiguration(fileSystemArn rootDirectory accessPointArn)
        efsVolumeConfiguration(fileSystemId rootDirectory authorizationConfig.accessPointId))
    linuxParameters(devices(hostPath containerPath permissions) initProcessEnabled sharedMemorySize
        tmpfs(containerPath size mountOptions) maxSwap swappiness)
    logConfiguration(logDriver options secretOptions(name valueFrom)) ephemeralStorage.sizeInGiB
    enableExecuteCommand
"""
_MOUNT_PORTS = """containerProperties.volumes(
    efsVolumeConfiguration.transitEncryptionPort s3filesVolumeConfiguration.transitEncryptionPort
)"""
_MOUNT_OPTIONS = (
    "containerProperties.volumes.efsVolumeConfiguration(transitEncryption authorizationConfig.iam)"
)
_REFUSED = {
    "nodeProperties eksProperties ecsProperties": ONE_CONTAINER,
    "consumableResourceProperties": NO_CONSUMABLES,
}


def log_group_for(call: Call, name: str) -> str:
    """Permissions are on whole log groups, so a team's jobs write to one of the team's own by default."""
    team = call.api.teams.owner(name)
    if team in ("", "*"):
        return containers.LOG_GROUP
    return f"/ecs/{team if call.get(SHORT_NAME) else name}"  # engines have a name for each task


async def _latest(call: Call) -> Json:
    revisions = find.revisions(call.state, call.get("jobDefinitionName"))
    return {"containerProperties": revisions[-1].record.container_properties} if revisions else {}


@acts_on(
    f"jobDefinitionName type containerProperties({_CONTAINER}) {SETTINGS} schedulingPriority tags"
    " platformCapabilities",
    stored="containerProperties.fargatePlatformConfiguration",
    ignored={
        "containerProperties.networkConfiguration": "jobs have no public addresses",
        _MOUNT_PORTS: "the operator mounts file systems on the machine, with the options they need",
    },
    unenforced={_MOUNT_OPTIONS: Protection.MOUNT_SECURITY},
    present=_latest,
    refused=f"{' '.join(_REFUSED)} containerProperties.instanceType",
)
async def register_job_definition(call: Call) -> Json:
    name = call.get("jobDefinitionName")
    if call.get("type") != "container":
        raise unsupported(f"type {call.get('type')}", ONE_CONTAINER)
    refuse(call.params, _REFUSED)
    properties = call.get("containerProperties", {})
    task = containers.task_definition(
        name,
        properties,
        log_group_for(call, name),
        family=f"{name}-batch-{call.new_id()[:12]}",  # never used again: agents remember definitions by name
        revision=1,
        networkMode="awsvpc" if FARGATE in call.get("platformCapabilities", ()) else None,
        registeredAt=call.now(),
        registeredBy=call.principal if call.who.name else "",
    )
    check_log_options(task)
    settings = call.given("parameters", "retryStrategy", "timeout", "schedulingPriority", "propagateTags")
    first = JobDefinition(
        name=name,
        revision=1,
        task_definition=task.name,
        container_properties=properties,
        platform_capabilities=tuple(call.get("platformCapabilities", ())),
        settings=record_of(JobSettings, settings),
        tags=tags.merge({}, call.get("tags", {})),
        short_name=call.get(SHORT_NAME, ""),
    )

    def decide(state: ClusterState) -> tuple[Offer, int]:
        highest = max((at.record.revision for at in find.revisions(state, name)), default=0)
        record = replace(first, revision=highest + 1)
        while Kind.JOB_DEFINITION.key(record.id) in state.invalid:  # an invalid record keeps its number
            record = replace(record, revision=record.revision + 1)
        put = put_if(Kind.JOB_DEFINITION.key(record.id), 0, record, f"register job definition {name}")
        return offers.together(put, offers.register_task_definition(task)), record.revision

    await check_new_revision(call, name, is_of_batch=True)
    revision = await call.change(decide)
    arn = call.arns.definition(name, revision)
    return {"jobDefinitionName": shown_name(call, name), "jobDefinitionArn": arn, "revision": revision}


@acts_on("jobDefinition")
@commits
def deregister_job_definition(call: Call, state: ClusterState) -> Offer | None:
    """Make a revision INACTIVE. Jobs that were submitted still run."""
    given = call.get("jobDefinition")
    if numbered(DEFINITION, given)[1] is None:
        raise invalid(f"jobDefinition: expected NAME:REVISION or an ARN, got {shortened(given)!r}.")
    at = find.require_definition(state, given)
    if not at.record.is_active:
        return None
    key, inactive = Kind.JOB_DEFINITION.key(at.record.id), replace(at.record, deregistered_at=call.now())
    parts = [put_if(key, at.revision, inactive, f"deregister job definition {inactive.name}")]
    task = state.definition(inactive.task_definition)
    if task and task.record.status is DefinitionStatus.ACTIVE:
        new = replace(task.record, status=DefinitionStatus.INACTIVE, deregistered_at=call.now())
        parts.append(offers.change_task_definition(task.record, new, task.revision))
    return offers.together(*parts)


@acts_on("jobDefinitions jobDefinitionName status maxResults nextToken")
async def describe_job_definitions(call: Call) -> Json:
    """List by name, the latest revision first. What does not exist is left out."""
    state, name, status = call.state, call.get("jobDefinitionName"), call.get("status")
    if status not in (None, "ACTIVE", "INACTIVE"):
        raise invalid(f"status: expected ACTIVE or INACTIVE, got {shortened(status)!r}.")
    if named := call.limited("jobDefinitions", NAMED_MAX, least=0):
        found = list(filter(None, (find.definition(state, given) for given in named)))
    else:
        found = find.revisions(state, name) if name else list(state.records(Kind.JOB_DEFINITION).values())
    is_shown = shown_families(call.who, state)
    records, more = call.paginate(
        {at.record.id: at.record for at in found if is_shown(at.record.name)}.values(),
        lambda record: f"{record.name} {10**10 - record.revision:010d}",
        keep=lambda record: status in (None, _status(record)) and name in (None, "", record.name),
    )
    return {"jobDefinitions": [_shown(call, record) for record in records], **more}


def _status(record: JobDefinition) -> str:
    return "ACTIVE" if record.is_active else "INACTIVE"


def _shown(call: Call, record: JobDefinition) -> dict[str, Any]:
    return {
        "jobDefinitionName": shown_name(call, record.name),
        "jobDefinitionArn": call.arns.definition(record.name, record.revision),
        "revision": record.revision,
        "status": _status(record),
        "type": "container",
        "containerOrchestrationType": "ECS",
        "containerProperties": {**containers.EMPTY_LISTS, **record.container_properties},
        "platformCapabilities": list(record.platform_capabilities) or None,
        "parameters": {},
        **record.settings.to_map(),
        "tags": record.tags,
    }
