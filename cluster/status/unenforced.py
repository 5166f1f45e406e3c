"""The sentences of ``synod status`` about protections that are not enforced. PURE."""

from collections.abc import Iterator, Mapping
from itertools import batched

from cluster.alarms.alarms import find_any
from cluster.arn import Arn
from cluster.kinds import Kind
from cluster.network.aliases import connect_of
from cluster.network.memberships import is_group, network_ids
from cluster.network.names import registries_of
from cluster.network.targets import has_group
from cluster.records import Cluster, ClusterStatus, Service, ServiceStatus, TaskDefinition, Volume
from cluster.records.pins import has_own_volume
from cluster.records.protections import Protection, of_attribute
from cluster.records.vpcs import DEFAULT_VPC
from cluster.state import ClusterState

NAMES_PER_SENTENCE = 10
"""A heartbeat shortens a long sentence."""
NAME_CHARACTERS_MAX = 80


def accepted(state: ClusterState) -> list[str]:
    """Return sentences that name what operators have accepted."""
    return [
        f"accepted as unenforced: {', '.join(names)}; see `synod unenforced list`"
        for names in batched(state.records(Kind.ACCEPTANCE), NAMES_PER_SENTENCE, strict=False)
    ]


def kept(state: ClusterState) -> list[str]:
    """Return a sentence for each protection that stored resources ask for, and that nobody has accepted."""
    users: dict[Protection, list[str]] = {}
    for protection, resource in _asked(state):
        if protection not in state.records(Kind.ACCEPTANCE):
            users.setdefault(protection, []).append(resource[:NAME_CHARACTERS_MAX])
    return [
        f"{first}{f' and {len(others)} more' if others else ''}: {protection.why}."
        f" Change that, or run `synod unenforced accept {protection}`"
        for protection, (first, *others) in sorted(users.items())
    ]


def unkept_volumes(state: ClusterState) -> list[str]:
    """Data of 1.1.0: return a sentence about the Compose services that have a volume for each task."""
    names = [
        f"{cluster}/{view.name}"[:NAME_CHARACTERS_MAX]
        for cluster in state.clusters
        for view in state.services(cluster)
        if view.desired and view.service.project and view.service.status is ServiceStatus.ACTIVE
        if (at := state.definition(view.service.task_definition))
        if any(has_own_volume(at.record, volume.name) for volume in at.record.volumes)
    ]
    return [
        f"service {first}{f' and {len(names) - 1} more' if names[1:] else ''}: an anonymous volume is lost"
        " with each task. Apply the project again, with a named volume or a tmpfs for several replicas"
        for first in names[:1]
    ]


def _asked(state: ClusterState) -> Iterator[tuple[Protection, str]]:
    definitions = {at.record.name for at in map(state.definition, state.family_names()) if at}
    for cluster, record in state.clusters.items():
        if record.status is ClusterStatus.ACTIVE:
            yield from ((it, f"cluster {cluster}") for it in _of_cluster(record))
        for view in state.services(cluster):
            if view.desired and view.service.status is ServiceStatus.ACTIVE:
                definitions.add(view.service.task_definition)
                yield from ((it, f"service {cluster}/{view.name}") for it in _of_service(state, view.service))
    for definition in filter(None, map(state.definition, sorted(definitions))):
        name = definition.record.name
        yield from ((it, f"task definition {name}") for it in _of_definition(definition.record))
    for name, group in state.target_groups.items():
        yield from ((it, f"target group {name}") for it in _of_attributes(group.record.attributes))
    for name, balancer in state.balancers.items():
        yield from ((it, f"load balancer {name}") for it in _of_attributes(balancer.record.attributes))
        if not all(is_group(state, group) for group in balancer.record.security_groups):
            yield Protection.UNKNOWN_SECURITY_GROUPS, f"load balancer {name}"
    for kind in (Kind.ALARM, Kind.COMPOSITE_ALARM):
        for alarm in (at.record for at in state.records(kind).values()):
            if any((arn := Arn.parse(action)) and arn.service == "sns" for action in alarm.all_actions):
                yield Protection.ALARM_ACTIONS, f"alarm {alarm.name}"
    for name in state.records(Kind.VPC):
        if name != DEFAULT_VPC:
            yield Protection.VPC_ISOLATION, name


def _of_attributes(attributes: Mapping[str, str]) -> set[Protection]:
    return {protection for key, value in attributes.items() if (protection := of_attribute(key, value))}


def _of_cluster(cluster: Cluster) -> Iterator[Protection]:
    of_exec = cluster.configuration.get("executeCommandConfiguration") or {}
    storage = cluster.configuration.get("managedStorageConfiguration") or {}
    if of_exec.get("kmsKeyId") or storage.get("kmsKeyId") or storage.get("fargateEphemeralStorageKmsKeyId"):
        yield Protection.KMS
    if of_exec.get("logging") == "OVERRIDE":
        yield Protection.EXEC_LOGS


def _of_definition(definition: TaskDefinition) -> Iterator[Protection]:
    if any(map(_asks_for_secure_mount, definition.volumes)):
        yield Protection.MOUNT_SECURITY
    if definition.extra.get("proxyConfiguration"):
        yield Protection.APP_MESH
    if any(container.extra.get("credentialSpecs") for container in definition.container_definitions):
        yield Protection.CREDENTIAL_SPECS


def _asks_for_secure_mount(volume: Volume) -> bool:
    efs, fsx = (
        volume.efs_volume_configuration or {},
        volume.fsx_windows_file_server_volume_configuration or {},
    )
    options = efs.get("transitEncryption"), (efs.get("authorizationConfig") or {}).get("iam")
    return "ENABLED" in options or bool(fsx.get("authorizationConfig"))


def _of_service(state: ClusterState, service: Service) -> Iterator[Protection]:
    if not all(is_group(state, group) for group in network_ids(service, "securityGroups")):
        yield Protection.UNKNOWN_SECURITY_GROUPS
    if not all(has_group(state, entry.target_group_arn) for entry in service.load_balancers):
        yield Protection.UNKNOWN_TARGET_GROUPS
    if not all(entry.registry in state.names.registries for entry in registries_of(service)):
        yield Protection.UNKNOWN_CLOUD_MAP
    if (connect := connect_of(service)) and any(port.extra.get("tls") for port in connect.services):
        yield Protection.SERVICE_CONNECT_TLS
    if not all(find_any(state, name) for name in service.deployment_configuration.watched_alarms):
        yield Protection.UNKNOWN_ALARMS
