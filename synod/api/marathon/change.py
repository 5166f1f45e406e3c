"""Plans any change of apps and groups as one offer.

The offer registers the task definitions, stores the versions and the deployment, and applies the first step.
A new app gets its service at once, without tasks if it waits for others. So the caller's permissions, team
and confinement are checked here for everything that the scheduler later applies.

The offer is conditional on all Marathon records of the cluster: locks, service ports and cycles span apps.
"""

import copy
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import field, replace

from cluster import offers
from cluster.autoscaling.scaling import scaled
from cluster.keys import uuid_of
from cluster.kinds import Kind
from cluster.records import Service, ServiceStatus, TaskDefinition
from cluster.records.marathon import App, AppAction, AppDeployment, AppGroup, AppStep, AppVersion, Verb
from cluster.state import At, ServiceView
from journal.offers import Delete, Mutation, Offer, Put, prefix_range
from journal.types import Revision
from journal.util.lazy import dataclass
from schedulers.marathon.steps import applying, changing, with_version
from synod.api.auth.policy.charging import check_service_change, payer_of, stored_payer, tenant_owning
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError
from synod.api.ecs.find import require_cluster
from synod.api.ecs.rights import to_run_new
from synod.api.ecs.services import check_targets
from synod.api.marathon import ids, order, translate
from synod.api.marathon.catalog import AppView, Catalog
from synod.api.marathon.containers import ports_of, service_port_field, service_ports
from synod.api.marathon.errors import conflict, locked, unprocessable
from synod.api.marathon.fields import Json
from synod.api.marathon.shares import check_shares

APPS_MAX = 2_000
GROUPS_MAX = 2_000
"""Of a cluster."""
CHANGED_MAX = 60
"""Apps and groups of one deployment: the journal limits the operations of an offer."""
VERSIONS_MAX = 25
"""Of an app; the oldest is deleted."""
SERVICE_PORTS = range(10_000, 20_001)


@dataclass
class Change:
    """What a call asks for."""

    apps: dict[str, Json | None] = field(default_factory=dict)
    """By id, the new spec; None deletes the app."""
    groups: dict[str, tuple[str, ...] | None] = field(default_factory=dict)
    """By id, the new dependencies; None deletes the group."""
    paths: dict[str, str] = field(default_factory=dict)
    """Where each app and group is in the request, for errors."""
    restarts: bool = False
    is_additive: bool = False
    """Whether what a body leaves out stays: the members of a group, and the count of an app."""
    force: bool = False
    cancels: str = ""
    """The deployment that this one rolls back."""
    kills: list[Offer] = field(default_factory=list)
    """Stops of tasks. They must commit with the lower counts, so those wait for no dependency."""
    needs: list[Need] = field(default_factory=list)
    team: str = ""
    """Of new apps, in place of their role."""
    warn: Callable[[str], object] = lambda _warning: None
    """Hears of tuning that is ignored, as an operator has accepted."""
    is_unlimited: bool = False
    """It is only checked, and then divided: its offer may be too large."""
    only: frozenset[str] | None = None
    """The apps and groups of one part of it; None: all."""

    def part(self) -> Change:
        if self.only is None:
            return self
        apps = {id: spec for id, spec in self.apps.items() if id in self.only}
        return replace(self, apps=apps, groups={id: it for id, it in self.groups.items() if id in self.only})


@dataclass(frozen=True, slots=True)
class Planned:
    offer: Offer
    id: str
    deployment: AppDeployment
    specs: dict[str, Json | None]
    """Of the apps that change, with their service ports."""
    needs: list[Need]
    """They have been checked; the shell writes them to the audit log."""


@dataclass(frozen=True, slots=True)
class _Update:
    """What one app gets."""

    action: AppAction
    view: ServiceView
    """Of a new app, a service that is not stored yet."""
    version: AppVersion
    is_new: bool


