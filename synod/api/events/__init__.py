"""EventBridge: rules that send the events of ``synod.api.stream`` to tasks, queues and webhooks.

==============  =================================================================
``rules``       the calls about rules; ``store``: their records
``targets``     the calls about targets
``buses``       the calls about buses; ``tagging``: about their and rules' tags
``publishing``  PutEvents and TestEventPattern
``sealed``      the records of ``connections`` and ``destinations``, with secrets
``patterns``    event patterns; ``inputs``: what a target gets; ``documents``. PURE
``routing``     from events to deliveries in the outbox. PURE
``timing``      rules with a schedule; ``timers``: their controller. PURE
``retries``     what becomes of a delivery that failed. PURE
``dispatcher``  routes events, and runs the outbox
``outbox``      a worker for each target; ``deliver``: one attempt
``receivers``   the URL and credentials of a webhook or an API destination
``webhooks``    the signed request; ``addresses``: where it may go. PURE
==============  =================================================================
"""

from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from synod.api.auth.policy.builtin import Json, Permissions, allow, named_after
from synod.api.aws import errors
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Service
from synod.api.ecs.arns import EcsArns
from synod.api.events import buses, connections, destinations, publishing, rights, rules, tagging, targets
from synod.api.events.dispatcher import background
from synod.api.events.timers import RuleTimers


def _team(cluster: str, _others: Sequence[str]) -> Iterator[Json]:
    """The default bus is nobody's, not even that of a team named ``default``."""
    named = named_after(cluster, "events", ["event-bus/"])
    yield allow(
        ["events:*"], *(it for it in named if not fnmatchcase("arn:aws:events:::event-bus/default", it))
    )


PERMISSIONS = Permissions(
    read=("events:Describe*", "events:List*", "events:TestEventPattern"),
    shared=("events:ListRule*", "events:ListEventBuses", "events:TestEventPattern"),
    named={"events:*": ("rule/", "api-destination/", "connection/")},
    team=_team,
)

SERVICE = Service(
    name="events",
    version="2015-10-07",
    handlers=handlers_in(rules, targets, buses, tagging, publishing, connections, destinations),
    arns=EcsArns,
    permissions=PERMISSIONS,
    rights=rights.RIGHTS,
    errors={errors.SERVER: "InternalException", errors.CONTENDED: "ConcurrentModificationException"},
    background=background,
    follows=RuleTimers.prefixes,
)
