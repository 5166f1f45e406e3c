"""Applying a Compose project: its definitions, its services and its record change in one offer.

So a command that is killed has changed everything or nothing, and of two at once one comes after the other.
The service scheduler does what takes time: see ``cluster.status.lifecycle`` and ``cluster.storage.handover``.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from cluster import offers
from cluster.containers.confinement import Confinement, hazards_of, owner_of
from cluster.containers.runtimes import DOCKER, PROCESS, needs_container
from cluster.deployments.exposed_secrets import exposed_in
from cluster.deployments.projects import is_active, service_name, services_of
from cluster.keys import check_name
from cluster.records import InstanceStatus, Service, ServiceStatus
from cluster.records.services import Condition
from cluster.state import ServiceView
from cluster.storage.handover import Handover, handover, unstopped
from synod.api.auth.policy.charging import denied, shown_families
from synod.api.aws.errors import ApiError
from synod.api.ecs.definitions import checked_definition
from synod.api.ecs.find import require_cluster
from synod.apply import adoption, routes, takeover
from synod.apply.draft import Draft, Plan, Wishes
from synod.apply.members import MemberPlanning
from synod.apply.record import project_offer
from synod.apply.rehearsal import Rehearsal
from synod.apply.secrets import ProjectSecrets
from synod.apply.steps import REMOVE, PlanInvalid, Step
from synod.apply.trials import Trial, check_constraints, trials_of
from synod.compose.project import ProjectSpec
from synod.compose.translate.section import listed

MEMBERS_MAX = 100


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


async def plan_project(rehearsal: Rehearsal, spec: ProjectSpec, wishes: Wishes) -> Plan:
    """Return what makes a project as ``spec`` has it. Raises ``PlanInvalid`` and ``ApiError``."""
    return await _Planning(Draft(rehearsal, spec, wishes)).result()


class _Planning:
    def __init__(self, draft: Draft) -> None:
        self._draft, self._do = draft, draft.rehearsal
        self._state, self._cluster = draft.state, draft.cluster

    async def result(self) -> Plan:
        draft, members = self._draft, MemberPlanning(self._draft)
        described = {name: await self._do.describe_service(name) for name in draft.members}
        require_cluster(self._state, self._cluster)
        for name, member in draft.members.items():
            with _about(name):
                self._do.check("RegisterTaskDefinition", member.definition)
                self._do.check("CreateService", member.service)
                draft.wanted[name] = checked_definition(replace(self._do.call, params=member.definition))
        self._check_name()
        await self._find_services()
        secrets = await self._store_secrets()
        self._choose_team()
        pinned = self._take_over()
        moves = handover(self._state, draft.views, draft.wanted)
        draft.plan.givers.update(*moves.awaited.values())
        draft.plan.notes += adoption.image_data_notes(self._state, draft.views, draft.wanted)
        draft.outgoing = routes.outgoing(draft, moves)
        for name, member in draft.members.items():
            with _about(name):
                await members.add(member, described[name], moves)
        if not pinned:
            pins, notes = adoption.host_path_data(
                self._state, self._cluster, draft.spec.name, draft.views, draft.wanted
            )
            self._do.offers += pins
            draft.plan.notes += notes
        for view in draft.views:
            if view.name not in draft.members and is_active(view):
                await self._remove(_of_project(view, draft.spec.name))
        for why in filter(None, map(self._why_confined, draft.deployed.values())):
            if draft.wishes.take_over:
                raise PlanInvalid(why)
            draft.plan.notes.append(why)
        draft.plan.trials += self._trials(moves)
        for service in draft.deployed.values():
            check_constraints(self._state, self._cluster, service)
        draft.secrets = await secrets.prune(draft.wanted.values())
        draft.plan.offer = await project_offer(draft)
        return draft.plan

    async def _store_secrets(self) -> ProjectSecrets:
        """Put references to the project's secrets into its members' definitions."""
        draft, secrets = self._draft, ProjectSecrets(self._do, self._draft.spec.name)
        for name, member in draft.members.items():
            with _about(name):
                draft.members[name] = resolved = await secrets.resolved(member, draft.spec.secrets)
                if resolved != member:
                    draft.wanted[name] = checked_definition(
                        replace(self._do.call, params=resolved.definition)
                    )
        draft.plan.steps += secrets.steps
        draft.plan.own_secrets = secrets.references
        if exposed := exposed_in(self._state, draft.views):
            draft.plan.notes.append(
                f"the secrets of {listed(exposed)} were stored unencrypted, and remain in their earlier task"
                " definitions and in backups: change their values"
            )
        return secrets

    async def _remove(self, view: ServiceView) -> None:
        """Delete a service, or leave that until its routes have moved."""
        plan, service = self._draft.plan, view.service
        if not (hosts := self._draft.outgoing.get(view.name)):
            await self._do.delete(view)
        else:
            plan.notes.append(f"service {view.name} runs on until {listed(hosts)} has moved")
            was_member = self._draft.record and any(
                it.service == view.name for it in self._draft.record.record.members
            )
            if hosts == service.outgoing and not was_member:
                return
            await self._do.allowed("DeleteService", {"cluster": self._cluster, "service": view.name})
            assert view.desired is not None
            marked = replace(service, outgoing=hosts)
            self._do.offers.append(
                offers.change_service(self._cluster, service, marked, view.desired.revision)
            )
        plan.steps.append(Step("service", view.name, REMOVE, ""))

    def _why_confined(self, service: Service) -> str:
        """Return why confinement keeps a service off every machine; "" if it does not."""
        definition, files = self._draft.wanted[service.service_name], service.deployments[0].project_files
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
        existing = {view.name for view in self._draft.views if is_active(view)}
        givers = (existing - self._draft.members.keys() - self._draft.outgoing.keys()) | moves.given_up.keys()
        vacated = {task.instance for name in givers for task in unstopped(self._state, self._cluster, name)}
        unconcerned = (existing - givers - moves.awaited.keys()) | self._draft.taken.keys()
        successors = [service for name, service in self._draft.deployed.items() if name not in unconcerned]
        return trials_of(self._state, self._cluster, successors if vacated else (), vacated)

    def _check_name(self) -> None:
        """Its services' names do not tell: those of project ``a`` may all begin with ``a-b-``."""
        name, own = self._draft.spec.name, self._do.call.who.tenant_of(self._cluster)
        if own and owner_of(name, self._state.shares(self._cluster)) not in own:
            raise denied(f"In a shared cluster, the project {name} must be named {own[0]} or {own[0]}-*.")

    def _find_services_of_file(self) -> Iterator[ServiceView]:
        project = self._draft.spec.name
        inactive = {
            *self._draft.spec.inactive,
            *(service_name(project, each) for each in self._draft.spec.inactive),
        }
        for view in services_of(self._state, self._cluster, project):
            if view.name in inactive and view.name not in self._draft.members:
                self._draft.idle.append(view)
            else:
                yield view
        for view in adoption.earlier_services(
            self._state, self._cluster, project, self._draft.spec.start_first
        ):
            if adoption.is_succeeded(self._state, view, self._draft.wanted):
                yield view
            elif is_active(view) and view.name not in inactive and self._may_see(view):
                self._draft.plan.notes.append(
                    f"service {view.name} is left alone: an earlier release may have made it of this file;"
                    f" if so, remove it with `synod service rm {view.name} --force`"
                )

    def _may_see(self, view: ServiceView) -> bool:
        return shown_families(self._do.call.who, self._state)(view.name)

    async def _find_services(self) -> None:
        self._draft.views = list(self._find_services_of_file())
        own = {view.name for view in self._draft.views}
        for view in filter(is_active, (*self._draft.views, *self._draft.idle)):
            await self._do.allowed("DescribeServices", {"cluster": self._cluster, "services": [view.name]})
        for name in self._draft.members:
            found = self._state.service(self._cluster, name)
            if found and found.service.status is not ServiceStatus.INACTIVE and name not in own:
                owner = found.service.project
                whose = f"project {owner}" if owner else "no project"
                raise PlanInvalid(
                    f"service {name} exists, and belongs to {whose}; remove it, or rename this project (-p)"
                )

    def _choose_team(self) -> None:
        """New members are charged as the others are."""
        draft = self._draft
        teams = {view.service.team for view in (*draft.views, *draft.idle) if is_active(view)}
        if draft.team and teams - {draft.team}:
            charged = min(teams - {draft.team})
            whom = f"team {charged}" if charged else "no team"
            raise PlanInvalid(f"project {draft.spec.name} is charged to {whom}; to change that, take it down")
        draft.team = draft.team or max(teams, default="")

    def _take_over(self) -> bool:
        """Find what Docker Compose has of the project; say whether services take that over."""
        draft = self._draft
        name, wishes, state = draft.spec.name, draft.wishes, self._state
        existing = {view.name for view in draft.views if is_active(view)}
        wanted = {it: draft.wanted[it] for it in draft.wanted if wishes.take_over or it not in existing}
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
        is_past = draft.record is not None or bool(existing if wishes.take_over else draft.views)
        parts = {it: part for it, part in parts.items() if part.running or (part.containers and not is_past)}
        if parts and not wishes.is_administrator:
            draft.plan.notes.append(
                "Docker Compose's anonymous volumes are taken over only for an administrator"
            )
        elif parts:
            draft.taken = {it: former.of(wanted[it]) for it in wanted if it in parts or it not in existing}
            taken = {service: wanted[service] for service in draft.taken}
            pins, notes = takeover.pins(state, self._cluster, name, former, taken, is_asked=wishes.take_over)
            self._do.offers += pins
            draft.plan.notes += notes
            stopped = {running for part in draft.taken.values() for running in part.running}
            if left := set(former.running) - stopped:
                draft.plan.notes.append(f"these containers of Docker Compose keep running: {listed(left)}")
        return bool(draft.taken)


def _of_project(view: ServiceView, project: str) -> ServiceView:
    """Return a service that is to be removed with its project's name: its tasks may have to be waited for."""
    assert view.desired is not None
    return replace(view, desired=replace(view.desired, record=replace(view.service, project=project)))


@contextmanager
def _about(service: str) -> Iterator[None]:
    """Have the errors of ECS's checks name the service."""
    try:
        yield
    except ApiError as error:
        raise ApiError(error.code, f"{service}: {error.message}", status=error.status) from None
