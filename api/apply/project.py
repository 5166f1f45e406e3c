"""Applying a Compose project: its definitions, its services and its record change in one offer.

So a command that is killed has changed everything or nothing, and of two at once one comes after the other.
The service scheduler does what takes time: see ``cluster.status.lifecycle`` and ``cluster.storage.handover``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from types import MappingProxyType
from typing import Any, NamedTuple

from api.apply import adoption, history, steps, takeover
from api.apply.before import definition_before
from api.apply.difference import Change, changes
from api.apply.rehearsal import Rehearsal
from api.apply.steps import CREATE, KEEP, REMOVE, UPDATE, PlanInvalid, Step
from api.apply.trials import Trial, trials_of
from api.auth.policy.charging import check_service_change, denied, shown_families
from api.aws.errors import ApiError
from api.compose.project import GRACE, GRACE_S, Member, ProjectSpec
from api.compose.translate.section import listed
from api.ecs.amended import as_release, is_deployed
from api.ecs.definitions import checked_definition
from api.ecs.find import require_cluster
from cluster import keys, offers
from cluster.autoscaling.scaling import scaled
from cluster.containers.confinement import Confinement, hazards_of, owner_of
from cluster.containers.runtimes import DOCKER, PROCESS, needs_container
from cluster.deployments.projects import is_active, projects_of, service_name, services_of
from cluster.deployments.revisions import digests_by_image, kept_digests, resumed, with_primary
from cluster.keys import Kind, check_name
from cluster.offers.common import put_if
from cluster.offers.size import BYTES_MAX, OPERATIONS_MAX, size_of
from cluster.offers.tasks import stopping
from cluster.records import (
    Deployment,
    InstanceStatus,
    RolloutState,
    Service,
    ServiceStatus,
    StopCode,
    TaskDefinition,
)
from cluster.records.bundles import ProjectFiles
from cluster.records.preparations import NOT_PREPARED, PREPARES
from cluster.records.projects import Project, ProjectMember
from cluster.records.services import Condition, Dependency
from cluster.state import ServiceView
from cluster.status.lifecycle import progress_of
from cluster.storage.handover import Handover, handover, lingering, unstopped, uses_in
from journal.offers import Offer, prefix_range

MEMBERS_MAX = 100
_DEFAULTS: Mapping[str, Any] = {
    "desiredCount": 1,
    "placementConstraints": [],
    "placementStrategy": [],
    GRACE: 0,
}
_CONFIGURATION = "deploymentConfiguration"
_CONFIGURATION_DEFAULTS: Mapping[str, Any] = {
    "maximumPercent": 200,
    "minimumHealthyPercent": 100,
    "deploymentCircuitBreaker": {"enable": False, "rollback": False},
}
"""What a parameter returns to when the file no longer has it."""
_OWN_GRACES = (None, 0, GRACE_S)
_OLD_AGENTS = "mounted files do not travel until every agent is upgraded"
_IF_NEWER = "a new one, if the registry has a newer image"
_DEPLOYING = {"taskDefinition", "forceNewDeployment", "loadBalancers", "serviceRegistries"}


@dataclass(slots=True)
class Plan:
    offer: Offer | None = None
    steps: list[Step] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    definitions: list[TaskDefinition] = field(default_factory=list)
    runs_jobs: bool = False
    hands_over: bool = False
    """Whether a member must wait for another writer of its data to stop."""
    givers: set[str] = field(default_factory=set)
    """Those other writers."""
    trials: list[Trial] = field(default_factory=list)
    """What must succeed before the offer is made."""


def check_spec(spec: ProjectSpec) -> None:
    """Raise ``ValueError`` unless a project names only services and families of its own."""
    check_name(spec.name, "project")
    if not 0 < len(spec.members) <= MEMBERS_MAX:
        raise ValueError(f"a project has 1 to {MEMBERS_MAX} services, not {len(spec.members)}")
    seen: dict[str, str] = {}
    for member in spec.members:
        name = check_name(service_name(spec.name, member.name), "service")
        given = member.service.get("serviceName"), member.service.get("taskDefinition")
        if (*given, member.definition.get("family")) != (name, name, name):
            raise ValueError(f"{member.name}: serviceName, taskDefinition and family must be {name}")
        if nulls := [key for key, value in member.service.items() if value is None]:
            raise ValueError(f"{member.name}: {nulls[0][:100]} is null; leave it out")
        if name in seen:
            raise ValueError(f"{seen[name]} and {member.name} would both be service {name}")
        for each in member.starts_after:
            if each.condition is Condition.HANDED_OVER or (each.required and each.service not in seen):
                raise ValueError(f"{member.name}: cannot wait for {each.service[:100]}: no earlier member")
        seen[name] = member.name


class Wishes(NamedTuple):
    """What an apply asks for beyond its file."""

    team: str = ""
    pull: bool = False
    take_over: bool = False
    is_administrator: bool = False
    """Only such a caller may have containers from outside stopped, and their data copied."""
    releases: Mapping[str, Deployment] = MappingProxyType({})
    """Of a rollback: by service, what it is to run again."""


async def plan_project(rehearsal: Rehearsal, spec: ProjectSpec, wishes: Wishes) -> Plan:
    """Return what makes a project as ``spec`` has it. Raises ``PlanInvalid`` and ``ApiError``."""
    return await _Planning(rehearsal, spec, wishes).result()


class _Planning:
    def __init__(self, rehearsal: Rehearsal, spec: ProjectSpec, wishes: Wishes) -> None:
        self._do, self._spec, self._wishes, self._team = rehearsal, spec, wishes, wishes.team
        self._taken: dict[str, takeover.Predecessor] = {}
        """By service, what it takes over from Docker Compose."""
        self._state, self._cluster = rehearsal.state, rehearsal.cluster
        self._members = {service_name(spec.name, member.name): member for member in spec.members}
        self._record = projects_of(self._state, self._cluster).get(spec.name)
        self._plan = Plan()
        self._wanted: dict[str, TaskDefinition] = {}
        self._views: list[ServiceView] = []
        """The services that the file replaces, also deleted ones."""
        self._idle: list[ServiceView] = []
        """Those of profiles that are not active."""
        self._deployed: dict[str, Service] = {}

    async def result(self) -> Plan:
        described = {name: await self._do.describe_service(name) for name in self._members}
        require_cluster(self._state, self._cluster)
        for name, member in self._members.items():
            with _about(name):
                self._do.check("RegisterTaskDefinition", member.definition)
                self._do.check("CreateService", member.service)
                self._wanted[name] = checked_definition(replace(self._do.call, params=member.definition))
        self._check_name()
        await self._find_services()
        self._choose_team()
        pinned = self._take_over()
        moves = handover(self._state, self._views, self._wanted)
        self._plan.hands_over = bool(moves.awaited)
        self._plan.givers.update(*moves.awaited.values())
        self._plan.notes += adoption.image_data_notes(self._state, self._views, self._wanted)
        for name, member in self._members.items():
            with _about(name):
                definition = await self._definition(member)
                await self._service(member, described[name], definition, moves)
        pins, notes = adoption.host_path_data(
            self._state, self._cluster, self._spec.name, self._views, self._wanted
        )
        self._do.offers += () if pinned else pins
        self._plan.notes += notes
        for view in self._views:
            if view.name not in self._members and is_active(view):
                await self._do.delete(_of_project(view, self._spec.name))
                self._plan.steps.append(Step("service", view.name, REMOVE, ""))
        for why in filter(None, map(self._why_confined, self._deployed.values())):
            if self._wishes.take_over:
                raise PlanInvalid(why)
            self._plan.notes.append(why)
        self._plan.trials += self._trials(moves)
        self._plan.offer = await self._offer()
        return self._plan

    def _why_confined(self, service: Service) -> str:
        """Return why confinement keeps a service off every machine; "" if it does not."""
        definition, files = self._wanted[service.service_name], service.deployments[0].project_files
        if not (hazards := hazards_of(definition, files=files)):
            return ""
        machines = self._state.instances(self._cluster)
        rules = [Confinement.of(view.attributes) for view in machines if view.status is InstanceStatus.ACTIVE]
        runtime = DOCKER if needs_container(definition) else PROCESS
        refusals = [rule and rule.under(runtime).refusal(hazards) for rule in rules]
        if not (refusals and all(refusals)):
            return ""
        return (
            f"{service.service_name} cannot start: every machine {refusals[0]}. Use named volumes, and `:ro`"
            " for the project's files, or repeat a machine's `synod join` or `machine create` with"
            " --no-confine"
        )

    def _trials(self, moves: Handover) -> Iterator[Trial]:
        existing = {view.name for view in self._views if is_active(view)}
        givers = (existing - self._members.keys()) | moves.given_up.keys()
        vacated = {task.instance for name in givers for task in unstopped(self._state, self._cluster, name)}
        unconcerned = (existing - givers - moves.awaited.keys()) | self._taken.keys()
        successors = [service for name, service in self._deployed.items() if name not in unconcerned]
        return trials_of(self._state, self._cluster, successors if vacated else (), vacated)

    def _check_name(self) -> None:
        """Its services' names do not tell: those of project ``a`` may all begin with ``a-b-``."""
        name, own = self._spec.name, self._do.call.who.tenant_of(self._cluster)
        if own and owner_of(name, self._state.shares(self._cluster)) not in own:
            raise denied(f"In a shared cluster, the project {name} must be named {own[0]} or {own[0]}-*.")

    def _find_services_of_file(self) -> Iterator[ServiceView]:
        project = self._spec.name
        inactive = {*self._spec.inactive, *(service_name(project, each) for each in self._spec.inactive)}
        for view in services_of(self._state, self._cluster, project):
            if view.name in inactive and view.name not in self._members:
                self._idle.append(view)
            else:
                yield view
        for view in adoption.earlier_services(self._state, self._cluster, project, self._spec.start_first):
            if adoption.is_succeeded(self._state, view, self._wanted):
                yield view
            elif is_active(view) and view.name not in inactive and self._may_see(view):
                self._plan.notes.append(
                    f"service {view.name} is left alone: an earlier release may have made it of this file;"
                    f" if so, remove it with `synod service rm {view.name} --force`"
                )

    def _may_see(self, view: ServiceView) -> bool:
        return shown_families(self._do.call.who, self._state)(view.name)

    async def _find_services(self) -> None:
        self._views = list(self._find_services_of_file())
        own = {view.name for view in self._views}
        for view in filter(is_active, (*self._views, *self._idle)):
            await self._do.allowed("DescribeServices", {"cluster": self._cluster, "services": [view.name]})
        for name in self._members:
            found = self._state.service(self._cluster, name)
            if found and found.service.status is not ServiceStatus.INACTIVE and name not in own:
                owner = found.service.project
                whose = f"project {owner}" if owner else "no project"
                raise PlanInvalid(
                    f"service {name} exists, and belongs to {whose}; remove it, or rename this project (-p)"
                )

    def _choose_team(self) -> None:
        """New members are charged as the others are."""
        teams = {view.service.team for view in (*self._views, *self._idle) if is_active(view)}
        if self._team and teams - {self._team}:
            charged = min(teams - {self._team})
            whom = f"team {charged}" if charged else "no team"
            raise PlanInvalid(f"project {self._spec.name} is charged to {whom}; to change that, take it down")
        self._team = self._team or max(teams, default="")

    def _take_over(self) -> bool:
        """Find what Docker Compose has of the project; say whether services take that over."""
        name, wishes, state = self._spec.name, self._wishes, self._state
        existing = {view.name for view in self._views if is_active(view)}
        wanted = {it: self._wanted[it] for it in self._wanted if wishes.take_over or it not in existing}
        wanted = {it: definition for it, definition in wanted.items() if needs_container(definition)}
        if wishes.take_over and not wishes.is_administrator:
            raise denied("Only an administrator may take a project over from Docker Compose.")
        if self._do.call.who.tenant_of(self._cluster) or not wanted or wishes.releases:
            return False
        if (former := takeover.predecessor(state, self._cluster, name)) is None:
            if wishes.take_over:
                raise PlanInvalid(f"no machine of the cluster has a project {name} of Docker Compose's")
            return False
        parts = {it: former.of(definition) for it, definition in wanted.items()}
        if not wishes.take_over and any(part.running for part in parts.values()):
            raise takeover.refusal(name, former)
        # Stopped containers are the past of a service that has run here.
        is_past = self._record is not None or bool(existing if wishes.take_over else self._views)
        parts = {it: part for it, part in parts.items() if part.running or (part.containers and not is_past)}
        if parts and not wishes.is_administrator:
            self._plan.notes.append(
                "Docker Compose's anonymous volumes are taken over only for an administrator"
            )
        elif parts:
            self._taken = {it: former.of(wanted[it]) for it in wanted if it in parts or it not in existing}
            taken = {service: wanted[service] for service in self._taken}
            pins, notes = takeover.pins(state, self._cluster, name, former, taken, is_asked=wishes.take_over)
            self._do.offers += pins
            self._plan.notes += notes
            stopped = {running for part in self._taken.values() for running in part.running}
            if left := set(former.running) - stopped:
                self._plan.notes.append(f"these containers of Docker Compose keep running: {listed(left)}")
        return bool(self._taken)

    async def _definition(self, member: Member) -> TaskDefinition:
        family = member.definition["family"]
        there = await self._do.describe_definition(family)
        if there is not None and not shown_families(self._do.call.who, self._state)(family):
            raise denied(f"The task definition {family} is another team's.")
        step = steps.definition_step(member.definition, "", there)
        view = self._state.service(self._cluster, family)
        if (
            there
            and step.calls
            and view
            and is_active(view)
            and view.service.task_definition != steps.revision_of(there)
        ):
            # After a rollback the newest revision is not the one that runs.
            running = await self._do.describe_definition(view.service.task_definition)
            step = replace(
                step, changes=steps.definition_step(member.definition, "", running).changes or step.changes
            )
        for _, params in step.calls:
            await self._do.register(params)
        at = self._state.definition(family)
        assert at is not None
        self._plan.steps.append(replace(step, name=at.record.name))
        self._plan.definitions.append(at.record)
        pins, notes = adoption.anonymous_data(self._state, self._cluster, self._views, at.record)
        self._do.offers += pins
        self._plan.notes += notes
        return at.record

    def _parameters(self, member: Member, name: str, view: ServiceView | None) -> dict[str, Any]:
        """Return what a member's service is to have; whatever else it has stays."""
        known = self._record.record.members if self._record and view and is_active(view) else ()
        stated = {key for each in known if each.service == name for key in each.stated}
        sources = adoption.holders(self._state, self._views, self._wanted[name])
        params = {key: value for key, value in _DEFAULTS.items() if key in stated}
        params |= adoption.inherited(view, sources, self._wanted, name)
        if member.service.get("schedulingStrategy") == "DAEMON":
            params.pop("desiredCount", None)
        elif view is not None and is_active(view):
            params["schedulingStrategy"] = "REPLICA"
        params |= member.service
        if scaled(self._state, self._cluster, name):
            params.pop("desiredCount", None)
        has_breaker = "deploymentCircuitBreaker" in member.service.get(_CONFIGURATION, ())
        is_exposed = params.get("loadBalancers") or (view and is_active(view) and view.service.load_balancers)
        if is_exposed and not has_breaker:
            params[GRACE] = GRACE_S  # as `synod expose` has set it
        if view and is_active(view) and view.service.health_check_grace_period_seconds not in _OWN_GRACES:
            params.pop(GRACE, None)
        if reset := {key: value for key, value in _CONFIGURATION_DEFAULTS.items() if key in stated}:
            params[_CONFIGURATION] = reset | params.get(_CONFIGURATION, {})
        return params

    async def _service(
        self, member: Member, there: Mapping[str, Any] | None, definition: TaskDefinition, moves: Handover
    ) -> None:
        name = definition.family
        view = self._state.service(self._cluster, name)
        wanted = steps.Service(self._parameters(member, name, view), self._cluster, "")
        step = steps.service_step(wanted, there, definition.name, self._team)
        calls = dict(step.calls)
        if view is not None and step.action != CREATE:
            self._plan.steps.append(await self._update(member, view, step, moves))
            return
        new = self._as_member(await self._do.create(calls["CreateService"]), member, moves)
        new = await self._deploying(new, member, self._inherited_digests(member, definition))
        known = view.desired if view else None
        replaced: dict[str, Any] = {"before": known.record, "revision": known.revision} if known else {}
        self._do.offers.append(offers.create_service(self._cluster, new, at=self._state.revision, **replaced))
        self._deployed[name] = new
        self._team = new.team
        found = (*step.changes, *changes({}, _rules(new)), *changes({}, self._sources(new)))
        self._plan.steps.append(replace(step, changes=found))

    def _inherited_digests(self, member: Member, definition: TaskDefinition) -> dict[str, str]:
        """A new name is no upgrade: an image that the project runs already keeps its digest."""
        services = [] if self._wishes.pull or member.pulls else [view.service for view in self._views]
        return digests_by_image(self._state, services, definition)

    async def _update(self, member: Member, view: ServiceView, step: Step, moves: Handover) -> Step:
        before, params = view.service, dict(dict(step.calls).get("UpdateService", {}))
        found = [each for each in step.changes if not each.place.startswith("tags.")]
        if "taskDefinition" not in params and (why := self._why_again(member, view)):
            params["forceNewDeployment"] = True
            found.append(Change("deployment", None, f"a new one, because {why}"))
        pulls, present = self._pulls(member, view), before.deployments[0]
        is_refresh = pulls and not params.keys() & _DEPLOYING and not present.refreshes
        if is_refresh := is_refresh and bool(present.image_digests):
            params["forceNewDeployment"] = True
            found.append(Change("deployment", None, _IF_NEWER))
        if member.before and params.get("forceNewDeployment"):  # the command gets the definition's role
            params.setdefault("taskDefinition", before.task_definition)
        new = await self._do.update(view, params) if params else before
        if self._is_of_earlier_release and not is_deployed(before, new):
            new = with_primary(new, project_files=self._files(member))
        if is_deployed(before, new):
            digests = {} if pulls else kept_digests(self._state, before, self._wanted[view.name])
            # The registry is asked, whatever an agent has cached.
            asks = is_refresh or (
                pulls and present.image_digests and new.task_definition != before.task_definition
            )
            new = await self._deploying(new, member, digests, present.id if asks else "")
            if not (pulls or new.takes_over or self._deployed.keys() & member.restarts_with):
                new = resumed(self._state, view, new)
            found += changes(self._sources(before), self._sources(new))
        new = self._without(self._as_member(new, member, moves), moves)
        found += changes(_rules(before), _rules(new))
        if not found and new.deployments == before.deployments and _givers(new) <= _givers(before):
            return replace(step, action=KEEP, changes=())
        if not params:
            await self._do.update(view, {})
        if _rules(new) != _rules(before):
            check_service_change(self._do.call.who, self._cluster, new)
        assert view.desired is not None
        self._do.offers.append(offers.change_service(self._cluster, before, new, view.desired.revision))
        if new.deployments[0].id not in {it.id for it in before.deployments} and not is_refresh:
            self._deployed[view.name] = new
        return replace(step, action=UPDATE, changes=tuple(found))

    @property
    def _only_refreshes(self) -> bool:
        """Such an apply may change nothing, and must not make the present release the one before."""
        return all(change.after == _IF_NEWER for step in self._plan.steps for change in step.changes) and all(
            step.action in (KEEP, UPDATE) for step in self._plan.steps
        )

    def _pulls(self, member: Member, view: ServiceView) -> bool:
        is_asked = self._wishes.pull or (bool(member.pulls) and self._all_prepare)
        return is_asked and view.name not in self._taken

    @cached_property
    def _all_prepare(self) -> bool:
        """Until all agents do, a project runs as it did with those that do not."""
        views = (it for it in self._state.instances(self._cluster) if it.status is InstanceStatus.ACTIVE)
        return all(PREPARES in view.attributes for view in views)

    def _files(self, member: Member) -> ProjectFiles | None:
        if member.files is None or self._do.call.who.tenant_of(self._cluster):
            return None
        if not self._all_prepare and _OLD_AGENTS not in self._plan.notes:
            self._plan.notes.append(_OLD_AGENTS)
        return member.files if self._all_prepare else None

    async def _deploying(
        self, service: Service, member: Member, digests: Mapping[str, str], refreshes: str = ""
    ) -> Service:
        """Return a service whose new deployment has what it is to run."""
        name = service.service_name
        if former := self._taken.get(name):
            service, digests = (
                replace(service, takes_over=former.takeover()),
                former.digests(self._wanted[name]),
            )
        if release := self._wishes.releases.get(name):
            return as_release(service, release)
        job = await self._definition_before(member) if member.before else ""
        files = self._files(member)
        service = replace(service, deployments=tuple(_beside(files, it) for it in service.deployments))
        service = with_primary(service, image_digests=digests, project_files=files)
        return with_primary(service, refreshes=refreshes, before=job)

    async def _definition_before(self, member: Member) -> str:
        params = definition_before(member.definition, member.before)
        there = await self._do.describe_definition(params["family"])
        if params["family"] in self._members:
            raise PlanInvalid(f"{member.name}: its command needs the family of service {params['family']}")
        step = steps.definition_step(params, "", there)
        self._plan.runs_jobs = True
        return (await self._do.register(step.calls[0][1])).name if step.calls else step.name

    def _sources(self, service: Service) -> dict[str, Any]:
        """Return the files that a deployment has and the containers that it stops, as they are shown."""
        files, former = service.deployments[0].project_files, self._taken.get(service.service_name)
        return {
            "files": f"{listed(files.sent)} ({files.digest[:12]})" if files and files.digest else None,
            "stops": former.running if former and service.takes_over else None,
        }

    @property
    def _is_of_earlier_release(self) -> bool:
        """Its tasks have the real files: an upgrade is no reason to restart them."""
        return self._record is not None and not any(member.settings for member in self._record.record.members)

    def _why_again(self, member: Member, view: ServiceView) -> str:
        """Return why a member that has not changed is deployed all the same; "" if it is not."""
        if view.name in self._taken:
            return "it takes over from Docker Compose"
        primary, release = view.service.deployments[0], self._wishes.releases.get(view.name)
        if release and release.image_digests not in ({}, primary.image_digests):
            return "it ran another image"
        if primary.before and progress_of(view).rollout_state is RolloutState.FAILED:
            return "the command before it failed"
        had, has = primary.project_files, self._files(member)
        if has and _differ(had, has) and not self._is_of_earlier_release:
            return "its files have changed"
        if progress_of(view).last_failure.startswith(NOT_PREPARED) and progress_of(view).failed_tasks:
            return "it could not start"
        if (progress := progress_of(view)).given_up:
            return f"it exited with code {progress.exit_code}"
        return next((f"{name} is updated" for name in member.restarts_with if name in self._deployed), "")

    def _as_member(self, service: Service, member: Member, moves: Handover) -> Service:
        """Return a service with what ECS has no parameters for."""
        own = {*self._members, *(view.name for view in self._idle)}
        givers = {name for name in _givers(service) if lingering(self._state, self._cluster, name)}
        givers |= moves.awaited.get(service.service_name, set())
        waits = [Dependency(service=name, condition=Condition.HANDED_OVER) for name in sorted(givers)]
        waits += [each for each in member.starts_after if each.service in own]
        return replace(service, project=self._spec.name, starts_after=tuple(waits), restart=member.restart)

    def _without(self, service: Service, moves: Handover) -> Service:
        """Return a service without the deployments that have what it gives up, and stop their tasks."""
        name, state = service.service_name, self._state
        if not (given_up := moves.given_up.get(name)):
            return service
        kept = tuple(it for it in service.deployments if not uses_in(state, [it.task_definition]) & given_up)
        if kept == service.deployments:
            return service
        reason, now = f"Project {self._spec.name} has moved its work to another service", self._do.call.now()
        for task in unstopped(state, self._cluster, name):
            is_kept = any(each.id == task.task.started_by for each in kept)
            if not is_kept and (stop := stopping(task, StopCode.USER_INITIATED, reason, now)):
                self._do.offers.append(stop)
        no_new_task = prefix_range(keys.service_tasks_of(self._cluster, name))
        self._do.offers.append(Offer(mutations=(), ranges=(no_new_task,), at=state.revision))
        return replace(service, deployments=kept)

    async def _offer(self) -> Offer | None:
        name, state, now = self._spec.name, self._state, self._do.call.now()
        before = self._record.record if self._record else Project(name=name, created_at=now)
        members = [
            ProjectMember(
                name=it.name,
                service=service,
                stated=_stated(it),
                settings=history.settings_of(it),
                before=it.before,
            )
            for service, it in self._members.items()
        ]
        idle = {view.name for view in self._idle if is_active(view)}
        members += [each for each in before.members if each.service in idle]
        if not self._do.offers and {*members} == {*before.members}:
            return None
        if not self._do.offers:  # the record alone changes
            for service in self._members:
                await self._do.allowed("UpdateService", {"cluster": self._cluster, "service": service})
        if any(step.action != KEEP for step in self._plan.steps):
            before = history.settled(state, self._cluster, before)
            ran = history.earlier_after_change(state, self._cluster, before)
            if not self._only_refreshes:
                before = replace(before, earlier=ran)
            elif ran != before.earlier:
                before = replace(before, before_pull=ran)
        record = replace(before, members=tuple(members), team=self._team, updated_at=now)
        if self._wishes.take_over and self._taken:
            record = replace(record, is_taken_over=True)
        revision = self._record.revision if self._record else 0
        read = {*self._members, *(view.name for view in self._views)}
        unchanged = Offer(
            (), reads=tuple(keys.service(self._cluster, it) for it in sorted(read)), at=state.revision
        )
        written = put_if(Kind.PROJECT.key(self._cluster, name), revision, record)
        offer = offers.together(written, unchanged, *self._do.offers, label=f"apply project {name}")
        operations, size = size_of(offer)
        if operations > OPERATIONS_MAX or size > BYTES_MAX:
            raise PlanInvalid(
                f"project {name} changes too much at once: {operations} operations and {size} bytes, where"
                f" {OPERATIONS_MAX} and {BYTES_MAX} fit; apply it in parts"
            )
        return offer


