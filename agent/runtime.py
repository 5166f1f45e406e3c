"""The container runtime interface.

A runtime keeps its own durable notes of what it started, so that it can be asked
after an agent's crash. Containers are named by (task, container).
"""

from typing import Protocol, runtime_checkable

from agent.decide.model import ContainerState, LocalTask


class Runtime(Protocol):
    """What the agent needs of processes, Docker, or anything else that runs containers.

    Every method may raise ``OSError`` where the machine (or its engine) does not allow to try, or to
    look, at present; then it may be called again.
    """

    async def run(self) -> None:
        """Do what it needs to do in the background, until cancelled; return if there is nothing."""
        ...

    async def inspect(self, task: str, container: str) -> ContainerState:
        """Return what there is of a container. Never fails for one that was never started."""
        ...

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        """Start a container, each attempt once at most, however often this is called by however many agents.

        Attempt 0 is its first start; a later one is only ever asked for when the one before has
        stopped. Returns when it runs or has failed to; ``inspect`` says which.
        """
        ...

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        """Ask everything of a container to end, or kill it.

        False: it could not be asked yet (it is being started), try again.
        """
        ...

    async def changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        """Wait until a running container is not as ``known`` any more; return what it is then.

        At once if it is not running; a runtime that says STARTING also waits for the end of that.
        Never raises ``OSError``: it waits until it can look again.
        """
        ...

    async def remove(self, local: LocalTask) -> None:
        """Forget a task whose containers have all stopped. Idempotent."""
        ...


@runtime_checkable
class TellsStarts(Protocol):
    """What a runtime has besides, whose containers others can start: an engine with a command line."""

    async def started(self) -> tuple[str, str]:
        """Wait until a container was started, by whomever; return its (task, container)."""
        ...
