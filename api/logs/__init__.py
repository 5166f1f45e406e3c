"""CloudWatch Logs, for those who read what tasks write with ``awslogs``.

Lines stay with the agent whose container wrote them, and are asked for when somebody reads them. Beyond its
task a stream is kept for as long as its group says. A task's stream is ``prefix/container/task-id``.
"""

from __future__ import annotations

from collections.abc import Mapping

from api.auth.policy.builtin import Permissions
from api.aws import errors
from api.aws.arns import Arns
from api.core.calls import Handler, Service
from api.ecs import log_groups
from api.logs import events, groups, rights

HANDLERS: Mapping[str, Handler[Arns]] = {**events.HANDLERS, **groups.HANDLERS}

NAMES = {
    errors.INVALID: "InvalidParameterException",
    errors.SERVER: "ServiceUnavailableException",
    errors.TOO_MANY_TAGS: "TooManyTagsException",
    errors.CONTENDED: "OperationAbortedException",
}

PERMISSIONS = Permissions(
    read=("logs:Describe*", "logs:List*", "logs:FilterLogEvents", "logs:GetLogEvents"),
    shared=["logs:DescribeLogGroups"],
    named={"logs:*": [f"log-group:{prefix}" for prefix in log_groups.PREFIXES]},
)

SERVICE = Service(
    name="logs",
    version="2014-03-28",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    rights=rights.RIGHTS,
    errors=NAMES,
)
