"""Runs ECS operations on a copy of the state, with validation and permission checks but no commit.

So a change of many services is one offer, and needs what each of its calls would need.
"""

from collections.abc import Mapping
from dataclasses import fields, replace
from typing import Any

from cluster import keys, offers
from cluster.records import Service, TaskDefinition, deployment_id
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.api import ecs
from synod.api.aws import model, shapes
from synod.api.aws.parameters import Unenforced, check_declared
from synod.api.core import calls
from synod.api.core.followers import check_new_revision
from synod.api.ecs import present, present_services
from synod.api.ecs.amended import Require
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.calls import Call
from synod.api.ecs.definitions import checked_definition
from synod.api.ecs.log_groups import check_log_groups
from synod.api.ecs.rights import RIGHTS
from synod.api.ecs.services import created, updated

Json = Mapping[str, Any]


@dataclass(frozen=True, kw_only=True)
class _OnCopy(calls.Call[EcsArns]):
    copy: ClusterState

    @property
    def state(self) -> ClusterState:
        return self.copy


class Rehearsal:
    """The copy gets the definitions that are registered; services stay as they were. Raises ``ApiError``.

    ``dry_run``: only what is read needs rights.
    """

    def __init__(self, call: Call, cluster: str, require: Require, *, dry_run: bool = False) -> None:
        self.state, self.cluster = call.state.fork(), cluster
        self.offers: list[Offer] = []
        self.warnings: list[str] = []
        self.call = _OnCopy(**{each.name: getattr(call, each.name) for each in fields(call)}, copy=self.state)
        self.require, self.dry_run = require, dry_run

    def check(self, operation: str, params: Json) -> list[Unenforced]:
        """Check parameters as the API does; return those that are not enforced."""
        shape = model.load("ecs").operations[operation].input
        shapes.check(shape, params)
        return check_declared(ecs.HANDLERS[operation], shape, params)

    async def allowed(self, operation: str, params: Json) -> Call:
        """Return a call, once its parameters are valid and the caller may make it."""
        unenforced = self.check(operation, params)
        call = replace(self.call, operation=operation, params=params, warnings={})
        if operation.startswith("Describe") or not self.dry_run:
            await self.require(list(RIGHTS[operation](call)))
        await call.check_unenforced(ecs.HANDLERS[operation], unenforced)
        return call

    async def describe_definition(self, family: str) -> Json | None:
        await self.allowed("DescribeTaskDefinition", {"taskDefinition": family})
        at = self.state.definition(family)
        if at is None:
            return None
        return {
            "taskDefinition": present.definition(self.call, at.record),
            "tags": present.tags(at.record.tags),
        }

    async def describe_service(self, name: str) -> Json | None:
        await self.allowed("DescribeServices", {"cluster": self.cluster, "services": [name]})
        view = self.state.service(self.cluster, name)
        return present_services.service(self.call, view, with_tags=True) if view else None

    async def register(self, params: Json) -> TaskDefinition:
        call = await self.allowed("RegisterTaskDefinition", params)
        first, state = checked_definition(call), self.state
        await check_new_revision(call, first.family)
        record = replace(first, revision=state.next_revision(first.family))
        self.offers.append(offers.register_task_definition(record, at=state.revision))
        state.jump([(keys.task_definition(record.name), record.pack(), state.revision)], state.revision)
        self.warnings += [f"task definition {record.family}: {it} {why}" for it, why in call.warnings.items()]
        return record

    async def create(self, params: Json) -> Service:
        call = await self.allowed("CreateService", {**params, "cluster": self.cluster})
        return self._logging(created(call, self.state, self.cluster, self._deployment()))

    async def update(self, view: ServiceView, params: Json) -> Service:
        call = await self.allowed("UpdateService", {**params, "cluster": self.cluster, "service": view.name})
        return self._logging(updated(call, self.state, view, self._deployment()))

    async def delete(self, view: ServiceView) -> None:
        await self.allowed("DeleteService", {"cluster": self.cluster, "service": view.name})
        assert view.desired is not None
        has_tasks = bool(self.state.service_index(self.cluster, view.name))
        where = self.cluster, view.service, view.desired.revision
        self.offers.append(offers.delete_service(*where, has_tasks=has_tasks, at=self.state.revision))

    def _deployment(self) -> str:
        return deployment_id(self.call.api.rng.getrandbits(63))

    def _logging(self, service: Service) -> Service:
        """Return a service, unless its tasks would write to another team's log group."""
        teams, at = self.call.api.teams.names(), self.state.definition(service.task_definition)
        if teams and at is not None:
            check_log_groups(teams, at.record, self.cluster, self.state.shares(self.cluster))
        return service