class Planner:
    """Plans one change. ``teams``: the names of all teams."""

    def __init__(self, catalog: Catalog, now: float, rng: random.Random, teams: Iterable[str]) -> None:
        self._catalog, self._state, self._cluster = catalog, catalog.state, catalog.cluster
        self._now, self._rng, self._teams = now, rng, tuple(teams)
        latest = max((app.version for app in catalog.apps.values()), default=0)
        latest = max([latest, *(each.version for each in catalog.deployments.values())])
        self._version = max(round(now * 1000), latest + 1)
        self._needs: list[Need] = []
        self._parts: list[Offer] = []
        self._writes: list[Mutation] = []
        self._holders: dict[int, list[str]] = {}
        for app in catalog.apps.values():
            for port in service_ports(app.spec):
                self._holders.setdefault(port, []).append(app.id)
        self._ports = set(self._holders)
        self._free_ports = (number for number in SERVICE_PORTS if number not in self._ports)

    def plan(self, change: Change) -> Planned:
        """Raises ``ApiError``."""
        catalog = self._catalog
        self._require(change.needs)
        self._ports.update(port for spec in change.apps.values() if spec for port in service_ports(spec))
        change = change.part()  # only now: no part is given a service port that a later one names
        wanted = {id: spec and self._with_ports(spec, catalog.find(id)) for id, spec in change.apps.items()}
        wanted = {id: spec for id, spec in wanted.items() if self._differs(id, spec, change)}
        carried = self._unlock(wanted, change)
        require_cluster(self._state, self._cluster)
        new_groups, previous_groups = self._write_groups(change)
        count = len(wanted) + len(carried) + len(new_groups) + len(previous_groups)
        if count > CHANGED_MAX and not change.is_unlimited:
            advice = "send fewer at a time, or use `synod apply`"
            if change.only:
                advice = "these wait for each other, so apply those that others depend on first"
            limit = f"a deployment changes at most {CHANGED_MAX} apps and groups"
            raise unprocessable("", f"{limit}, and this one has {count}: {advice}")
        stops = [self._remove(id) for id, spec in wanted.items() if spec is None and id in catalog.apps]
        updates = [self._update(spec, change) for spec in wanted.values() if spec]
        steps = self._steps(stops, [*(it.action for it in updates), *carried], wanted, change)
        if catalog.who.tenant_of(self._cluster):
            self._check_shares(wanted, new_groups)
            self._check_service_ports(wanted)
        if not self._needs and not change.is_additive:
            self._require_any_write(change)
        deployment = AppDeployment(
            version=self._version, steps=steps, new_groups=new_groups, previous_groups=previous_groups
        )
        for update in updates:
            self._write_service(update, is_due=update.action in deployment.current)
        for action in (*stops, *carried):
            if action in deployment.current:
                self._parts += filter(
                    None, [applying(self._state, self._cluster, action, self._now, self._rng)]
                )
        id = uuid_of(str(self._rng.getrandbits(128)))
        self._writes.append(Put(Kind.APP_DEPLOYMENT.key(self._cluster, id), deployment.pack()))
        everything = prefix_range(Kind.APP.key(self._cluster).removesuffix(b"app/"))
        own = Offer(tuple(self._writes), ranges=(everything,), at=self._state.revision)
        offer = offers.together(own, *self._parts, *change.kills, label=f"marathon: deployment {id}")
        return Planned(offer, id, deployment, wanted, self._needs)

    def _require(self, needs: Iterable[Need]) -> None:
        needs = list(needs)
        self._catalog.who.require(needs, self._catalog.arns.account)
        self._needs += needs

    def _check_shares(self, wanted: dict[str, Json | None], new_groups: Iterable[str]) -> None:
        def owner(id: str) -> str:
            return tenant_owning(self._state, self._cluster, ids.service_name(id))

        def ports(specs: Mapping[str, Json | None]) -> dict[str, int]:
            return {id: len(service_ports(spec)) if spec else 0 for id, spec in specs.items()}

        apps, groups = {id: app.spec for id, app in self._catalog.apps.items()}, self._catalog.groups
        changed = {id: int(spec is not None) for id, spec in wanted.items()}
        check_shares("apps", APPS_MAX, dict.fromkeys(apps, 1), changed, owner)
        check_shares("service ports", len(SERVICE_PORTS), ports(apps), ports(wanted), owner)
        check_shares("groups", GROUPS_MAX, dict.fromkeys(groups, 1), dict.fromkeys(new_groups, 1), owner)

    def _check_service_ports(self, wanted: dict[str, Json | None]) -> None:
        """A balancer has one listener for a service port: a tenant must not get another's requests."""
        catalog = self._catalog
        for id, spec in wanted.items():
            had = service_ports(catalog.apps[id].spec) if id in catalog.apps else []
            for port in service_ports(spec) if spec else ():
                if port not in had and not all(map(catalog.sees, self._holders.get(port, ()))):
                    raise conflict(f"The service port {port} of {id} is in use: choose another, or 0.")

    def _require_any_write(self, change: Change) -> None:
        """A call that changes nothing still stores a deployment, so that its caller hears of a success."""
        catalog, action = self._catalog, "UpdateService"
        named = [catalog.on_service(action, id) for id in change.apps]
        named += [catalog.on_group(action, id) for id in change.groups]
        own = "".join(catalog.who.tenant_of(self._cluster)[:1])
        self._require(named[:1] or [catalog.on_service(action, ids.ROOT, own)])

    def _with_ports(self, spec: Json, app: AppView | None) -> Json:
        """Give each service port of 0 the number that it had, or a free one."""
        spec, known = copy.deepcopy(spec), service_ports(app.spec) if app else []
        for index, port in enumerate(ports_of(spec)):
            if not port[name := service_port_field(port)]:
                kept = [it for it in known[index : index + 1] if it and it not in service_ports(spec)]
                if not (number := kept[0] if kept else next(self._free_ports, 0)):
                    raise conflict(
                        f"All service ports from {SERVICE_PORTS[0]} to {SERVICE_PORTS[-1]} are in use."
                    )
                port[name] = number
                self._ports.add(number)
        return spec

    def _differs(self, id: str, spec: Json | None, change: Change) -> bool:
        app = self._catalog.apps.get(id)
        return change.restarts or bool(change.cancels) or spec != (app.spec if app else None)

    def _unlock(self, wanted: Iterable[str], change: Change) -> list[AppAction]:
        """Cancel the deployments in the way. Return what they had yet to do to other apps: that goes on."""
        catalog, wanted = self._catalog, set(wanted)
        locks = sorted({*(it for id in wanted for it in catalog.locks(id)), *filter(None, [change.cancels])})
        if locks and not change.force:
            raise locked(locks)
        carried = []
        for name in locks:
            self._require(to_cancel(catalog, catalog.deployments[name]))
            self._writes.append(Delete(Kind.APP_DEPLOYMENT.key(self._cluster, name)))
            deployment = catalog.deployments[name]
            # Those under way are carried too, so that the pending ones still wait for them.
            unfinished = [it for it in deployment.current if it.verb is not Verb.STOP]
            unfinished = [replace(it, verb=Verb.SCALE) for it in unfinished] + deployment.pending
            carried += [it for it in unfinished if it.app not in wanted and it.app in catalog.apps]
        return carried

    def _write_groups(self, change: Change) -> tuple[tuple[str, ...], tuple[AppGroup, ...]]:
        """Return the groups that are new, and the others that change as they were."""
        new, previous = [], []
        for id, dependencies in change.groups.items():
            before, key = (
                self._catalog.groups.get(id),
                Kind.APP_GROUP.key(self._cluster, ids.service_name(id)),
            )
            if dependencies == (before.dependencies if before else None):
                continue
            action = (
                "DeleteService" if dependencies is None else "UpdateService" if before else "CreateService"
            )
            self._require([self._catalog.on_group(action, id)])
            group = AppGroup(id=id, dependencies=dependencies or (), version=self._version)
            self._writes.append(Delete(key) if dependencies is None else Put(key, group.pack()))
            previous += [before] if before else []
            new += [] if before else [id]
        if new and len(self._catalog.groups) + len(new) > GROUPS_MAX:
            raise unprocessable("", f"a cluster has at most {GROUPS_MAX} groups")
        return tuple(new), tuple(previous)

    def _steps(
        self, stops: list[AppAction], actions: list[AppAction], wanted: dict[str, Json | None], change: Change
    ) -> tuple[AppStep, ...]:
        catalog = self._catalog
        apps, groups = dependencies_after(catalog, change, wanted)
        if len(apps) > max(APPS_MAX, len(catalog.apps)):
            raise unprocessable("", f"a cluster has at most {APPS_MAX} apps")
        parents = {*groups, *(group for id in (*apps, *groups) for group in ids.ancestors(id))}
        for id in sorted(parents & apps.keys()):
            raise conflict(f"{id} cannot be both an app and a group.")
        levels = order.levels(apps, groups, {action.app for action in actions})
        levels |= {id: 0 for id in wanted if change.kills}
        steps = [stops, *([it for it in actions if levels[it.app] == n] for n in sorted({*levels.values()}))]
        return tuple(AppStep(actions=tuple(step)) for step in steps if step)

    # -- one app --------------------------------------------------------------------

    def _remove(self, id: str) -> AppAction:
        app = self._catalog.apps[id]
        self._require([self._catalog.on_service("DeleteService", id)])
        self._write_app(id, app.view.service, app, removed=True)
        return _action(Verb.STOP, id, 0, app)

    def _update(self, spec: Json, change: Change) -> _Update:
        id, path = spec["id"], change.paths.get(spec["id"], "")
        app = self._catalog.named(ids.service_name(id), or_removed=True)
        exists = id in self._catalog.apps
        self._require([self._catalog.on_service("UpdateService" if exists else "CreateService", id)])
        view = app.view if app else self._new_service(spec, change.team)
        config = {name: value for name, value in spec.items() if name != "instances"}
        is_same = app is not None and config | {"instances": 0} == app.actual | {"instances": 0}
        if app is not None and is_same:
            version = self._rescaled(app, config, spec["instances"], restarts=change.restarts)
        else:
            version = self._translated(view.service, config, spec["instances"], path)
        if (
            app
            and spec.get("role") != app.spec.get("role")
            and self._role(spec) not in ("", view.service.team)
        ):
            raise unprocessable(f"{path}/role", "an app cannot move to another team: delete it first")
        if is_same and not change.restarts:
            verb = Verb.SCALE if exists else Verb.START
        else:
            verb = Verb.RESTART if exists else Verb.START
        self._write_app(id, view.service, app)
        self._write_version(view.name, version, app)
        return _Update(_action(verb, id, self._version, app if exists else None), view, version, app is None)

    def _role(self, spec: Json) -> str:
        """Return the team that an app's role names; "" if none."""
        return spec["role"] if spec.get("role") in self._state.shares(self._cluster) else ""

    def _new_service(self, spec: Json, team: str) -> ServiceView:
        catalog, name = self._catalog, ids.service_name(spec["id"])
        payer = payer_of(catalog.who, self._state, self._cluster, team or self._role(spec))
        payer.check_name("service", name)
        if (
            other := self._state.service(self._cluster, name)
        ) and other.service.status != ServiceStatus.INACTIVE:
            why = (
                "is not a Marathon app"
                if other.service.status is ServiceStatus.ACTIVE
                else "is being deleted"
            )
            raise conflict(f"The app {spec['id']} needs the service {name}, which exists and {why}.")
        service = Service(
            service_name=name,
            task_definition="",
            launch_type="EC2",
            propagate_tags="NONE",
            healthy_after_s=0.0,
            created_at=self._now,
            created_by=catalog.who.arn(catalog.arns.account),
            team=payer.team,
            confined=payer.confined,
        )
        return ServiceView(cluster=self._cluster, name=name, desired=At(service, Revision(0)))

    def _percents(self, service: Service, config: Json, instances: int) -> tuple[int, int]:
        scales = scaled(self._state, self._cluster, service.service_name)
        return translate.percents(config["upgradeStrategy"], None if scales else instances)

    def _rescaled(self, app: AppView, config: Json, instances: int, *, restarts: bool) -> AppVersion:
        """Return a version that keeps what the service runs, even if another API has deployed that."""
        service, who = app.view.service, self._catalog.who
        if restarts or instances > service.desired_count:
            check_service_change(who, self._cluster, service)
        least, most = self._percents(service, config, instances)
        if config["upgradeStrategy"] != app.applied.spec["upgradeStrategy"]:
            least, most = service.minimum_healthy_percent, service.maximum_percent
        return AppVersion(
            version=self._version,
            config_version=self._version if restarts else app.applied.config_version,
            spec=config,
            instances=instances,
            task_definition=service.task_definition,
            placement_constraints=service.placement_constraints,
            placement_strategy=service.placement_strategy,
            minimum_healthy_percent=least,
            maximum_percent=most,
            confined=service.confined,
        )

    def _translated(self, service: Service, config: Json, instances: int, path: str) -> AppVersion:
        """Return a version with a new task definition, and register that."""
        catalog, state, cluster = self._catalog, self._state, self._cluster
        number = state.next_revision(ids.family(config["id"]))
        definition = translate.definition_of(config, number, self._version, path)
        principal = catalog.who.arn(catalog.arns.account) if catalog.who.name else ""
        definition = replace(definition, registered_at=self._now, registered_by=principal)
        constraints, strategy = translate.placement(config, path)
        register = Need("ecs:RegisterTaskDefinition", catalog.arns.definition(f"{definition.family}:*"))
        run, *given = to_run_new(state, catalog.arns, cluster, definition, self._teams)
        self._require([register, *given, *([run] if catalog.who.tenant_of(cluster) else [])])
        confined = service.confined or service.team in catalog.who.tenant_of(cluster)
        stored_payer(state, cluster, service.team, confined).check(definition)
        _check_balancers(service, definition, path)
        self._parts.append(offers.register_task_definition(definition, at=state.revision))
        least, most = self._percents(service, config, instances)
        return AppVersion(
            version=self._version,
            config_version=self._version,
            spec=config,
            instances=instances,
            task_definition=definition.name,
            placement_constraints=constraints,
            placement_strategy=strategy,
            minimum_healthy_percent=least,
            maximum_percent=most,
            confined=confined,
        )

    def _write_app(self, id: str, service: Service, app: AppView | None, *, removed: bool = False) -> None:
        first = app.first_version if app else self._version
        record = App(id=id, service_created_at=service.created_at, first_version=first, removed=removed)
        self._writes.append(Put(Kind.APP.key(self._cluster, service.service_name), record.pack()))

    def _write_version(self, name: str, version: AppVersion, app: AppView | None) -> None:
        kept = {str(it.version) for it in (*app.versions[: VERSIONS_MAX - 2], app.applied)} if app else set()
        known = self._state.records(Kind.APP_VERSION, self._cluster, name)
        for number in known if len(known) >= VERSIONS_MAX or not app else ():
            if number not in kept:
                self._writes.append(Delete(Kind.APP_VERSION.key(self._cluster, name, number)))
        self._writes.append(
            Put(Kind.APP_VERSION.key(self._cluster, name, str(version.version)), version.pack())
        )

    def _write_service(self, update: _Update, *, is_due: bool) -> None:
        view, state = update.view, self._state
        version = update.version if is_due else replace(update.version, instances=0)
        service = with_version(state, view, version, update.action.verb, self._now, self._rng)
        if update.is_new:
            old = state.service(self._cluster, view.name)
            before, revision = (
                (old.service, old.desired.revision) if old and old.desired else (None, Revision(0))
            )
            self._parts.append(
                offers.create_service(
                    self._cluster, service, at=state.revision, before=before, revision=revision
                )
            )
        elif is_due:
            self._parts.append(changing(view, service))


