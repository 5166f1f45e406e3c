"""What each operation of CloudWatch Logs needs: its action, on the group that it names.

Groups are the smallest thing that there are rights to: their streams have none of their own.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from api.auth.policy.needs import Need
from api.aws.arns import Arns
from api.core.calls import Call, Needs
from api.logs.groups import name_of


def on_group(call: Call[Arns]) -> Iterator[Need]:
    yield Need(f"logs:{call.operation}", call.arns.arn("logs", f"log-group:{name_of(call)}:log-stream:"))


def nothing_by_name(call: Call[Arns]) -> Iterator[Need]:
    yield Need(f"logs:{call.operation}")


RIGHTS: Mapping[str, Needs[Arns]] = {
    "CreateLogGroup": on_group,
    "DeleteLogGroup": on_group,
    "DeleteRetentionPolicy": on_group,
    "DescribeLogGroups": nothing_by_name,
    "DescribeLogStreams": on_group,
    "FilterLogEvents": on_group,
    "GetLogEvents": on_group,
    "PutLogGroupDeletionProtection": on_group,
    "PutRetentionPolicy": on_group,
}
