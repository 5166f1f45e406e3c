"""Chooses a task's runtime: containers or plain processes. PURE.

A task that names an image runs in it, unless its definition or the agent asks by name to ignore images.
Placement and the agent ask the same function, ``runtime_for``. The agent writes the result down with the
task, which then keeps it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from cluster.records import ContainerDefinition, InstanceStatus, TaskDefinition, TaskOverride
from cluster.records.container_options import OPTIONS_LABEL
from cluster.records.pins import pinned_volumes
from cluster.state import ClusterState, InstanceView

RUNTIME, DOCKER, PROCESS = "runtime", "docker", "process"
"""The attribute with an agent's first runtime, and its values."""
RUNTIMES = "synod.runtimes"
"""The attribute of an agent that has both. Its value is that of ``--runtime``."""
RUNTIME_LABEL, CONTAINER = "io.synod.runtime", "container"
"""The Docker label, and its value, of a container that must never run as a process."""
CONTAINER_FIRST = "container-first"
"""Its value for one that takes Docker even where ``--ignore-images`` prefers processes."""
REFUSES_IMAGES = "synod.refuses-images"
"""The attribute of an agent that has only processes, and does not ignore images as 1.1.0 did."""
NO_DOCKER = (
    "has no Docker, and the task has an image. To run its command as a process instead, set the docker label"
    f" {RUNTIME_LABEL}={PROCESS}, or start the agent with --ignore-images"
)
IMAGE_CHARACTERS_SHOWN = 200
ATTACH_LABEL = "io.synod.attach"
"""The Docker label of a container that starts when its user has attached: ``synod run -i``."""
MEMORY_MIB = 64
"""Reserved for a container of ``--image`` whose memory is not given. It has no limit then, as in Docker."""
_PROCESS_FIRST = frozenset[tuple[str, ...]]({(PROCESS, DOCKER)})
_WITH_DOCKER = _PROCESS_FIRST | {(DOCKER, PROCESS), (DOCKER,)}


def runtimes_of(attributes: Mapping[str, str]) -> tuple[str, ...]:
    """Return an instance's runtimes, the preferred one first. ECS's own agent names none, and has Docker."""
    return tuple(attributes.get(RUNTIMES, attributes.get(RUNTIME, DOCKER)).split(","))


def needs_container(definition: TaskDefinition) -> bool:
    """Say whether a definition insists on images. ECS requires one; in Mesos and Marathon it is a choice."""
    containers = definition.container_definitions
    if definition.networks or (definition.mesos_sandbox is not None and not needs_processes(definition)):
        return True
    labels = (it.docker_labels for it in containers)
    return any(it.get(RUNTIME_LABEL) == CONTAINER or OPTIONS_LABEL in it for it in labels)


def _takes_docker(definition: TaskDefinition) -> bool:
    labels = (it.docker_labels.get(RUNTIME_LABEL) for it in definition.container_definitions)
    return needs_container(definition) or CONTAINER_FIRST in labels


def as_containers(definition: TaskDefinition) -> TaskDefinition:
    """Return a definition with the label on each container."""
    labelled = (
        replace(it, docker_labels={**it.docker_labels, RUNTIME_LABEL: CONTAINER})
        for it in definition.container_definitions
    )
    return replace(definition, container_definitions=tuple(labelled))


def needs_processes(definition: TaskDefinition) -> bool:
    return not (all(each.image for each in definition.container_definitions) and has_image(definition))


def has_image(definition: TaskDefinition) -> bool:
    """Say whether a container names an image, and its label does not ask to ignore that."""
    return any(
        each.image and each.docker_labels.get(RUNTIME_LABEL) != PROCESS
        for each in definition.container_definitions
    )


def ignores_images(attributes: Mapping[str, str]) -> bool:
    """Say whether an instance's agent runs a task with an image as processes, if it can."""
    return attributes.get(RUNTIME) == PROCESS and REFUSES_IMAGES not in attributes


