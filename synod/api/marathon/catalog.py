"""A cluster's apps as they are now, and who may see and change them. PURE.

The service is the truth: a version is shown only as far as the service still agrees with it, or a deployment
is about to apply it. So a change through ECS or ``synod service`` shows here too.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property

from cluster.kinds import Kind
from cluster.records.marathon import AppAction, AppDeployment, AppGroup, AppVersion
from cluster.state import ClusterState, ServiceView
from journal.util.lazy import dataclass
from schedulers.marathon.steps import app_of, deployments_of, service_of, versions_of
from synod.api.auth.policy.charging import denied, on_work, shown_families, tenant_owning
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import Principal
from synod.api.auth.policy.tenants import CLUSTER, TEAM
from synod.api.ecs.arns import EcsArns
from synod.api.marathon import ids
from synod.api.marathon.errors import not_found
from synod.api.marathon.fields import Json
from synod.api.marathon.translate import described


@dataclass(frozen=True)
class AppView:
    """One app."""

    state: ClusterState
    id: str
    first_version: int
    view: ServiceView
    versions: list[AppVersion]
    """The newest first; never empty."""
    pending: AppAction | None
    """What a deployment has yet to apply to it."""

    @cached_property
    def applied(self) -> AppVersion:
        """Return the version that its service is closest to."""
        service, skipped = self.view.service, self.pending.version if self.pending else 0
        versions = sorted(self.versions, key=lambda each: each.version == skipped)
        return next((it for it in versions if it.task_definition == service.task_definition), versions[0])

    @cached_property
    def actual(self) -> Json:
        """Return the spec of what its service is now."""
        service, version = self.view.service, self.applied
        spec = dict(version.spec)
        if service.task_definition != version.task_definition:
            definition = self.state.definition(service.task_definition)
            spec = described(definition.record, spec) if definition else spec
        least, most = service.minimum_healthy_percent, service.maximum_percent
        if (least, most) != (version.minimum_healthy_percent, version.maximum_percent):
            over = min(100, max(0, most - 100)) / 100
            spec["upgradeStrategy"] = {
                "minimumHealthCapacity": min(1, least / 100),
                "maximumOverCapacity": over,
            }
        rules = service.placement_constraints, service.placement_strategy
        if rules != (version.placement_constraints, version.placement_strategy):
            is_unique = any(not each.expression for each in service.placement_constraints)
            spec["constraints"] = [["hostname", "UNIQUE"]] if is_unique else []
        return {**spec, "instances": service.desired_count}

    @property
    def spec(self) -> Json:
        """Return the spec that is shown: as in Marathon, that which a deployment leads to."""
        return spec_of(self.versions[0]) if self.pending else self.actual

    @property
    def foreign(self) -> list[str]:
        """Return the definitions of other families that ``actual`` and ``spec`` show."""
        coming = [self.versions[0].task_definition] if self.pending else []
        return [it for it in (self.view.service.task_definition, *coming) if _is_foreign(it, self.id)]

    @property
    def version(self) -> int:
        """After a change through another API, the time of that change."""
        newest, primary = self.versions[0], self.view.service.primary
        if self.spec == spec_of(newest) or primary is None:
            return newest.version
        return max(newest.version + 1, round(primary.updated_at * 1000))


def _is_foreign(definition: str, id: str) -> bool:
    """Another API can deploy any family to an app's service."""
    return definition.partition(":")[0] != ids.family(id)


def spec_of(version: AppVersion) -> Json:
    return {**version.spec, "instances": version.instances}


