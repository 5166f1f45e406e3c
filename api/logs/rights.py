"""What each operation of CloudWatch Logs needs: its action, on the group that it names.

Groups are the smallest thing that there are rights to: their streams have none of their own.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from api.auth.policy.needs import Need, by_action
from api.aws.arns import Arns
from api.core.calls import Call, Needs
from api.logs import events, groups
from api.logs.groups import name_of


def on_group(call: Call[Arns]) -> Iterator[Need]:
    yield Need(f"logs:{call.operation}", call.arns.arn("logs", f"log-group:{name_of(call)}:log-stream:"))


RIGHTS: Mapping[str, Needs[Arns]] = {
    **dict.fromkeys((*events.HANDLERS, *groups.HANDLERS), on_group),
    "DescribeLogGroups": by_action("logs"),
}
