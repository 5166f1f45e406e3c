"""Task definitions: register, describe, list, deregister, delete."""

import re
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from cluster import offers
from cluster.codec import RecordInvalid
from cluster.keys import NameInvalid, check_name
from cluster.records import DefinitionStatus, Tag, TaskDefinition
from cluster.records.protections import Protection
from cluster.state import ClusterState
from journal.offers import Offer
from synod.api.auth.policy.charging import shown_families
from synod.api.aws.errors import ApiError, translate
from synod.api.aws.pages import foreign_token
from synod.api.aws.parameters import acts_on
from synod.api.core.followers import check_new_revision
from synod.api.ecs import present
from synod.api.ecs.asked import difference
from synod.api.ecs.calls import Call
from synod.api.ecs.errors import client
from synod.api.ecs.expressions import DEFINITION_CHARACTERS_MAX, check_constraint
from synod.api.ecs.find import definition_at, tags_of
from synod.api.ecs.log_groups import check_log_options
from synod.api.ecs.network import check_definition

CONTAINERS_MAX = 10
DELETED_MAX = 10
REVISION_DIGITS = 10
AMOUNT_CHARACTERS_MAX = 31

_CPU = re.compile(r"\s*([0-9]+(?:\.[0-9]+)?|\.[0-9]+)\s*(vcpu)?\s*", re.IGNORECASE)
_MEMORY = re.compile(r"\s*([0-9]+(?:\.[0-9]+)?|\.[0-9]+)\s*(gb|mb)?\s*", re.IGNORECASE)

OVERRIDABLE = """
    name command cpu memory memoryReservation environment(name value) environmentFiles(value type)
    resourceRequirements(value type)
"""
"""The parameters of a container that a task can override."""
_CONTAINER = f"""
    {OVERRIDABLE} image repositoryCredentials.credentialsParameter versionConsistency entryPoint essential
    secrets(name valueFrom) user workingDirectory interactive pseudoTerminal dockerLabels
    dependsOn(containerName condition) startTimeout stopTimeout
    restartPolicy(enabled ignoredExitCodes restartAttemptPeriod)
    healthCheck(command interval timeout retries startPeriod)
    portMappings(containerPort hostPort protocol name containerPortRange) links hostname disableNetworking
    dnsServers dnsSearchDomains extraHosts(hostname ipAddress)
    mountPoints(sourceVolume containerPath readOnly) volumesFrom(sourceContainer readOnly)
    privileged readonlyRootFilesystem dockerSecurityOptions ulimits(name softLimit hardLimit)
    systemControls(namespace value)
    linuxParameters(capabilities(add drop) devices(hostPath containerPath permissions) initProcessEnabled
        sharedMemorySize tmpfs(containerPath size mountOptions) maxSwap swappiness)
    logConfiguration(logDriver options secretOptions(name valueFrom)) firelensConfiguration(type options)
"""
_VOLUME = """
    name host.sourcePath configuredAtLaunch
    dockerVolumeConfiguration(scope autoprovision driver driverOpts labels)
    efsVolumeConfiguration(fileSystemId rootDirectory authorizationConfig.accessPointId)
    s3filesVolumeConfiguration(fileSystemArn rootDirectory accessPointArn)
    fsxWindowsFileServerVolumeConfiguration(fileSystemId rootDirectory)
"""
_MOUNT_PORTS = """volumes(
    efsVolumeConfiguration.transitEncryptionPort s3filesVolumeConfiguration.transitEncryptionPort
)"""
_MOUNT_OPTIONS = """volumes(
    efsVolumeConfiguration(transitEncryption authorizationConfig.iam)
    fsxWindowsFileServerVolumeConfiguration.authorizationConfig
)"""


async def _latest(call: Call) -> Mapping[str, Any]:
    """Deployment tools register a copy of the latest revision, with another image. Terraform deregisters
    that one first."""
    revisions = call.state.revisions(call.get("family", ""))
    return present.definition(call, revisions[-1].record) if revisions else {}


@acts_on(
    f"""family containerDefinitions({_CONTAINER}) volumes({_VOLUME}) cpu memory networkMode pidMode ipcMode
    taskRoleArn executionRoleArn placementConstraints(type expression) requiresCompatibilities tags(key value)
    runtimePlatform(cpuArchitecture operatingSystemFamily) inferenceAccelerators(deviceName deviceType)
    trustedExecutionConfiguration.isolationMode ephemeralStorage.sizeInGiB""",
    stored="""enableFaultInjection
    containerDefinitions(portMappings.appProtocol resourceRequirements.sharingStrategy)""",
    ignored={
        _MOUNT_PORTS: "the operator mounts file systems on the machine, with the options they need",
        "trustedExecutionConfiguration.attestationPolicy": "a task that asks for isolation is never placed",
    },
    unenforced={
        _MOUNT_OPTIONS: Protection.MOUNT_SECURITY,
        "proxyConfiguration": Protection.APP_MESH,
        "containerDefinitions.credentialSpecs": Protection.CREDENTIAL_SPECS,
    },
    present=_latest,
)
async def register_task_definition(call: Call) -> Mapping[str, Any]:
    """Register the next revision of a family. Its number was never used before."""
    record = await register(call, checked_definition(call))
    return {"taskDefinition": present.definition(call, record), "tags": present.tags(record.tags) or None}


