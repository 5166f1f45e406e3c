"""Keeps a move from separating a project's services from their host paths. PURE."""

from cluster.deployments.projects import is_active
from cluster.records import TaskDefinition
from cluster.records.pins import holds_data, host_paths_name, pinned_volumes
from cluster.state import ClusterState
from cluster.storage.handover import uses_of
from cluster.storage.volumes import SHOWN


def why_not_moved(state: ClusterState, cluster: str, name: str, target: str) -> str:
    """Return why moving a volume to another machine would leave data behind; "" if it would not.

    Such a volume may also just keep a proxy with its services. That shows only while they exist.
    """
    if not name.endswith(host_paths_name("")):
        return ""
    services = (view.service for view in state.services(cluster) if is_active(view))
    names = {deployment.task_definition for service in services for deployment in service.deployments}
    definitions = (at.record for at in map(state.definition, names) if at)
    users = [each for each in definitions if any(volume.name == name for volume in pinned_volumes(each))]
    paths = sorted({path for definition in users for path in _written(definition)})
    if users and not paths:
        return ""
    return (
        f"volume {name} stands for host paths, which Synod cannot copy{': ' * bool(paths)}{', '.join(paths)}."
        f" Scale their services to 0, copy the paths, run `synod volume pin {name} {target[:SHOWN]} --empty`,"
        " and then move the other volumes"
    )


def _written(definition: TaskDefinition) -> set[str]:
    devices = {
        f"volume {volume.name}": docker.driver_opts.get("device", "")
        for volume in definition.volumes
        if (docker := volume.docker_volume_configuration)
    }
    return set(filter(holds_data, (devices.get(use.data, use.data) for use in uses_of(definition))))
