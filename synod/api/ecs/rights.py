"""Permissions for each ECS operation: its action, on the resources that it names.

As AWS has it, with two differences that no policy for AWS minds: what AWS checks for ``*`` alone is checked
by its name where it has one, and ``ecs:cluster`` is known wherever a call is about a cluster.
There is no execution role: whoever starts a task needs the right to read its secrets.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import wraps
from typing import Any

from cluster.codec import RecordInvalid
from cluster.fit.strategies import ANY_MACHINE
from cluster.pools import listed_pools
from cluster.pools.provisioning import any_task
from cluster.records import TaskDefinition
from cluster.records.container_options import OPTIONS_LABEL, options_in
from cluster.records.logs import AWSLOGS
from cluster.secrets import references
from cluster.secrets.task_keys import role_of
from cluster.state import At, ClusterState
from journal.types import Revision
from synod.api.auth.policy.builtin import Json, Permissions, allow, named_after
from synod.api.auth.policy.charging import on_own_work, shown_families
from synod.api.auth.policy.needs import ANY_SUFFIX, Need, by_action
from synod.api.auth.policy.tenants import TEAM
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError
from synod.api.core import calls
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.balancing import to_register
from synod.api.ecs.calls import Call
from synod.api.ecs.find import definition_at
from synod.api.ecs.log_groups import check_log_groups, to_define, to_log
from synod.api.ecs.names import to_be_named
from synod.api.ecs.security_groups import to_join
from synod.api.ecs.tags import named_by

Needs = calls.Needs[EcsArns]
_by_action = by_action("ecs")


def _need(call: Call, resource: str = "*", cluster: str = "") -> Need:
    context = {"ecs:cluster": call.arns.cluster(cluster)} if cluster else {}
    return Need(f"ecs:{call.operation}", resource, context)


def in_its_cluster(call: Call) -> Iterator[Need]:
    """Need the action as such, in the cluster that the call names."""
    yield _need(call, cluster=call.arns.read_cluster(call.get("cluster")))


def to_list(call: Call) -> Iterator[Need]:
    """The same for a listing that shows a tenant only its own (``only_teams``)."""
    cluster = call.arns.read_cluster(call.get("cluster"))
    yield on_own_work(call.who, call.arns, f"ecs:{call.operation}", cluster)


def on_clusters(name: str) -> Needs:
    """Need the action on the clusters that the parameter ``name`` has: one, several, or the default one."""

    def needs(call: Call) -> Iterator[Need]:
        for given in _all(call, name) or [""]:
            cluster = call.arns.read_cluster(given)
            yield _need(call, call.arns.cluster(cluster), cluster)

    return needs


def on(kind: str, name: str) -> Needs:
    """Need the action on the tasks, services or container instances in the parameter ``name``."""

    def needs(call: Call) -> Iterator[Need]:
        cluster = call.arns.read_cluster(call.get("cluster"))
        for given in _all(call, name) or ["*"]:
            last = given.rpartition("/")[2]
            need = _need(call, call.arns.of(f"{kind}/{cluster}/{last}"), cluster)
            own = call.who.tenant_of(cluster)
            if kind == "task" and own and not any_task(call.state, cluster, last):
                need = need._replace(context={**need.context, TEAM: own[0]})  # it is MISSING, not forbidden
            yield need

    return needs


def on_providers(name: str) -> Needs:
    """Need the action on the capacity providers in the parameter ``name``; without any, on all."""

    def needs(call: Call) -> Iterator[Need]:
        for pool in [call.arns.read_provider(given) for given in _all(call, name)] or ["*"]:
            yield _need(call, call.arns.provider(pool))

    return needs


def to_list_providers(call: Call) -> Iterator[Need]:
    """A cluster starts machines in the pools that it lists, so adding one needs a permission on it."""
    cluster = call.arns.read_cluster(call.get("cluster") or call.get("clusterName"))
    for pool in set(call.get("capacityProviders", [])).difference(listed_pools(call.state, cluster)):
        if pool not in ANY_MACHINE:
            yield Need("ecs:PutClusterCapacityProviders", call.arns.provider(pool))


def on_attributes(call: Call) -> Iterator[Need]:
    cluster = call.arns.read_cluster(call.get("cluster"))
    for target in {item.get("targetId") or "" for item in call.get("attributes", [])} or {"*"}:
        yield _need(call, call.arns.instance(cluster, target.rpartition("/")[2]), cluster)


def to_delete_definitions(call: Call) -> Iterator[Need]:
    """What is no name needs nothing: it is one of the answer's failures."""
    for given in _all(call, "taskDefinitions"):
        with suppress(ApiError):
            yield _on_definition(call, given)


