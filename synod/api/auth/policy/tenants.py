"""Permissions of a tenant: a team that has a share of a cluster. PURE.

Every need that a member's policies are silent on comes here (``Principal.may``). Only the actions listed
below are allowed, and on tasks and services only if their records name the team. So a new operation is
refused to tenants until it is added, and one that names a task is safe without a check of its own.
A listing is refused too, unless it asks with ``on_own_work`` and filters what it shows.
``tests/api/auth/test_tenants.py`` tries every operation.
"""

from collections.abc import Collection

from cluster.arn import Arn
from cluster.containers.confinement import owner_of
from cluster.iam.documents import Need
from cluster.pools.provisioning import any_task
from cluster.records import ServiceStatus
from cluster.state import ClusterState

CLUSTER, TEAM = "ecs:cluster", "synod:team"
"""Keys of a need's context. The second says whose the resource is, where the state cannot tell."""

ON_CLUSTER = frozenset(
    {
        *("ecs:DescribeClusters", "ecs:DescribeContainerInstances", "ecs:ListContainerInstances"),
        "ecs:ListAttributes",
    }
)
ON_OWN = frozenset(
    {
        *("ecs:RunTask", "ecs:StartTask", "ecs:DescribeTasks", "ecs:StopTask", "ecs:ExecuteCommand"),
        *("ecs:ListTasks", "ecs:ListServices", "ecs:GetTaskProtection", "ecs:UpdateTaskProtection"),
        *("ecs:CreateService", "ecs:DescribeServices", "ecs:UpdateService", "ecs:DeleteService"),
        *("ecs:ListServiceDeployments", "ecs:DescribeServiceDeployments", "ecs:DescribeServiceRevisions"),
        *("ecs:ContinueServiceDeployment", "ecs:StopServiceDeployment"),
        *("ecs:ListTagsForResource", "ecs:TagResource", "ecs:UntagResource", "logs:GetLogEvents"),
        *("cloudwatch:GetMetricData", "cloudwatch:GetMetricStatistics"),
        *(f"scheduler:{verb}Schedule" for verb in ("Get", "Create", "Update", "Delete")),
    }
)


def cluster_of(need: Need) -> str:
    return need.context.get(CLUSTER, "").rpartition("/")[2]


def allows(state: ClusterState, teams: Collection[str], need: Need) -> bool:
    """Say whether a need is allowed to a member of ``teams``, which have shares of its cluster."""
    if need.action in ON_CLUSTER:
        return True
    return need.action in ON_OWN and team_of(state, need) in teams


def team_of(state: ClusterState, need: Need) -> str:
    """Return the team of a need's resource; "" if it is the operator's, or unknown."""
    if TEAM in need.context:
        return need.context[TEAM]
    cluster, arn = cluster_of(need), Arn.parse(need.resource)
    match arn.resource.split("/") if arn else ():
        case ["task-definition", name]:
            return owner_of(name, state.shares(cluster))
        case ["task", where, name] if where == cluster and (task := any_task(state, cluster, name)):
            # What an operator started may be root on its machine.
            return task.task.team if task.task.confined or need.action != "ecs:ExecuteCommand" else ""
        case ["service" | "service-deployment" | "service-revision", where, name, *_] if where == cluster:
            view = state.service(cluster, name)
            is_new = need.action == "ecs:CreateService"
            if view is None or (is_new and view.service.status is ServiceStatus.INACTIVE):
                return owner_of(name, state.shares(cluster))
            return view.service.team
        case ["schedule", "default", where, name] if where == cluster:
            return team_of_schedule(state, cluster, name)
    return ""


def team_of_schedule(state: ClusterState, cluster: str, name: str) -> str:
    view = state.schedule(cluster, name)
    return view.schedule.team if view else owner_of(name, state.shares(cluster))
