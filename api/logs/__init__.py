"""CloudWatch Logs, for those who read what tasks write with ``awslogs``.

Lines stay with the agent whose container wrote them, and are asked for when somebody reads them. Beyond its
task a stream is kept for as long as its group says. A task's stream is ``prefix/container/task-id``.
"""

from __future__ import annotations

from collections.abc import Iterator

from api.auth.policy.builtin import Permissions
from api.auth.policy.needs import Need, by_action
from api.aws import errors
from api.aws.arns import Arns
from api.aws.parameters import handlers_in
from api.core.calls import Background, Call, Service
from api.ecs import log_groups
from api.logs import events, groups
from cluster import keys

HANDLERS = handlers_in(events, groups)


def _on_group(call: Call[Arns]) -> Iterator[Need]:
    """Permissions are on whole groups: streams have none of their own."""
    resource = f"log-group:{groups.name_of(call)}:log-stream:"
    yield Need(f"logs:{call.operation}", call.arns.arn("logs", resource))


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
    rights={**dict.fromkeys(HANDLERS, _on_group), "DescribeLogGroups": by_action("logs")},
    errors=NAMES,
    background=lambda api: Background([groups.Deletions(keys.LOG_GROUPS, api.settings.sweep_interval_s)]),
)
