"""EC2, as far as an ECS workload needs it: where machines and tasks are, and the network around them.

``defaults`` derives the zones and the default VPC from the agents, and ``network`` adds the records. Handlers
read through ``listings`` and write through ``changes``; ``users`` says what cannot be deleted yet.
"""

from synod.api.aws import errors
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Service
from synod.api.ec2 import (
    acls,
    gateways,
    groups,
    instances,
    interfaces,
    nat,
    rights,
    routes,
    rules,
    subnets,
    tagging,
    vpcs,
    zones,
)

_HANDLERS = handlers_in(
    acls, gateways, groups, instances, interfaces, nat, routes, rules, subnets, tagging, vpcs, zones
)

SERVICE = Service(
    name="ec2",
    version="2016-11-15",
    handlers=_HANDLERS,
    arns=Arns,
    permissions=rights.PERMISSIONS,
    rights=dict.fromkeys(_HANDLERS, rights.needs),
    errors={
        errors.DENIED: "UnauthorizedOperation",
        errors.TOO_MANY_TAGS: "TagLimitExceeded",
    },
)