def _on_definition(call: Call, given: str) -> Need:
    at = definition_at(call, given)
    return _need(call, call.arns.definition(at.record.name if at else call.arns.read_definition(given)))


def on_definition(call: Call) -> Iterator[Need]:
    """Need the action on the call's task definition; of a family, on the newest one."""
    yield _on_definition(call, call.get("taskDefinition"))


def to_start(call: Call) -> Iterator[Need]:
    """Need RunTask or StartTask, and what the task would get."""
    run = call.get("cluster", ""), call.get("taskDefinition"), call.get("overrides"), call.api.teams.names()
    return to_run(call.state, call.arns, *run, operation=call.operation)


def to_pass(call: Call) -> Iterator[Need]:
    """Need what the call would give to tasks."""
    at = definition_at(call, call.get("taskDefinition")) if call.get("taskDefinition") else None
    yield from _given(call.arns, at, call.params)
    if at is not None:
        cluster = call.arns.read_cluster(call.get("cluster"))
        yield from to_log(call.api.teams.names(), call.arns, at.record, cluster, call.state.shares(cluster))


def to_deploy(call: Call) -> Iterator[Need]:
    """A team's service runs only a family that the team could run itself, or in its own cluster may read."""
    cluster, definition = call.arns.read_cluster(call.get("cluster")), call.get("taskDefinition")
    if not definition:
        return
    family = call.arns.read_definition(definition).partition(":")[0]
    if call.who.tenant_of(cluster) or not shown_families(call.who, call.state)(family):
        yield next(to_run(call.state, call.arns, cluster, definition))


def on_service(arns: Arns, operation: str, cluster: str, name: str) -> Need:
    """Return what an operation on a service needs, for calls of other services that do the like."""
    context = {"ecs:cluster": arns.arn("ecs", f"cluster/{cluster}")}
    return Need(f"ecs:{operation}", arns.arn("ecs", f"service/{cluster}/{name}"), context)


def to_watch(call: Call) -> Iterator[Need]:
    """A service's events show the state of the alarms that it watches."""
    alarms = call.get("deploymentConfiguration", {}).get("alarms") or {}
    for name in alarms.get("alarmNames") or () if alarms.get("enable") else ():
        yield Need("cloudwatch:DescribeAlarms", call.arns.arn("cloudwatch", f"alarm:{name}"))


def all_of(*parts: Needs) -> Needs:
    return lambda call: (need for part in parts for need in part(call))


def checking_logs(handler: calls.Handler[EcsArns]) -> calls.Handler[EcsArns]:
    """Refuse tasks that would write to another team's log group; also to root, who needs no permissions."""

    @wraps(handler)
    async def checked(call: Call) -> Mapping[str, Any]:
        teams = call.api.teams.names()
        if teams and call.get("taskDefinition") and (at := definition_at(call, call.get("taskDefinition"))):
            cluster = call.arns.read_cluster(call.get("cluster"))
            check_log_groups(teams, at.record, cluster, call.state.shares(cluster))
        return await handler(call)

    return checked


def to_run(
    state: ClusterState,
    arns: Arns,
    cluster: str,
    definition: str,
    overrides: Mapping[str, Any] | None = None,
    teams: Collection[str] = (),
    operation: str = "RunTask",
) -> Iterator[Need]:
    """Yield what RunTask needs, also for calls of other services that have tasks run later.

    ``cluster`` and ``definition`` are names or ARNs. Raises ``ApiError``.
    """
    ecs = EcsArns(arns.region, arns.account)
    name = ecs.read_definition(definition)
    at = state.definition(name)
    cluster = ecs.read_cluster(cluster)
    context = {"ecs:cluster": ecs.cluster(cluster)}
    yield Need(f"ecs:{operation}", ecs.definition(at.record.name if at else name), context)
    yield from _given(ecs, at, overrides or {})
    if at is not None:
        yield from to_log(teams, ecs, at.record, cluster, state.shares(cluster))


