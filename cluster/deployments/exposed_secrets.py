"""Data of 1.1.0: finds the Compose secrets that are stored in task definitions, unencrypted. PURE."""

from collections.abc import Iterable, Iterator

from cluster.deployments.projects import is_active, projects_of, services_of
from cluster.records.container_options import File
from cluster.state import ClusterState, ServiceView

SECRETS_FOLDER = "/run/secrets"
PROJECTS_SHOWN = 3


def is_exposed(file: File) -> bool:
    """Say whether a file whose content is in its definition is a secret. Only its path tells."""
    return file.path.startswith(f"{SECRETS_FOLDER}/")


def exposed_in(state: ClusterState, views: Iterable[ServiceView]) -> list[str]:
    """Return the active services whose task definition has the value of a secret."""
    return [
        view.name
        for view in views
        if is_active(view) and (at := state.definition(view.service.task_definition))
        if any(is_exposed(file) for each in at.record.container_definitions for file in each.options.files)
    ]


def unsafe_projects(state: ClusterState) -> Iterator[str]:
    """Yield one sentence for ``synod status`` about the projects with such a service, if there are any."""
    names = [
        f"{cluster}/{project}"
        for cluster in sorted(state.clusters)
        for project in sorted(projects_of(state, cluster))
        if exposed_in(state, services_of(state, cluster, project))
    ]
    if names:
        more = f" and {len(names) - PROJECTS_SHOWN} more" if len(names) > PROJECTS_SHOWN else ""
        yield (
            "unencrypted secrets are in the task definitions of these projects, so apply them again with new"
            f" values: {', '.join(names[:PROJECTS_SHOWN])}{more}"
        )
