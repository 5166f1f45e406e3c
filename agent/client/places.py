"""Locates a task on this machine, for local clients that read its logs or run a command in it."""

import os
import socket
from pathlib import Path

from agent.host.folder import FolderError, Identity, read_identity
from agent.supervision.state import read_json
from cluster.containers.runtimes import DOCKER
from cluster.ops import ClusterError
from cluster.records import ContainerDefinition
from cluster.records.containers import is_listed
from cluster.state import ClusterState, TaskView
from journal.util.lazy import dataclass


class TaskElsewhere(ClusterError):
    """The task is on another machine, or what it left there is gone."""


@dataclass(frozen=True, slots=True)
class Place:
    """A task on this machine."""

    task: str
    """For a task inside a Mesos executor, the executor's."""
    folder: Path
    """Its agent's."""
    identity: Identity
    containers: tuple[str, ...]
    """Those that are meant."""

    @property
    def is_docker(self) -> bool:
        record = (
            read_json(self.folder / "tasks" / self.task / "task.json")
            if "," in self.identity.runtime
            else None
        )
        return self.identity.runtime_of(record or {}) == DOCKER

    @property
    def socket(self) -> Path:
        """Docker's."""
        return Path(self.identity.engine)


def names_of(state: ClusterState, view: TaskView, container: str | None) -> tuple[str, ...]:
    """Return a task's containers that ``container`` lists, with commas, or all. Raises ``ClusterError``."""
    definition = state.definition(view.task.task_definition)
    names = tuple(c.name for c in definition.record.container_definitions) if definition else ("main",)
    for name in container.split(",") if container is not None else ():
        if name not in names:
            raise ClusterError(f"task {view.id} has no container {name}, only {', '.join(names)}")
    return tuple(name for name in names if is_listed(name, container))


def definition_of(state: ClusterState, view: TaskView, container: str) -> ContainerDefinition | None:
    """Return the definition of a task's container, if the state has it."""
    found = state.definition(view.task.task_definition)
    containers = found.record.container_definitions if found else ()
    return next((each for each in containers if each.name == container), None)


def only_container(state: ClusterState, view: TaskView, container: str | None) -> str:
    """Return the one container of a task that is meant. Raises ``ClusterError``."""
    names = names_of(state, view, container)
    if len(names) > 1:
        choose = f"Choose one with --container: {', '.join(names)}."
        raise ClusterError(f"task {view.id} has {len(names)} containers. {choose}")
    return names[0]


def find_place(state: ClusterState, view: TaskView, container: str | None = None) -> Place:
    """Return where a task is; of its containers only ``container``, if given.

    Raises ``TaskElsewhere``, or ``ClusterError`` for a container that the task does not have.
    """
    instance = state.instance(view.cluster, view.instance)
    if instance is None or instance.registration is None:
        raise TaskElsewhere(
            f"container instance {view.instance} of task {view.id} is not registered any more"
        )
    registration = instance.registration.record
    folder = Path(registration.folder)
    if registration.host != socket.gethostname() or not registration.folder or not os.access(folder, os.R_OK):
        raise TaskElsewhere(
            f"task {view.id} is on {registration.host or 'another machine'}, in {folder}: run it there"
        )
    names = names_of(state, view, container)
    try:
        identity = read_identity(folder)
    except FolderError as error:
        raise TaskElsewhere(str(error)) from error
    if identity is None or identity.instance != view.instance:
        raise TaskElsewhere(f"{folder} is not the directory of container instance {view.instance} any more")
    framework = view.task.framework
    return Place((framework and framework.executor) or view.id, folder, identity, names)