def dependencies_after(
    catalog: Catalog, change: Change, wanted: dict[str, Json | None]
) -> tuple[dict[str, list[str]], dict[str, tuple[str, ...]]]:
    """Return those of all apps and of all groups, once a change is made."""
    specs = {id: app.spec for id, app in catalog.apps.items()} | wanted
    groups = {id: group.dependencies for id, group in catalog.groups.items()} | change.groups
    apps = {id: spec["dependencies"] for id, spec in specs.items() if spec}
    return apps, {id: dependencies for id, dependencies in groups.items() if dependencies is not None}


def to_cancel(catalog: Catalog, deployment: AppDeployment) -> Iterator[Need]:
    return (catalog.on_service("UpdateService", action.app) for action in deployment.actions)


def _action(verb: Verb, id: str, version: int, before: AppView | None) -> AppAction:
    action = AppAction(verb=verb, app=id, service=ids.service_name(id), version=version)
    if before is None:
        return action
    count = before.view.service.desired_count
    return replace(action, previous_version=before.applied.version, previous_instances=count)


def _check_balancers(service: Service, definition: TaskDefinition, path: str) -> None:
    """A service that was exposed through another API must keep the port of its target group."""
    try:
        check_targets([each.to_map() for each in service.load_balancers], definition)
    except ApiError as error:
        raise unprocessable(path, f"its service has a load balancer: {error.message}") from None
