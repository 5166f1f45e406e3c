"""Amazon ECS: which handler serves which operation. One module for each family of them."""

from __future__ import annotations

from collections.abc import Mapping

from api.core.calls import Background, Service
from api.ecs import (
    account,
    agents,
    attributes,
    clusters,
    definitions,
    deployments,
    instances,
    rights,
    run_task,
    services,
    tags,
    tasks,
)
from api.ecs.arns import EcsArns
from api.ecs.calls import Handler
from api.ecs.errors import NAMES
from api.ecs.sweep import Sweep

HANDLERS: Mapping[str, Handler] = {
    **account.HANDLERS,
    **agents.HANDLERS,
    **attributes.HANDLERS,
    **clusters.HANDLERS,
    **definitions.HANDLERS,
    **deployments.HANDLERS,
    **instances.HANDLERS,
    **run_task.HANDLERS,
    **services.HANDLERS,
    **tags.HANDLERS,
    **tasks.HANDLERS,
}
_STARTING_TASKS = ("RunTask", "StartTask", "CreateService", "UpdateService")
HANDLERS = {**HANDLERS, **{name: rights.checking_logs(HANDLERS[name]) for name in _STARTING_TASKS}}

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
