"""Requests that a machine prepare for a service's new task before the old one stops, with progress. PURE.

Unlike a pending task it claims no room, port or volume, so it works where the two tasks cannot coexist.
"""

from collections.abc import Mapping

from cluster.codec import Record, empty_map
from cluster.records.definitions import TaskDefinition
from cluster.records.tasks import Task
from journal.util.lazy import dataclass

PREPARES = "synod.prepares"
"""The attribute of an instance whose agent does that, and mounts the files that travel with a project."""
NOT_PREPARED = "No task was stopped, because a new one could not start"
"""Begins ``DeploymentRollout.last_failure`` if a preparation has failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Preparation(Record):
    """The service scheduler or an apply writes it, and deletes it together with the agent's answer."""

    task: Task
    """As it would be placed. It claims nothing, and is never started."""
    definition: TaskDefinition | None = None
    """The task's, if that is not registered yet."""
    pulls: bool = False
    """Whether the registry must be asked, whatever the agent's ``--pull``."""
    stops: tuple[str, ...] = ()
    """The ids of the containers of Docker Compose that are to be stopped for good, once all else is ready."""
    replaces: tuple[str, ...] = ()
    """Of all those that will be stopped before the task starts, and may write to its data until then."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Prepared(Record):
    """Neither ready nor failed: ``progress`` says what the agent is doing."""

    asked: int
    """The revision of the ``Preparation``."""
    is_ready: bool = False
    failure: str = ""
    progress: str = ""
    image_digests: Mapping[str, str] = empty_map()
