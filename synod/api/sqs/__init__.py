"""SQS, in its JSON and query protocols. ``cluster.messages`` defines how the journal stores queues."""

from collections.abc import Mapping
from functools import partial, wraps
from typing import Any

from synod.api.auth.policy.builtin import Permissions
from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Background, Call, Handler, Service
from synod.api.sqs import queues, receiving, rights, sending
from synod.api.sqs.attributes import WAIT_S_MAX
from synod.api.sqs.upkeep import Deduplication, Upkeep


def _up_to_date(handler: Handler[Arns]) -> Handler[Arns]:
    """Let a handler see all that was answered before, by any process."""

    @wraps(handler)
    async def handle(call: Call[Arns]) -> Mapping[str, Any]:
        await call.api.queues.reached(await call.api.journal.revision())
        return await handler(call)

    return handle


HANDLERS: Mapping[str, Handler[Arns]] = {
    name: _up_to_date(handler)
    for name, handler in {**handlers_in(queues, receiving), **sending.HANDLERS, **receiving.HANDLERS}.items()
}

PERMISSIONS = Permissions(read=("sqs:Get*", "sqs:List*"), shared=["sqs:ListQueues"], named={"sqs:*": [""]})

SERVICE = Service(
    name="sqs",
    version="2012-11-05",
    handlers=HANDLERS,
    arns=Arns,
    permissions=PERMISSIONS,
    rights=dict.fromkeys(HANDLERS, rights.needs),
    errors={
        errors.INVALID: "InvalidParameterValue",
        errors.THROTTLED: "RequestThrottled",
        errors.UNSUPPORTED: "UnsupportedOperation",
    },
    reads_state=False,
    waits_s={"ReceiveMessage": WAIT_S_MAX},
    background=lambda api: Background(
        [Upkeep(api.queues), Deduplication()], [partial(api.queues.run, api.journal, api.log)]
    ),
)
