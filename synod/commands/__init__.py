"""Server side of the command line: the service ``synod``, for operations that AWS's APIs lack.

A command calls an operation by name (``synod.cli.client``). With nodes' endpoints the operation runs in the
command's own process; with an access key, in an API process (``route``). Either way it is the same function,
``async (Session, **parameters) -> JSON``: its signature declares its parameters, and it checks its own
permissions. To add one, write the function and list it here.

An operation that goes on to wait or follow sends a part with ``resume``: the operation and parameters that
do the rest. If the API or the journal is then unavailable, the command calls that, and so repeats no change.
A part's ``reached`` is merged into the parameter of that name, so it counts exactly if the part has arrived.
A part's ``progress`` is a line for whoever waits (``waiting``).

Modules are imported on first use, so that a command loads only what it needs.
"""

from collections.abc import Sequence
from typing import Any

SERVICE = "synod"
PATH = "/_synod/commands/"
"""Followed by ``SERVICE/OPERATION``."""
READS = ("Describe", "Get", "List")
"""Prefixes of the operations that change nothing. They are sent with GET, which costs no commit."""
QUERY_CHARACTERS_MAX = 2_000
"""A read whose parameters are longer is sent with POST: proxies limit URLs, and so does the API."""
REPEATS_MAX = 100
"""Of an option whose further values are in a parameter ``more_NAME``."""

AWS_SERVICES = ("cloudwatch", "ecs", "elbv2")
"""Those that commands call, by their package in ``synod.api``."""
OPERATIONS = {
    operation: module
    for module, operations in {
        "tasks": ("ListTasks", "RunCommand", "StopTasks", "WaitTasks"),
        "top": ("GetUsage",),
        "runs": ("WaitRun",),
        "queue": ("ListQueue", "DequeueRuns"),
        "jobs": ("SubmitJob", "WaitJob", "ListJobs", "DescribeJob", "ListAttempts"),
        "job_changes": ("CancelJob", "RetryJob", "UpdateJob"),
        "job_removal": ("DeleteJob",),
        "job_files": ("KeepFiles",),
        "job_logs": ("GetJobLogs",),
        "job_outputs": ("GetJobOutputs",),
        "templates": ("PutTemplate", "ListTemplates", "DeleteTemplate"),
        "services": (
            *("ListServices", "DescribeService", "UpdateService", "WaitDeployment"),
            *("RollBackService", "PromoteService"),
        ),
        "autoscale": ("PutAutoscaling", "DeleteAutoscaling"),
        "removal": ("DeleteServices",),
        "deploy": ("CreateService", "EditService"),
        "apps": ("ApplyApps", "WaitApps"),
        "projects": (
            *("ApplyProject", "ApplyCompose", "WaitProject", "ListProjects", "DeleteProject"),
            *("DescribeProjectRuntime", "RollBackProject"),
        ),
        "metrics": ("DeleteMetrics",),
        "secrets": ("ListSecrets", "GetSecret", "PutSecret", "DeleteSecrets"),
        "schedules": (
            *("ListSchedules", "ListRuns", "PutSchedule", "PutJobSchedule", "EnableSchedule"),
            "DeleteSchedule",
        ),
        "quotas": ("ListQuotas", "ListUsage", "PutQuota", "DeleteQuota"),
        "pools": ("ListPools", "DescribePool", "CreatePool", "ScalePool", "DeletePool", "ReleaseFromPool"),
        "frameworks": ("ListFrameworks", "TearDownFramework"),
        "restores": ("FindSnapshots", "RestoreVolume"),
        "backups": ("ListBackups", "BackUpVolume", "StopBackups", "WaitBackup"),
        "volumes": ("ListVolumes",),
        "alarms": ("ListAlarms",),
        "events": ("ListEvents",),
        "routes": ("ListRoutes",),
        "expose": ("ExposeService",),
        "certificates": ("ConfigureAcme",),
        "unenforced": ("ListUnenforced", "PutUnenforced"),
    }.items()
    for operation in operations
}
"""The module of each operation. ``ListTasks`` is its function ``list_tasks``."""


def repeated(**options: Sequence[Any]) -> dict[str, Any]:
    """Return the parameters for repeatable options: ``NAME`` is the first value, ``more_NAME`` any others.

    Upgrade from 1.1.0: its commands and its API have this form.
    """
    params = {name: values[0] for name, values in options.items() if values}
    return params | {f"more_{name}": values[1:] for name, values in options.items() if values[1:]}
