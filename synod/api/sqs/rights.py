"""Permissions for each SQS operation: its action on its queue."""

from collections.abc import Iterator

from synod.api.auth.policy.needs import Need
from synod.api.aws.arns import Arns
from synod.api.core.calls import Call
from synod.api.sqs.attributes import read_redrive_policy
from synod.api.sqs.calls import action_of, name_of


def needs(call: Call[Arns]) -> Iterator[Need]:
    if call.operation == "ListQueues":
        yield Need("sqs:ListQueues")
        return
    yield Need(action_of(call), call.arns.arn("sqs", name_of(call)))
    if policy := call.get("Attributes", {}).get("RedrivePolicy"):  # it is a way to send to that queue
        yield Need("sqs:SendMessage", call.arns.arn("sqs", read_redrive_policy(policy)[0]))
