"""One image digest for each container of a deployment, as with ECS's ``versionConsistency``. PURE.

The scheduler talks to no registry. A deployment's first task pulls by tag and reports the digests that it
got; the deployment records them, and all later tasks are told to run those. Until then one task starts at a
time, or two machines could resolve a moving tag differently. Processes and images that came from no registry
have no digest, and are never pinned. Data of 0.2.0: neither is a deployment that it began, whose tasks
may report the id of an image, which no registry serves.
"""

from collections.abc import Iterable, Mapping, Sequence

from cluster.records import Deployment, LastStatus, TaskDefinition
from cluster.state import ClusterState, InstanceView, TaskView
from journal.model.clocks import is_future
from schedulers.service.rolling import Member, Phase
from schedulers.service.rollout import Progress

ATTEMPTS_MAX = 3
"""After this many failures a deployment no longer waits for digests: its tasks start together."""
WAIT_S_MAX = 120.0
"""Nor does it wait longer for a first task that stays PENDING."""
_DOCKER = "com.amazonaws.ecs.capability.docker-remote-api."


def pin(state: ClusterState, cluster: str, progress: Progress) -> None:
    """Record the digests that tasks report. The first task of a deployment counts even if it has crashed."""
    service = progress.service
    for deployment in service.deployments:
        at, known = state.definition(deployment.task_definition), progress.of(deployment.id)
        if at is None or known is None or not known.pins_images:
            continue
        if not (containers := _unresolved(deployment, at.record)):
            continue
        tasks = list(state.service_tasks(cluster, service.service_name))
        if known.failed_tasks and not known.was_healthy:
            tasks += state.tasks(cluster, group=service.group, last=LastStatus.STOPPED)
        own = (view for view in tasks if view.task.started_by == deployment.id)
        if digests := _first_digests(own, containers):
            progress.pin(deployment.id, digests)


def _unresolved(deployment: Deployment, definition: TaskDefinition) -> set[str]:
    """Return the containers that should have a digest and have none yet."""
    return {
        container.name
        for container in definition.container_definitions
        if container.name not in deployment.image_digests
        and container.image
        and "@" not in container.image
        and container.extra.get("versionConsistency") != "disabled"
    }


def _first_digests(tasks: Iterable[TaskView], containers: set[str]) -> dict[str, str]:
    """Return the digests that the oldest tasks report for these containers."""
    digests: dict[str, str] = {}
    reports = [(view, found) for view in tasks if (found := _reported(view))]
    for _, found in sorted(reports, key=lambda pair: (pair[0].task.created_at, pair[0].id)):
        digests = {name: found[name] for name in found.keys() & containers} | digests
    return digests


def runs_other_image(view: TaskView, pinned: Mapping[str, str]) -> bool:
    """Say whether a task started before its deployment had digests, and got others. It is replaced.

    One that was told the digests is not: its replacement would be told the same.
    """
    return bool(pinned) and any(
        pinned.get(name, digest) != digest and name not in view.task.image_digests
        for name, digest in _reported(view).items()
    )


def resolving_until(
    deployment: Deployment,
    definition: TaskDefinition,
    progress: Progress,
    members: Sequence[Member],
    now: float,
    *,
    is_starting: bool,
) -> float | None:
    """Return until when a deployment waits for its first task to report digests; None if it does not.

    ``is_starting``: this very step starts one. Once a task has run, containers without a digest have none.
    """
    known = progress.of(deployment.id)
    if known is None or not known.pins_images or known.was_running or known.failed_tasks >= ATTEMPTS_MAX:
        return None
    own = (member for member in members if member.deployment == deployment.id)
    placed = [member.created_at for member in own if member.phase is Phase.PENDING]
    first = min(placed, default=now if is_starting else None)
    if first is None or is_future(first, now) or now >= first + WAIT_S_MAX:
        return None
    return first + WAIT_S_MAX if _unresolved(deployment, definition) else None


def pulls_images(instance: InstanceView | None) -> bool:
    return instance is not None and any(name.startswith(_DOCKER) for name in instance.attributes)


def _reported(view: TaskView) -> dict[str, str]:
    containers = view.status.containers if view.status else ()
    return {container.name: container.image_digest for container in containers if container.image_digest}
