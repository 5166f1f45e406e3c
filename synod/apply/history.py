"""A project's releases, which `synod project rollback` applies again.

Each apply that changes a service or a route is a release with a new number. A rollback returns to an old
number, so the next one goes further back. ``Project.earlier`` repeats the previous release. Data of 1.0.0 has
no other, and 1.1.0 takes a difference between the two for a new release.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

from cluster.deployments.fallback import Trust, best_fallback, trust_in
from cluster.records import Deployment, RolloutState
from cluster.records.projects import Project, ProjectMember, ProjectRelease
from cluster.state import ClusterState, ServiceView
from cluster.status.lifecycle import progress_of, rolled_back_from
from synod.api.aws import model
from synod.apply.steps import PlanInvalid
from synod.compose.project import Member, ProjectSpec

RELEASES_MAX = 10
RELEASES_BYTES_MAX = 128 * 1024
"""They are written with each apply, and share its offer with the task definitions."""


def settings_of(member: Member) -> str:
    """Return ``ProjectMember.settings``. Its deployment has the rest."""
    return json.dumps(replace(member, definition={}, files=None, pulls=None).to_map(), sort_keys=True)


def labels_of(members: Iterable[ProjectMember]) -> dict[str, str]:
    """Return by service its label for HTTPS."""
    labels = {}
    for member in members:
        with suppress(ValueError):  # Data of 0.3.0.dev0: no settings
            if label := Member.from_map(json.loads(member.settings)).https:
                labels[member.service] = label
    return labels


def numbered(state: ClusterState, cluster: str, project: Project) -> Project:
    """Return a project without ``before_pull``, whose ``releases`` and ``present`` are up to date.

    A pull that found a newer image was a release, and so was a change of ``earlier`` in data of 1.0.0.
    """

    def has_moved(member: ProjectMember) -> bool:
        view = state.service(cluster, member.service)
        present, release = view.service.primary if view else None, member.release
        return bool(present and release and present.image_digests not in ({}, release.image_digests))

    is_release = any(map(has_moved, project.before_pull))
    earlier = project.before_pull if is_release else project.earlier
    project = replace(project, before_pull=())
    if project.present is None:
        first = ProjectRelease(number=1, applied_at=0.0 if earlier else project.updated_at)
        project = replace(project, present=first, last_number=1)
    return project if earlier == _previous(project) else _advanced(project, earlier, project.updated_at)


def first_release(name: str, now: float) -> Project:
    return Project(name=name, created_at=now, present=ProjectRelease(number=1, applied_at=now), last_number=1)


def after_change(state: ClusterState, cluster: str, project: Project, back_to: int, now: float) -> Project:
    """Return a project with a new release, or back at the release of that number."""
    project = numbered(state, cluster, project)
    ran = _proven_members(state, cluster, project)
    if not back_to:
        return _advanced(project, ran, now)
    target = replace(find_release(project, back_to), members=())
    return _at(replace(project, releases=_with_present(project, ran)), target)


def before_refresh(state: ClusterState, cluster: str, project: Project) -> Project:
    """Return a project that looks for newer images. That is a release only if it finds one."""
    project = numbered(state, cluster, project)
    return replace(project, before_pull=_proven_members(state, cluster, project))


def find_release(project: Project, number: int | None) -> ProjectRelease:
    """Return a release of a ``numbered`` project; by default the previous one. Raises ``PlanInvalid``."""
    assert project.present is not None
    for release in project.releases:
        if release.number == (project.present.previous if number is None else number):
            return release
    if number is None:
        raise PlanInvalid(f"no earlier release of project {project.name} is known")
    if number == project.present.number:
        raise PlanInvalid(f"release {number} is the present one of project {project.name}")
    raise PlanInvalid(f"project {project.name} has no release {number}")


def _previous(project: Project) -> tuple[ProjectMember, ...]:
    number = project.present.previous if project.present else 0
    return next((release.members for release in project.releases if release.number == number), ())


def _with_present(project: Project, ran: tuple[ProjectMember, ...]) -> tuple[ProjectRelease, ...]:
    """Return ``Project.releases`` with what the present one ran, if that is worth returning to."""
    assert project.present is not None
    by_number = {release.number: release for release in project.releases}
    if ran:
        by_number[project.present.number] = replace(project.present, members=ran)
    return tuple(by_number[number] for number in sorted(by_number))


def _advanced(project: Project, ran: tuple[ProjectMember, ...], now: float) -> Project:
    assert project.present is not None
    releases, left, number = _with_present(project, ran), project.present, project.last_number + 1
    previous = left.number if any(release.number == left.number for release in releases) else left.previous
    present = ProjectRelease(number=number, previous=previous, applied_at=now)
    return _at(replace(project, releases=releases, last_number=number), present)


def _at(project: Project, present: ProjectRelease) -> Project:
    """Return a project at a release, without the oldest others if it has too many."""
    releases = list(project.releases)
    size = sum(len(release.pack()) for release in releases)
    for release in project.releases:
        is_full = len(releases) > RELEASES_MAX or size > RELEASES_BYTES_MAX
        if is_full and release.number not in (present.number, present.previous):
            releases.remove(release)
            size -= len(release.pack())
    project = replace(project, releases=tuple(releases), present=present)
    return replace(project, earlier=_previous(project))


def _proven_members(state: ClusterState, cluster: str, project: Project) -> tuple[ProjectMember, ...]:
    """Return what runs now; nothing if that release has failed, or has not proven itself yet."""
    members = []
    for member in project.members:
        view = state.service(cluster, member.service)
        if view is None or (primary := view.service.primary) is None or not member.settings:
            return ()
        if _is_unproven(view, project) and (project.releases or not _is_promising(view)):
            return ()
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


def _is_promising(view: ServiceView) -> bool:
    """Say whether a release runs and has had no failure. That will do while there is none to return to."""
    progress = progress_of(view)
    has_failed = progress.failed_tasks or progress.rollout_state is RolloutState.FAILED
    return progress.was_running and not has_failed


def state_of_present(views: Iterable[ServiceView], project: Project) -> str:
    """Return what the list of releases calls the last one that was applied."""
    primaries = [
        view.service.deployments[0] for view in views if view.service.primary and _is_unproven(view, project)
    ]
    if any(primary.rolls_back for primary in primaries):
        return "failed"
    return "unproven" if primaries else "present"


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


def spec_of(
    state: ClusterState, name: str, release: ProjectRelease
) -> tuple[ProjectSpec, dict[str, Deployment]]:
    """Return what to apply, and by service what it ran. Raises ``PlanInvalid``."""
    accepted, members, releases = model.load("ecs").operations["RegisterTaskDefinition"].input.members, [], {}
    for member in release.members:
        at = state.definition(member.release.task_definition) if member.release else None
        if at is None or member.release is None:
            raise PlanInvalid(f"the earlier task definition of service {member.service} was deleted")
        fields = at.record.to_map()
        definition = {
            key: str(it) if key in ("cpu", "memory") else it for key, it in fields.items() if key in accepted
        }
        try:
            settings = Member.from_map(json.loads(member.settings))
        except ValueError:
            raise PlanInvalid(f"the earlier settings of service {member.service} cannot be read") from None
        members.append(replace(settings, definition=definition, files=member.release.project_files))
        releases[member.service] = member.release
    return ProjectSpec(name=name, members=tuple(members)), releases
