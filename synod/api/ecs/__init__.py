"""Amazon ECS: one module for each family of operations.

Those are private (``.importlinter`` enforces that, and lists the exceptions). The public face:

* ``arns``, ``calls``, ``errors``, ``find``, ``rights``: a call, what it names, and its permissions.
* ``present``, ``present_services``: records as ECS shows them.
* ``as_target``, ``balancing``, ``expressions``, ``log_groups``, ``names``, ``network``, ``security_groups``,
  ``strategies``: checks of parameters that other services and commands take too.
"""

from synod.api.aws.parameters import handlers_in
from synod.api.core.calls import Background, Service
from synod.api.ecs import (
    account,
    agents,
    attributes,
    clusters,
    definitions,
    deployments,
    instances,
    providers,
    rights,
    run_task,
    services,
    tags,
    tasks,
)
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.errors import NAMES
from synod.api.ecs.sweep import Sweep

HANDLERS = handlers_in(
    account,
    agents,
    attributes,
    clusters,
    definitions,
    deployments,
    instances,
    providers,
    run_task,
    services,
    tags,
    tasks,
)
_STARTING_TASKS = ("RunTask", "StartTask", "CreateService", "UpdateService")
HANDLERS |= {name: rights.checking_logs(HANDLERS[name]) for name in _STARTING_TASKS}

SERVICE = Service(
    name="ecs",
    version="2014-11-13",
    handlers=HANDLERS,
    arns=EcsArns,
    permissions=rights.PERMISSIONS,
    rights=rights.RIGHTS,
    errors=NAMES,
    background=lambda api: Background([Sweep(api.settings)]),
)