async def register(call: Call, first: TaskDefinition) -> TaskDefinition:
    def decide(state: ClusterState) -> tuple[Offer | None, TaskDefinition]:
        record = replace(first, revision=state.next_revision(first.family))
        return offers.register_task_definition(record, at=state.revision), record

    await check_new_revision(call, first.family)
    return await call.change(decide)


def checked_definition(call: Call, *, needs_images: bool = True) -> TaskDefinition:
    """Return what a call of RegisterTaskDefinition describes, as revision 1. Raises ``ApiError``."""
    with translate(NameInvalid, client, "Invalid family: {}"):
        check_name(call.get("family", ""), "family")
    fields, tags = _fields(call, needs_images), tags_of(call)
    first = _record({**fields, "revision": 1}, tags)
    check_definition(first)
    check_log_options(first)
    shown = present.definition(call, first)
    sent = {name: value for name, value in call.params.items() if name in shown}
    changes = difference(sent, {name: shown[name] for name in sent})
    return replace(first, extra={**first.extra, present.ASKED: changes}) if changes else first


def _fields(call: Call, needs_images: bool) -> dict[str, Any]:
    """Return the record's fields of what is registered. Raises ``ApiError``."""
    fields = with_amounts({**call.params, "tags": None})
    containers = call.get("containerDefinitions", [])
    if not containers:
        raise client("Container list cannot be empty.")
    if len(containers) > CONTAINERS_MAX:
        raise client(f"Too many containers: at most {CONTAINERS_MAX} are allowed.")
    fields["containerDefinitions"] = [without_nulls(container) for container in containers]
    for container in containers:
        for name in ("name", "image") if needs_images else ("name",):
            if not container.get(name):
                raise client(f"Container.{name} should not be null or empty.")
        if call.get("memory") is None and not (container.get("memory") or container.get("memoryReservation")):
            raise client(
                f"Invalid setting for container '{container.get('name')}'. "
                "At least one of 'memory' or 'memoryReservation' must be specified."
            )
    constraints = call.get("placementConstraints", [])
    if sum(len(constraint.get("expression") or "") for constraint in constraints) > DEFINITION_CHARACTERS_MAX:
        raise client(
            f"placementConstraints: the expressions have over {DEFINITION_CHARACTERS_MAX} characters."
        )
    for constraint in constraints:
        check_constraint(constraint, client)
    fields["registeredAt"] = call.now()
    if call.who.name:
        fields["registeredBy"] = call.principal
    return fields


def _record(fields: Mapping[str, Any], tags: tuple[Tag, ...]) -> TaskDefinition:
    with translate(RecordInvalid, client, "Invalid task definition: {}"):
        return replace(TaskDefinition.from_map(fields), tags=tags)


def without_nulls(given: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in given.items() if value is not None}