def _differ(before: ProjectFiles | None, now: ProjectFiles) -> bool:
    """Another owner counts only in the same directory."""
    if before and (before.host, before.inode) == (now.host, now.inode) and before.private != now.private:
        return True
    return now.content != (before.content if before else ())


def _beside(files: ProjectFiles | None, earlier: Deployment) -> Deployment:
    """Return a deployment that may be fallen back to, given what the real directory has now."""
    had = earlier.project_files
    return (
        replace(earlier, project_files=had.outdated())
        if had and files and had.content != files.content
        else earlier
    )


def _of_project(view: ServiceView, project: str) -> ServiceView:
    """Return a service that is to be removed with its project's name: its tasks may have to be waited for."""
    assert view.desired is not None
    return replace(view, desired=replace(view.desired, record=replace(view.service, project=project)))


def _stated(member: Member) -> tuple[str, ...]:
    given = {*member.service, *member.service.get(_CONFIGURATION, ())}
    return tuple(sorted(given & {*_DEFAULTS, *_CONFIGURATION_DEFAULTS}))


def _givers(service: Service) -> set[str]:
    return {each.service for each in service.starts_after if each.condition is Condition.HANDED_OVER}


def _rules(service: Service) -> dict[str, Any]:
    """Return what a service has of its project, in the words in which differences are shown."""
    waits = [it for it in service.starts_after if it.condition is not Condition.HANDED_OVER]
    restart = service.restart
    retries = "" if restart is None or restart.retries is None else f":{restart.retries}"
    return {
        "project": service.project,
        "startsAfter": [f"{it.service} {it.condition}{'' if it.required else ' (optional)'}" for it in waits],
        "restart": "always" if restart is None else "no" if restart.retries == 0 else f"on-failure{retries}",
    }


@contextmanager
def _about(service: str) -> Iterator[None]:
    """Have the errors of ECS's checks name the service."""
    try:
        yield
    except ApiError as error:
        raise ApiError(error.code, f"{service}: {error.message}", status=error.status) from None