def to_run_new(
    state: ClusterState, arns: EcsArns, cluster: str, record: TaskDefinition, teams: Collection[str]
) -> Iterator[Need]:
    """The same for a revision that is about to be registered, and has no number yet."""
    yield Need("ecs:RunTask", arns.definition(f"{record.family}:*"), {"ecs:cluster": arns.cluster(cluster)})
    yield from _given(arns, At(record, Revision(0)), {})
    yield from to_log(teams, arns, record, cluster, state.shares(cluster))


def _given(arns: Arns, at: At[TaskDefinition] | None, overrides: Mapping[str, Any]) -> Iterator[Need]:
    """Yield the rights to a task's role and secrets: whoever starts it can have it print them."""
    role = role_of(str(overrides.get("taskRoleArn") or (at.record.task_role_arn if at else "")))
    if role:
        yield Need("iam:PassRole", f"arn:aws:iam::{arns.account}:role/{role}")
    for value_from in dict.fromkeys(need.value_from for need in references.needs(at.record)) if at else ():
        yield from to_read(arns, value_from)


def to_read(arns: Arns, value_from: str) -> Iterator[Need]:
    try:
        reference = references.parse(value_from)
    except references.SecretMissing:
        return  # the task will not start
    name = reference.name
    if not reference.is_secret:
        path = name.partition(":")[0].removeprefix("/")
        yield Need("ssm:GetParameters", arns.arn("ssm", f"parameter/{path}"))
    if reference.may_be_secret:
        suffix = "" if reference.is_secret else ANY_SUFFIX
        yield Need("secretsmanager:GetSecretValue", arns.arn("secretsmanager", f"secret:{name}{suffix}"))


def on_family(call: Call) -> Iterator[Need]:
    """Need also a new revision's secrets: a schedule or a rule that names the family runs it unasked."""
    yield _need(call, call.arns.definition(f"{call.get('family', '')}:*"))
    drivers = [each.get("logConfiguration") or {} for each in call.get("containerDefinitions", [])]
    logged = [logs.get("options") or {} for logs in drivers if logs.get("logDriver") == AWSLOGS]
    groups = [options.get("awslogs-group") or "" for options in logged]
    yield from to_define(call.api.teams.names(), call.arns, call.get("family", ""), groups)
    for container in call.get("containerDefinitions", []):
        options = (container.get("logConfiguration") or {}).get("secretOptions") or ()
        named = [secret["valueFrom"] for secret in (*(container.get("secrets") or ()), *options)]
        named += (container.get(references.CREDENTIALS) or {}).values()
        with suppress(RecordInvalid):  # the call is refused for it
            label = (container.get("dockerLabels") or {}).get(OPTIONS_LABEL, "{}")
            named += (file.content for file in options_in(label).secret_files)
        for value_from in named:
            yield from to_read(call.arns, value_from)


def on_named(name: str) -> Needs:
    """Need the action on what ARNs name that hold their cluster."""

    def needs(call: Call) -> Iterator[Need]:
        for arn in _all(call, name):
            parts = call.arns.resource_of(arn).split("/")
            yield _need(call, arn, parts[1] if len(parts) > 2 else "")

    return needs


def on_tagged(call: Call) -> Iterator[Need]:
    named = named_by(call)
    if named.kind == "task-definition":
        yield _need(call, call.arns.definition(named.id))
    elif named.kind == "capacity-provider":
        yield _need(call, call.arns.provider(named.id))
    elif named.kind == "cluster":
        yield _need(call, call.arns.cluster(named.id), named.id)
    else:
        yield _need(call, call.arns.of(f"{named.kind}/{named.cluster}/{named.id}"), named.cluster)


def _all(call: Call, name: str) -> list[str]:
    given = call.get(name, [])
    return list(given) if isinstance(given, list) else [given]


