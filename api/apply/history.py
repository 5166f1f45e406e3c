"""A project's release before the present one, which `synod project rollback` applies again."""

from __future__ import annotations

import json
from dataclasses import replace

from api.apply.steps import PlanInvalid
from api.aws import model
from api.compose.project import Member, ProjectSpec
from cluster.deployments.fallback import Trust, best_fallback, trust_in
from cluster.records import Deployment, RolloutState
from cluster.records.projects import Project, ProjectMember
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import progress_of, rolled_back_from


def settings_of(member: Member) -> str:
    """Return ``ProjectMember.settings``. Its deployment has the rest."""
    return json.dumps(replace(member, definition={}, files=None, pulls=None).to_map(), sort_keys=True)


def settled(state: ClusterState, cluster: str, project: Project) -> Project:
    """Return a project without ``before_pull``."""

    def has_moved(member: ProjectMember) -> bool:
        view = state.service(cluster, member.service)
        present, release = view.service.primary if view else None, member.release
        return bool(present and release and present.image_digests not in ({}, release.image_digests))

    is_release = any(map(has_moved, project.before_pull))
    return replace(project, earlier=project.before_pull if is_release else project.earlier, before_pull=())


def earlier_after_change(state: ClusterState, cluster: str, project: Project) -> tuple[ProjectMember, ...]:
    """Return ``Project.earlier`` for an apply that changes the project: what runs now, unless that is a
    release which has failed, or has not proven itself yet."""
    members = []
    for member in project.members:
        view = state.service(cluster, member.service)
        if view is None or (primary := view.service.primary) is None or not member.settings:
            return project.earlier
        if project.earlier and _is_unproven(view, project):
            return project.earlier
        if primary.created_at > project.updated_at:  # deployed by hand since, and perhaps still on trial
            known = (
                (deployment, view.rollout.deployment(deployment.id))
                for deployment in view.service.deployments
            )
            primary = best_fallback(known, view.service.desired_count, Trust.GOOD) or primary
        release = Deployment(
            id=primary.id,
            task_definition=primary.task_definition,
            image_digests=primary.image_digests,
            project_files=primary.project_files,
            before=primary.before,
        )
        members.append(replace(member, release=release))
    return tuple(members)


def _is_unproven(view: ServiceView, project: Project) -> bool:
    """Say whether the last apply has changed a service, and that never worked. No other failure counts."""
    primary, progress = view.service.deployments[0], progress_of(view)
    if primary.rolls_back and primary.updated_at >= project.updated_at:
        failed = rolled_back_from(view)
        return failed is None or failed.created_at <= project.updated_at
    earlier = (member.release for member in project.earlier if member.service == view.name)
    if primary.created_at > project.updated_at or any(
        release and release.release == primary.release for release in earlier
    ):
        return False
    is_complete = progress.rollout_state is RolloutState.COMPLETED
    return not is_complete and trust_in(progress, view.service.desired_count) < Trust.GOOD


def earlier_spec(
    state: ClusterState, cluster: str, project: Project
) -> tuple[ProjectSpec, dict[str, Deployment]]:
    """Return what to apply, and by service what it ran. Raises ``PlanInvalid``."""
    if not (project := settled(state, cluster, project)).earlier:
        raise PlanInvalid(f"no earlier release of project {project.name} is known")
    accepted, members, releases = model.load("ecs").operations["RegisterTaskDefinition"].input.members, [], {}
    for member in project.earlier:
        at = state.definition(member.release.task_definition) if member.release else None
        if at is None or member.release is None:
            raise PlanInvalid(f"the earlier task definition of service {member.service} was deleted")
        fields = at.record.to_map()
        definition = {
            name: str(it) if name in ("cpu", "memory") else it
            for name, it in fields.items()
            if name in accepted
        }
        try:
            settings = Member.from_map(json.loads(member.settings))
        except ValueError:
            raise PlanInvalid(f"the earlier settings of service {member.service} cannot be read") from None
        members.append(replace(settings, definition=definition, files=member.release.project_files))
        releases[member.service] = member.release
    return ProjectSpec(name=project.name, members=tuple(members)), releases