def runtime_for(
    definition: TaskDefinition, runtimes: Sequence[str], overrides: TaskOverride | None = None
) -> str:
    """Return which of an agent's runtimes a task gets: the first, unless only the other can run it."""
    if len(runtimes) == 1:
        return runtimes[0]
    if _takes_docker(definition):
        return DOCKER
    if needs_processes(definition):
        return PROCESS
    return runtimes[0] if can_be_processes(definition, overrides) else DOCKER


def processes_under(
    definition: TaskDefinition, overrides: TaskOverride | None = None
) -> frozenset[tuple[str, ...]]:
    """Return the ``runtimes_of`` those agents with Docker on which a task would be no container."""
    if _takes_docker(definition):
        return frozenset()
    if needs_processes(definition):
        return _WITH_DOCKER
    return _PROCESS_FIRST if can_be_processes(definition, overrides) else frozenset()


def can_be_processes(definition: TaskDefinition, overrides: TaskOverride | None = None) -> bool:
    """Say whether the process runtime would start a definition, and ignore its images."""
    pinned = {volume.name for volume in pinned_volumes(definition)}
    for volume in definition.volumes:
        docker = volume.docker_volume_configuration
        if docker is not None and (docker.driver not in ("", "local") or docker.driver_opts):
            return False
        if docker is not None and docker.scope == "shared" and volume.name not in pinned:
            return False
    return all(_can_be_process(each, definition) for each in definition.containers(overrides))


def _can_be_process(container: ContainerDefinition, definition: TaskDefinition) -> bool:
    return bool(container.argv) and (definition.sandbox is not None or not container.readonly_root_filesystem)


def with_docker(state: ClusterState, cluster: str) -> list[InstanceView]:
    """Return the instances whose agents say that they have Docker, deregistered ones too."""
    second = state.instances_with(cluster, RUNTIMES, f"{PROCESS},{DOCKER}")
    return [*state.instances_with(cluster, RUNTIME, DOCKER), *second]


def kinds_in(state: ClusterState, cluster: str) -> set[tuple[str, ...]]:
    """Return the different ``runtimes_of`` a cluster's registered instances."""
    views = (state.instance(cluster, name) for name in state.instance_ids(cluster))
    return {runtimes_of(it.attributes) for it in views if it and it.status is not InstanceStatus.INACTIVE}


def ignored_image(
    state: ClusterState, cluster: str, definition: TaskDefinition, overrides: TaskOverride | None = None
) -> str:
    """Return the warning for a definition that an agent of the cluster would run as processes; else ""."""
    if needs_container(definition) or needs_processes(definition):
        return ""
    views = (state.instance(cluster, it) for it in state.instance_ids_with(cluster, RUNTIME, PROCESS))
    active = (it.attributes for it in views if it and it.status is not InstanceStatus.INACTIVE)
    kinds = map(runtimes_of, filter(ignores_images, active))
    gets_processes = runtime_for(definition, (PROCESS, DOCKER), overrides) == PROCESS
    kind = next((it for it in kinds if gets_processes or DOCKER not in it), None)
    if kind is None:
        return ""
    image = definition.container_definitions[0].image[:IMAGE_CHARACTERS_SHOWN]
    agent = "" if DOCKER in kind else ", and have an agent with Docker"
    remedy = f"set the docker label {RUNTIME_LABEL}={CONTAINER}{agent}"
    return (
        f"{definition.name} has the image {image}, which agents with --runtime {','.join(kind)} ignore:"
        " they run its command on their own machine. For a container, "
        + ("give them Docker" if _takes_docker(definition) else remedy)
    )


def no_docker(state: ClusterState, cluster: str) -> str:
    """Return why a cluster cannot run an image; empty if it can, or has no agent yet."""
    kinds = kinds_in(state, cluster)
    if not kinds or any(DOCKER in each for each in kinds):
        return ""
    return f"no agent of cluster {cluster} has Docker, so none can run an image"