def with_amounts(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a task definition or of overrides, with ``cpu`` and ``memory`` as numbers."""
    fields, readers = without_nulls(given), {"cpu": cpu_units, "memory": memory_mib}
    if (gib := fields.get("ephemeralStorage", {}).get("sizeInGiB") or 0) < 0:
        raise client(f"Invalid 'ephemeralStorage' setting for task: expected a size in GiB, got {gib}.")
    return fields | {name: read(fields[name]) for name, read in readers.items() if name in fields}


def cpu_units(text: str) -> int:
    """Return the CPU units of ``256``, ``.5 vCPU``. Raises ``ApiError``."""
    found = _CPU.fullmatch(text) if len(text) <= AMOUNT_CHARACTERS_MAX else None
    number = float(found[1]) if found else -1.0
    units = number * 1024 if found and found[2] else number
    if units < 0 or units != int(units):
        raise client("Invalid 'cpu' setting for task: expected CPU units, or a value such as '1 vCPU'.")
    return int(units)


def memory_mib(text: str) -> int:
    """Return the MiB of ``512``, ``1 GB``. Raises ``ApiError``."""
    found = _MEMORY.fullmatch(text) if len(text) <= AMOUNT_CHARACTERS_MAX else None
    number = float(found[1]) if found else -1.0
    mib = number * 1024 if found and (found[2] or "").lower() == "gb" else number
    if mib < 0 or mib != int(mib):
        raise client("Invalid 'memory' setting for task: expected MiB, or a value such as '1 GB'.")
    return int(mib)


# -- looking --------------------------------------------------------------------------


@acts_on("taskDefinition include")
async def describe_task_definition(call: Call) -> Mapping[str, Any]:
    """Describe any revision, ACTIVE or not; of a bare family, the latest ACTIVE one."""
    at = definition_at(call, call.get("taskDefinition", ""))
    if at is None or not shown_families(call.who, call.state)(at.record.family):
        raise client("Unable to describe task definition.")
    shown: dict[str, Any] = {"taskDefinition": present.definition(call, at.record)}
    if call.includes("TAGS"):
        shown["tags"] = present.tags(at.record.tags)
    return shown


@acts_on("familyPrefix status sort maxResults nextToken")
async def list_task_definitions(call: Call) -> Mapping[str, Any]:
    """List revisions by family and number. ``familyPrefix`` is, despite its name, a whole family's name."""
    status = call.get("status", "ACTIVE")
    family = call.get("familyPrefix")
    newest_first = call.get("sort", "ASC") == "DESC"
    wanted = call.page()
    found = call.state.list_definitions(
        family=family,
        status=DefinitionStatus(status),
        after=_place(wanted.after),
        limit=wanted.size,
        descending=newest_first,
        keep=shown_families(call.who, call.state),
    )
    return {
        "taskDefinitionArns": [call.arns.definition(at.record.name) for at in found.items],
        "nextToken": wanted.next(found.more, found.items[-1].record.name if found.items else ""),
    }


def _place(after: str) -> tuple[str, int] | None:
    family, colon, revision = after.rpartition(":")
    if not colon:
        return None
    if not revision.isdecimal() or len(revision) > REVISION_DIGITS:
        raise foreign_token()
    return family, int(revision)


@acts_on("familyPrefix status maxResults nextToken")
async def list_task_definition_families(call: Call) -> Mapping[str, Any]:
    """List families: ACTIVE ones have an ACTIVE revision, INACTIVE ones none."""
    status, prefix = call.get("status", "ALL"), call.get("familyPrefix", "")
    wanted = call.page()
    found = call.state.list_families(
        prefix=prefix,
        keep=shown_families(call.who, call.state),
        status=None if status == "ALL" else DefinitionStatus(status),
        after=wanted.after or None,
        limit=wanted.size,
    )
    return {
        "families": list(found.items),
        "nextToken": wanted.next(found.more, found.items[-1] if found.items else ""),
    }


# -- their end ------------------------------------------------------------------------


@acts_on("taskDefinition")
async def deregister_task_definition(call: Call) -> Mapping[str, Any]:
    """Make a revision INACTIVE: what runs goes on, and nothing new is made of it."""
    given = call.get("taskDefinition", "")
    if ":" not in call.arns.read_definition(given):
        raise client("Invalid revision number. Number: a revision must be given.")

    def decide(state: ClusterState) -> tuple[Offer | None, TaskDefinition]:
        at = definition_at(call, given)
        if at is None:
            raise client("The specified task definition does not exist.")
        if at.record.status is not DefinitionStatus.ACTIVE:
            raise client("The specified task definition is inactive.")
        new = replace(at.record, status=DefinitionStatus.INACTIVE, deregistered_at=call.now())
        return offers.change_task_definition(at.record, new, at.revision), new

    return {"taskDefinition": present.definition(call, await call.change(decide))}


@acts_on("taskDefinitions")
async def delete_task_definitions(call: Call) -> Mapping[str, Any]:
    """Ask for INACTIVE revisions to be deleted. Their numbers are never used again."""
    found, failures = [], []
    for given in call.limited("taskDefinitions", DELETED_MAX):
        arn = given
        try:
            arn = call.arns.definition(name := call.arns.read_definition(given))
            found.append(present.definition(call, await call.change(partial(_deletion, name, call.now()))))
        except ApiError as error:
            if error.status >= 500:
                raise
            failures.append({"arn": arn, "reason": error.message})
    return {"taskDefinitions": found, "failures": failures}


def _deletion(name: str, now: float, state: ClusterState) -> tuple[Offer | None, TaskDefinition]:
    if ":" not in name:
        raise client("The specified task definition identifier is invalid: a revision must be given.")
    if (at := state.definition(name)) is None:
        raise client("The specified task definition does not exist.")
    if at.record.status is DefinitionStatus.ACTIVE:
        raise client("The specified task definition is still in ACTIVE status. Deregister it first.")
    if at.record.status is DefinitionStatus.DELETE_IN_PROGRESS:
        return None, at.record
    new = replace(at.record, status=DefinitionStatus.DELETE_IN_PROGRESS, delete_requested_at=now)
    return offers.change_task_definition(at.record, new, at.revision), new
