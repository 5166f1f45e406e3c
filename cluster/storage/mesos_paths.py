"""The paths under which ``/files`` shows Mesos sandboxes. No machine has them. PURE."""

import re
from collections.abc import Iterable

from cluster.keys import uuid_of
from cluster.records import Task
from journal.util.lazy import dataclass

ROOT = "/var/lib/mesos"
LATEST = "latest"
_PATH = re.compile(
    r"(?:(?:/.*?)??/slaves/([^/]+))??/frameworks/([^/]+)/executors/([^/]+)/runs/([^/]+)(/.*)?", re.DOTALL
)
PATH_CHARACTERS_MAX = 4096


def marathon_id(cluster: str) -> str:
    """Return the framework id under which Marathon's tasks are shown."""
    return uuid_of(f"marathon {cluster}")


@dataclass(frozen=True, slots=True)
class Run:
    """One sandbox. Its container's id is that of its task."""

    agent: str
    framework: str
    executor: str
    container: str

    @classmethod
    def of(cls, cluster: str, instance: str, name: str, task: Task) -> Run:
        """A task without a framework is Marathon's. One inside an executor has the executor's sandbox."""
        link = task.framework
        if link is None:
            return cls(instance, marathon_id(cluster), name, name)
        return cls(instance, link.id, link.executor_id or link.task_id, link.executor or name)

    @property
    def path(self) -> str:
        below = f"frameworks/{self.framework}/executors/{self.executor}/runs/{self.container}"
        return f"{ROOT}/slaves/{self.agent}/{below}"

    def among(self, runs: Iterable[tuple[float, Run]]) -> Run | None:
        """Return the run that this one means, of some with the times when their tasks were created."""
        fitting = (
            (created_at, run)
            for created_at, run in runs
            if (run.framework, run.executor) == (self.framework, self.executor)
            and self.agent in ("", run.agent)
            and self.container in (LATEST, run.container)
        )
        return max(fitting, key=lambda each: each[0], default=(0, None))[1]


def parse(path: str) -> tuple[Run, list[str]] | None:
    """Return the sandbox that a path is in, and the names below it; None if it is in none.

    As in Mesos, what comes before ``/frameworks`` may be left out, and the container may be ``latest``.
    The first sandbox that a path names counts: files in it may be named like another.
    """
    found = _PATH.fullmatch(path) if len(path) <= PATH_CHARACTERS_MAX and "\0" not in path else None
    if found is None:
        return None
    agent, framework, executor, container, rest = found.groups("")
    names = [name for name in rest.split("/") if name not in ("", ".")]
    return None if ".." in names else (Run(agent, framework, executor, container), names)
