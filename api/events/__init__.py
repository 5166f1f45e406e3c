"""EventBridge: rules that send the events of ``api.stream`` to tasks, queues and webhooks.

==============  =================================================================
``rules``       the calls about rules and their tags; ``store``: their records
``targets``     the calls about targets
``bus``         PutEvents, TestEventPattern, and the list of webhooks
``patterns``    event patterns; ``inputs``: what a target gets; ``documents``. PURE
``routing``     from events to deliveries in the outbox. PURE
``timing``      rules with a schedule; ``timers``: their controller. PURE
``retries``     what becomes of a delivery that failed. PURE
``dispatcher``  routes events, and runs the outbox
``outbox``      a worker for each target; ``deliver``: one attempt
``webhooks``    the signed request; ``addresses``: where it may go. PURE
==============  =================================================================
"""

from __future__ import annotations

from api.auth.policy.builtin import Permissions
from api.aws import errors
from api.aws.parameters import handlers_in
from api.core.calls import Service
from api.ecs.arns import EcsArns
from api.events import bus, rights, rules, targets
from api.events.dispatcher import background
from api.events.timers import RuleTimers

PERMISSIONS = Permissions(
    read=("events:Describe*", "events:List*", "events:TestEventPattern"),
    shared=("events:ListRule*", "events:ListEventBuses", "events:TestEventPattern"),
    named={"events:*": ("rule/", "api-destination/")},
)

SERVICE = Service(
    name="events",
    version="2015-10-07",
    handlers=handlers_in(rules, targets, bus),
    arns=EcsArns,
    permissions=PERMISSIONS,
    rights=rights.RIGHTS,
    errors={errors.SERVER: "InternalException", errors.CONTENDED: "ConcurrentModificationException"},
    background=background,
    follows=RuleTimers.prefixes,
)