@dataclass(frozen=True)
class Catalog:
    """One caller's view of one cluster, at the state's present revision."""

    state: ClusterState
    cluster: str
    who: Principal
    arns: EcsArns

    @cached_property
    def deployments(self) -> Mapping[str, AppDeployment]:
        """Return all that are under way, the oldest first."""
        records = ((id, at.record) for id, at in deployments_of(self.state, self.cluster).items())
        return dict(sorted(records, key=lambda pair: pair[1].version))

    @cached_property
    def _pending(self) -> Mapping[str, AppAction]:
        return {it.service: it for deployment in self.deployments.values() for it in deployment.pending}

    @cached_property
    def groups(self) -> Mapping[str, AppGroup]:
        return {at.record.id: at.record for at in self.state.records(Kind.APP_GROUP, self.cluster).values()}

    @cached_property
    def apps(self) -> Mapping[str, AppView]:
        """Return all apps, whoever may see them, in the order of their ids."""
        apps = filter(None, map(self.named, self.state.records(Kind.APP, self.cluster)))
        return {app.id: app for app in sorted(apps, key=lambda app: app.id)}

    def named(self, name: str, *, or_removed: bool = False, or_draining: bool = False) -> AppView | None:
        """Return the app of a service."""
        app, view = app_of(self.state, self.cluster, name), service_of(self.state, self.cluster, name)
        if app and or_draining:
            view = self.state.service(self.cluster, name)
        if app is None or view is None or (app.removed and not or_removed):
            return None
        versions = versions_of(self.state, self.cluster, name)
        pending = self._pending.get(name)
        return AppView(self.state, app.id, app.first_version, view, versions, pending) if versions else None

    def find(self, id: str) -> AppView | None:
        """Return an app, if it exists. Raises ``ApiError`` if the caller may not see it, or would not."""
        self.who.require(self.to_see(id), self.arns.account)
        app = self.named(ids.service_name(id))
        for definition in app.foreign if app else ():
            self._require_read(id, definition)
        return app

    def get(self, id: str) -> AppView:
        if (app := self.find(id)) is None:
            raise not_found("App", id)
        return app

    def visible(self, group: str = ids.ROOT) -> Iterator[AppView]:
        return (app for id, app in self.apps.items() if ids.is_within(id, group) and self.sees(id))

    @cached_property
    def visible_groups(self) -> set[str]:
        """Return the groups that the caller is shown: those it may see, and those around what it may see."""
        stored = [id for id in self.groups if self.who.may(self.on_group("DescribeServices", id))]
        inner = (*stored, *(app.id for app in self.visible()))
        return {ids.ROOT, *stored, *(group for id in inner for group in ids.ancestors(id))}

    @cached_property
    def _locks(self) -> Mapping[str, str]:
        return {it.app: name for name, deployment in self.deployments.items() for it in deployment.actions}

    def locks(self, id: str) -> list[str]:
        """Return the deployments that change an app: one at most."""
        return [self._locks[id]] if id in self._locks else []

    # -- permissions ----------------------------------------------------------------

    def on_service(self, action: str, id: str, team: str | None = None) -> Need:
        context = {CLUSTER: self.arns.cluster(self.cluster)} | ({} if team is None else {TEAM: team})
        return Need(f"ecs:{action}", self.arns.service(self.cluster, ids.service_name(id)), context)

    def on_group(self, action: str, id: str) -> Need:
        """A group is treated as a service of its name."""
        return self.on_service(action, id, tenant_owning(self.state, self.cluster, ids.service_name(id)))

    def to_see(self, id: str, team: str | None = None) -> list[Need]:
        """An app shows its service, and its definition's command and environment."""
        definition = Need("ecs:DescribeTaskDefinition", self.arns.definition(f"{ids.family(id)}:*"))
        return [self.on_service("DescribeServices", id, team), definition]

    def sees(self, id: str, team: str | None = None) -> bool:
        if not all(map(self.who.may, self.to_see(id, team))):
            return False
        app = self.named(ids.service_name(id))
        return app is None or all(map(self.reads, app.foreign))

    @cached_property
    def _is_shown(self) -> Callable[[str], bool]:
        return shown_families(self.who, self.state)

    def reads(self, definition: str) -> bool:
        """Say whether ECS would show the caller a task definition."""
        need = Need("ecs:DescribeTaskDefinition", self.arns.definition(definition))
        return self.who.may(need) and self._is_shown(definition.partition(":")[0])

    def _require_read(self, id: str, definition: str) -> None:
        if not self.reads(definition):
            raise denied(f"{self.who.label} may not read the task definition {definition}, which {id} shows.")

    def require_readable(self, versions: Iterable[AppVersion]) -> None:
        """A version has the command and environment of the definition that ran then. Raises ``ApiError``."""
        for each in versions:
            if _is_foreign(each.task_definition, each.spec["id"]):
                self._require_read(each.spec["id"], each.task_definition)

    def sees_deployment(self, deployment: AppDeployment) -> bool:
        return all(self.sees(action.app) for action in deployment.actions)

    def sees_tasks(self, team: str) -> bool:
        return self.who.may(on_work(self.arns, "ecs:DescribeTasks", self.cluster, team))
