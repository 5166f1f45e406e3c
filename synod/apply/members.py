"""Plans each member of a Compose project: its definition, its service, and whether that is deployed."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from cluster import keys, offers
from cluster.deployments.before import definition_before, notes_on, project_command
from cluster.deployments.projects import is_active
from cluster.deployments.revisions import digests_by_image, kept_digests, resumed, with_primary
from cluster.offers.tasks import stopping
from cluster.records import Deployment, RolloutState, Service, StopCode, TaskDefinition
from cluster.records.bundles import ProjectFiles
from cluster.records.preparations import NOT_PREPARED
from cluster.records.services import Condition, Dependency
from cluster.state import ServiceView
from cluster.status.lifecycle import progress_of, rolled_back_from
from cluster.storage.handover import Handover, lingering, unstopped, uses_in
from journal.offers import Offer, prefix_range
from synod.api.auth.policy.charging import check_service_change, denied, shown_families
from synod.api.ecs.amended import as_release, is_deployed
from synod.apply import adoption, steps
from synod.apply.difference import Change, changes
from synod.apply.draft import Draft
from synod.apply.parameters import parameters_of
from synod.apply.steps import CREATE, KEEP, UPDATE, PlanInvalid, Step
from synod.compose.project import Member
from synod.compose.translate.placement import DISTINCT
from synod.compose.translate.section import listed

IF_NEWER = "a new one, if the registry has a newer image"
_DEPLOYING = {"taskDefinition", "forceNewDeployment", "loadBalancers", "serviceRegistries"}


class MemberPlanning:
    def __init__(self, draft: Draft) -> None:
        self._draft, self._do = draft, draft.rehearsal
        self._state, self._cluster = draft.state, draft.cluster

    async def add(self, member: Member, there: Mapping[str, Any] | None, moves: Handover) -> None:
        """Add a member's steps and offers to the draft. ``there``: its service, as ECS describes it."""
        await self._service(member, there, await self._definition(member), moves)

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
        self._draft.plan.steps.append(replace(step, name=at.record.name))
        self._draft.plan.definitions.append(at.record)
        pins, notes = adoption.anonymous_data(self._state, self._cluster, self._draft.views, at.record)
        self._do.offers += pins
        self._draft.plan.notes += notes
        return at.record

    async def _service(
        self, member: Member, there: Mapping[str, Any] | None, definition: TaskDefinition, moves: Handover
    ) -> None:
        name = definition.family
        view = self._state.service(self._cluster, name)
        wanted = steps.Service(parameters_of(self._draft, member, name, view), self._cluster, "")
        step = steps.service_step(wanted, there, definition.name, self._draft.team)
        calls = dict(step.calls)
        if view is not None and step.action != CREATE:
            self._draft.plan.steps.append(await self._update(member, view, step, moves))
            return
        new = self._as_member(await self._do.create(calls["CreateService"]), member, moves)
        new = await self._deploying(new, member, self._inherited_digests(member, definition))
        known = view.desired if view else None
        replaced: dict[str, Any] = {"before": known.record, "revision": known.revision} if known else {}
        self._do.offers.append(offers.create_service(self._cluster, new, at=self._state.revision, **replaced))
        self._draft.deployed[name] = new
        self._draft.team = new.team
        found = (*step.changes, *changes({}, _rules(new)), *changes({}, self._sources(new)))
        self._draft.plan.steps.append(replace(step, changes=found))

    def _inherited_digests(self, member: Member, definition: TaskDefinition) -> dict[str, str]:
        """A new name is no upgrade: an image that the project runs already keeps its digest."""
        services = (
            [] if self._draft.wishes.pull or member.pulls else [view.service for view in self._draft.views]
        )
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
            found.append(Change("deployment", None, IF_NEWER))
        if member.before and params.get("forceNewDeployment"):  # the command gets the definition's role
            params.setdefault("taskDefinition", before.task_definition)
        new = await self._do.update(view, params) if params else before
        if self._is_of_earlier_release and not is_deployed(before, new):
            new = with_primary(new, project_files=self._files(member))
        if is_deployed(before, new):
            digests = {} if pulls else kept_digests(self._state, before, self._draft.wanted[view.name])
            # The registry is asked, whatever an agent has cached.
            asks = is_refresh or (
                pulls and present.image_digests and new.task_definition != before.task_definition
            )
            new = await self._deploying(new, member, digests, present.id if asks else "")
            is_new_command = member.before and member.before != project_command(self._state, view)
            if not (
                pulls
                or is_new_command
                or new.takes_over
                or self._draft.deployed.keys() & member.restarts_with
            ):
                new = resumed(self._state, view, new)
            found += changes(self._sources(before), self._sources(new))
        new = self._without(self._as_member(new, member, moves), moves)
        if before.outgoing or is_deployed(before, new):
            new = replace(new, outgoing=self._draft.outgoing.get(view.name, {}))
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
            self._draft.deployed[view.name] = new
        return replace(step, action=UPDATE, changes=tuple(found))

    def _pulls(self, member: Member, view: ServiceView) -> bool:
        is_asked = self._draft.wishes.pull or bool(member.pulls)
        return is_asked and view.name not in self._draft.taken

    def _files(self, member: Member) -> ProjectFiles | None:
        return None if self._do.call.who.tenant_of(self._cluster) else member.files

    async def _deploying(
        self, service: Service, member: Member, digests: Mapping[str, str], refreshes: str = ""
    ) -> Service:
        """Return a service whose new deployment has what it is to run."""
        name = service.service_name
        if former := self._draft.taken.get(name):
            service, digests = (
                replace(service, takes_over=former.takeover()),
                former.digests(self._draft.wanted[name]),
            )
        if release := self._draft.wishes.releases.get(name):
            return as_release(service, release)
        job = await self._definition_before(member, service) if member.before else ""
        files = self._files(member)
        service = replace(service, deployments=tuple(_beside(files, it) for it in service.deployments))
        service = with_primary(service, image_digests=digests, project_files=files)
        return with_primary(service, refreshes=refreshes, before=job)

    async def _definition_before(self, member: Member, service: Service) -> str:
        service = replace(service, project=self._draft.spec.name)
        try:
            params = definition_before(self._state, self._cluster, service, member.definition, member.before)
        except ValueError as error:
            raise PlanInvalid(f"{member.name}: {error}") from None
        notes = notes_on(self._state, self._cluster, service, params)
        self._draft.plan.notes += (f"{member.name}: {note}" for note in notes)
        there = await self._do.describe_definition(params["family"])
        if params["family"] in self._draft.members:
            raise PlanInvalid(f"{member.name}: its command needs the family of service {params['family']}")
        step = steps.definition_step(params, "", there)
        return (await self._do.register(step.calls[0][1])).name if step.calls else step.name

    def _sources(self, service: Service) -> dict[str, Any]:
        """Return the files that a deployment has and the containers that it stops, as they are shown."""
        files, former = service.deployments[0].project_files, self._draft.taken.get(service.service_name)
        return {
            "files": f"{listed(files.sent)} ({files.digest[:12]})" if files and files.digest else None,
            "stops": former.running if former and service.takes_over else None,
        }

    @property
    def _is_of_earlier_release(self) -> bool:
        """Data of 0.3.0.dev0: its tasks have the real files, and an upgrade is no reason to restart them."""
        return self._draft.record is not None and not any(
            member.settings for member in self._draft.record.record.members
        )

    def _why_again(self, member: Member, view: ServiceView) -> str:
        """Return why a member that has not changed is deployed all the same; "" if it is not."""
        if view.name in self._draft.taken:
            return "it takes over from Docker Compose"
        primary, release = view.service.deployments[0], self._draft.wishes.releases.get(view.name)
        if release and _has_other_images(release, primary):
            return "it ran another image"
        is_apart = any(not constraint.expression for constraint in view.service.placement_constraints)
        if DISTINCT in member.service.get("placementConstraints", ()) and not is_apart:
            return "its tasks must run on different machines"
        if primary.before and progress_of(view).rollout_state is RolloutState.FAILED:
            return "the command before it failed"
        failed = rolled_back_from(view)
        # Without --pull, the command of a release that had a newer image would run on the old one.
        if (
            failed
            and failed.before
            and (release or not (failed.refreshes or _has_other_images(failed, primary)))
        ):
            return "the command before it failed"
        if member.before and not release and member.before != project_command(self._state, view):
            return "the command before it has changed"
        had, has = primary.project_files, self._files(member)
        if has and _differ(had, has) and not self._is_of_earlier_release:
            return "its files have changed"
        if progress_of(view).last_failure.startswith(NOT_PREPARED) and progress_of(view).failed_tasks:
            return "it could not start"
        if (progress := progress_of(view)).given_up:
            return f"it exited with code {progress.exit_code}"
        return next(
            (f"{name} is updated" for name in member.restarts_with if name in self._draft.deployed), ""
        )

    def _as_member(self, service: Service, member: Member, moves: Handover) -> Service:
        """Return a service with what ECS has no parameters for."""
        own = {*self._draft.members, *(view.name for view in self._draft.idle)}
        givers = {name for name in _givers(service) if lingering(self._state, self._cluster, name)}
        givers |= moves.awaited.get(service.service_name, set())
        waits = [Dependency(service=name, condition=Condition.HANDED_OVER) for name in sorted(givers)]
        waits += [each for each in member.starts_after if each.service in own]
        return replace(
            service, project=self._draft.spec.name, starts_after=tuple(waits), restart=member.restart
        )

    def _without(self, service: Service, moves: Handover) -> Service:
        """Return a service without the deployments that have what it gives up, and stop their tasks."""
        name, state = service.service_name, self._state
        if not (given_up := moves.given_up.get(name)):
            return service
        kept = tuple(it for it in service.deployments if not uses_in(state, [it.task_definition]) & given_up)
        if kept == service.deployments:
            return service
        reason, now = (
            f"Project {self._draft.spec.name} has moved its work to another service",
            self._do.call.now(),
        )
        for task in unstopped(state, self._cluster, name):
            is_kept = any(each.id == task.task.started_by for each in kept)
            if not is_kept and (stop := stopping(task, StopCode.USER_INITIATED, reason, now)):
                self._do.offers.append(stop)
        no_new_task = prefix_range(keys.service_tasks_of(self._cluster, name))
        self._do.offers.append(Offer(mutations=(), ranges=(no_new_task,), at=state.revision))
        return replace(service, deployments=kept)


def _has_other_images(deployment: Deployment, other: Deployment) -> bool:
    return deployment.image_digests not in ({}, other.image_digests)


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
        "servesUntilMoved": sorted(service.outgoing),
        "restart": "always" if restart is None else "no" if restart.retries == 0 else f"on-failure{retries}",
    }
