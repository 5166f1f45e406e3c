"""The pinned volumes that keep what a project's service writes to its images' ``VOLUME``. PURE.

No definition can name them: only an agent that has pulled an image knows its paths. So the scheduler marks
the task of a service that has one replica (``Task.image_volumes_of``). Its agent creates a volume for each
path, and reports it before the container starts. From then on it counts as a volume of the service's
definitions, for one task at a time, and all that holds for pinned volumes holds for it.

It is named like the anonymous volume that a Compose file could list at that path. As in Compose, adding or
removing such an entry keeps the data.
"""

from cluster.containers.confinement import owner_of
from cluster.containers.runtimes import needs_container
from cluster.records import Service, TaskDefinition
from cluster.records.pins import anonymous_name, own_family, path_name, project_prefix, with_image_volumes
from cluster.state import ClusterState


def keeping_project(state: ClusterState, cluster: str, service: Service, definition: TaskDefinition) -> str:
    """Return ``Task.image_volumes_of`` for a service's next task."""
    is_single = service.is_replica and service.desired_count <= 1
    if not (service.project and is_single and needs_container(definition)):
        return ""
    if service.confined:  # a tenant chooses the rest of the names, and none may be another team's
        prefix, teams = project_prefix(service.project), (service.team, *state.shares(cluster))
        if owner_of(prefix, teams, "-_") != service.team or any(it.startswith(prefix) for it in teams):
            return ""
    return service.project


def with_kept_volumes(
    state: ClusterState, cluster: str, project: str, definition: TaskDefinition
) -> TaskDefinition:
    """Return a definition with the volumes that its containers are known to have in a project, if given."""
    for container in definition.container_definitions if project else ():
        if names := _kept(state, cluster, project, definition.family, container.name):
            names -= {volume.name for volume in definition.volumes}
            names -= {anonymous_name(project, container.name, path) for path in container.mounted_paths()}
            definition = with_image_volumes(definition, project, container.name, sorted(names))
    return definition


def _kept(state: ClusterState, cluster: str, project: str, family: str, container: str) -> set[str]:
    """Return a container's volumes. With ``network_mode: service:`` it can join or leave another's task."""
    own, names = own_family(project, container), set()
    for owner in {own, family}:
        for name in state.volumes_of_family(cluster, owner):
            home = state.volume(cluster, name)
            # One that a file listed has the family of the whole task, and replaces CONTAINER--PATH.
            listed = home.record.replaces if home else ""
            if listed.startswith(f"{path_name(container)}--") if listed else owner == own:
                names.add(name)
    return {name for name in names if name.startswith(project_prefix(project))}