RIGHTS: Mapping[str, Needs] = {
    "CreateCluster": all_of(on_clusters("clusterName"), to_be_named, to_list_providers),
    "DeleteCluster": on_clusters("cluster"),
    "DescribeClusters": on_clusters("clusters"),
    "ListClusters": _by_action,
    "PutClusterCapacityProviders": all_of(on_clusters("cluster"), to_list_providers),
    "CreateCapacityProvider": on_providers("name"),
    "DeleteCapacityProvider": on_providers("capacityProvider"),
    "DescribeCapacityProviders": on_providers("capacityProviders"),
    "UpdateCapacityProvider": on_providers("name"),
    "UpdateCluster": all_of(on_clusters("cluster"), to_be_named),
    "UpdateClusterSettings": on_clusters("cluster"),
    "DeregisterContainerInstance": on_clusters("cluster"),
    "DescribeContainerInstances": on("container-instance", "containerInstances"),
    "ListContainerInstances": on_clusters("cluster"),
    "RegisterContainerInstance": on_clusters("cluster"),
    "UpdateContainerAgent": on("container-instance", "containerInstance"),
    "UpdateContainerInstancesState": on("container-instance", "containerInstances"),
    "DeleteAttributes": on_attributes,
    "ListAttributes": on_clusters("cluster"),
    "PutAttributes": on_attributes,
    "DeleteTaskDefinitions": to_delete_definitions,
    "DeregisterTaskDefinition": on_definition,
    "DescribeTaskDefinition": on_definition,
    "ListTaskDefinitionFamilies": _by_action,
    "ListTaskDefinitions": _by_action,
    "RegisterTaskDefinition": all_of(on_family, to_pass),
    "RunTask": all_of(to_start, to_join),
    "StartTask": all_of(to_start, to_join),
    "DescribeTasks": on("task", "tasks"),
    "GetTaskProtection": on("task", "tasks"),
    "ListTasks": to_list,
    "StopTask": on("task", "task"),
    "UpdateTaskProtection": on("task", "tasks"),
    "CreateService": all_of(
        on("service", "serviceName"), to_deploy, to_pass, to_be_named, to_register, to_watch, to_join
    ),
    "DeleteService": on("service", "service"),
    "DescribeServices": on("service", "services"),
    "ListServices": to_list,
    "UpdateService": all_of(
        on("service", "service"), to_deploy, to_pass, to_be_named, to_register, to_watch, to_join
    ),
    "ContinueServiceDeployment": on_named("serviceDeploymentArn"),
    "StopServiceDeployment": on_named("serviceDeploymentArn"),
    "DescribeServiceDeployments": on_named("serviceDeploymentArns"),
    "DescribeServiceRevisions": on_named("serviceRevisionArns"),
    "ListServiceDeployments": on("service", "service"),
    "DiscoverPollEndpoint": in_its_cluster,
    "SubmitAttachmentStateChanges": on_clusters("cluster"),
    "SubmitContainerStateChange": on_clusters("cluster"),
    "SubmitTaskStateChange": on_clusters("cluster"),
    "ListTagsForResource": on_tagged,
    "TagResource": on_tagged,
    "UntagResource": on_tagged,
    "DeleteAccountSetting": _by_action,
    "ListAccountSettings": _by_action,
    "PutAccountSetting": _by_action,
    "PutAccountSettingDefault": _by_action,
}


def _team(cluster: str, others: Sequence[str]) -> Iterator[Json]:
    """A family is a team's by its name: whoever adds a revision decides what its users run next."""

    def inside(*clusters: str) -> dict[str, list[str]]:
        return {"ecs:cluster": [f"arn:aws:ecs:*:*:cluster/{name}" for name in clusters]}

    kinds = ("cluster/", "container-instance/", "task/", "service")
    families = named_after(cluster, "ecs", ["task-definition/"])
    yield allow(["ecs:*"], *(f"arn:aws:ecs:*:*:{kind}*" for kind in kinds), arn_like=inside(cluster))
    yield allow(["ecs:RunTask", "ecs:StartTask"], *families, arn_like=inside(cluster, *others))
    yield allow(["ecs:List*", "ecs:Describe*", "ecs:DiscoverPollEndpoint"], arn_like=inside(cluster))
    yield allow(
        ["ecs:*TaskDefinition*", "ecs:TagResource", "ecs:UntagResource", "ecs:ListTagsForResource"], *families
    )


PERMISSIONS = Permissions(
    read=("ecs:Describe*", "ecs:List*", "ecs:GetTaskProtection"),
    sessions=["ecs:ExecuteCommand"],
    shared=(
        *("ecs:ListClusters", "ecs:ListAccountSettings", "ecs:DescribeTaskDefinition"),
        *("ecs:ListTaskDefinitions", "ecs:ListTaskDefinitionFamilies", "ecs:DescribeCapacityProviders"),
    ),
    team=_team,
)
