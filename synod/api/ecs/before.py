"""Makes UpdateService run the pre-release command: a Compose file's, or one that has yet to succeed."""

from dataclasses import replace

from cluster import offers
from cluster.containers.runtimes import needs_container
from cluster.deployments.before import definition_before, images_of, project_command, standing_command
from cluster.deployments.revisions import with_primary
from cluster.records import Service, TaskDefinition
from cluster.state import ClusterState, ServiceView
from journal.offers import Offer
from synod.api.ecs.errors import invalid


def with_command(state: ClusterState, view: ServiceView, new: Service) -> tuple[Service, list[Offer]]:
    """Return an updated service, and the offer that registers its command's definition if that is new.

    A restart of containers is a release too: it pulls their tags again.
    """
    present, at = view.service, state.definition(new.task_definition)
    is_deployed = new.primary and present.primary and new.primary.id != present.primary.id
    if at is None or not is_deployed:
        return new, []
    has_other_images = images_of(state, new.task_definition) != images_of(state, present.task_definition)
    if has_other_images and project_command(state, view):
        raise invalid(
            "The service's Compose file has a command before each release, which this call would skip."
            " Change the image with `synod apply` or `synod service update --image`."
        )
    command, container = standing_command(state, view, at.record)
    if not command or (new.task_definition == present.task_definition and not needs_container(at.record)):
        return new, []
    try:
        job = TaskDefinition.from_map(
            definition_before(
                state, view.cluster, new, at.record.to_map(), command, container, is_stored=True
            )
        )
    except ValueError as error:
        raise invalid(str(error)) from None
    if (latest := state.definition(job.family)) and latest.record == _as(job, latest.record):
        return with_primary(new, before=latest.record.name), []
    job = replace(job, revision=state.next_revision(job.family))
    return with_primary(new, before=job.name), [offers.register_task_definition(job, at=state.revision)]


def _as(job: TaskDefinition, other: TaskDefinition) -> TaskDefinition:
    """Return a definition as if it had been registered in place of another."""
    return replace(
        job, revision=other.revision, registered_at=other.registered_at, registered_by=other.registered_by
    )
