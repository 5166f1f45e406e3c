"""Whether a task runs in containers or as processes. PURE."""

from __future__ import annotations

from cluster.records import TaskDefinition
from cluster.state import ClusterState
from cluster.volumes import DOCKER, RUNTIME

RUNTIME_LABEL, CONTAINER = "io.synod.runtime", "container"
"""The Docker label, and its value, of a container that must never run as a process."""


def needs_container(definition: TaskDefinition) -> bool:
    labels = (it.docker_labels.get(RUNTIME_LABEL) for it in definition.container_definitions)
    return CONTAINER in labels or bool(definition.networks)


def no_docker(state: ClusterState, cluster: str) -> str:
    """Return why a cluster cannot run an image; empty if it can, or has no agent yet."""
    views = [view for name in state.instance_ids(cluster) if (view := state.instance(cluster, name))]
    if not views or any(view.attributes.get(RUNTIME) == DOCKER for view in views):
        return ""
    return f"no agent of cluster {cluster} has Docker, so none can run an image"
