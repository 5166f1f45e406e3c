"""The hooks of a task's life on a machine, after those of Nomad's allocation runner.

The control loop and the runtimes call them; ``agent.features`` implements them. An agent can be killed at any
point, and the next one repeats the step, so every hook must be idempotent.

Any hook may meet a full disk, so no ``OSError`` ends the agent. One in ``prepare`` or ``give`` fails the
task; the others say what follows. Any other error that a docstring does not name is a bug, and ends the
agent.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from pathlib import Path
from typing import Protocol

import trio

from agent.decide.model import ContainerState, Given, LocalTask
from agent.decide.private_ports import HostPort
from agent.decide.resolvers import Resolvers
from agent.decide.statuses import with_reason
from agent.runtime import Runtime
from cluster.records import TaskStatus
from journal.program.logs import get_logger
from journal.program.process import leaves
from journal.util.lazy import dataclass

RETRY_S = 1.0

Restrict = Callable[[LocalTask, int], Awaitable[None]]
"""Loads a task's security groups into its namespace, an open file. Raises ``OSError``."""
ProvideVolumes = Callable[[LocalTask, Set[str]], Awaitable[LocalTask | str]]
"""Has these of a task's volumes here. Returns the task as it mounts them, or why it must not start."""


class TaskHooks:
    """In the order of a task's life. The control loop waits for those that are not ``async``."""

    def before_write(self, local: LocalTask) -> None:
        """A new or changed task is about to be written to the agent's directory. ``OSError``: retry."""

    def needs_preparing(self, local: LocalTask) -> bool:
        """Say whether to call ``prepare`` and ``give``. A task that needs neither starts a round sooner."""
        return False

    async def prepare(self, local: LocalTask) -> str:
        """Put what a task needs on this machine, or return why it fails to start. ``JournalError``: retry."""
        return ""

    async def give(self, local: LocalTask, given: Given) -> Given:
        """Add to a task's variables, once every ``prepare`` has succeeded. ``JournalError``: retry."""
        return given

    def runtime_for(self, task: str) -> Runtime | None:
        """Return a runtime that takes the place of the agent's for this task."""
        return None

    def before_start(self, local: LocalTask) -> LocalTask:
        """Return the task as its runtime is to see it. Called for each start. ``OSError``: retry."""
        return local

    async def on_network(self, local: LocalTask, container: str, network: Path) -> None:
        """A container is about to start in its task's own network namespace. ``OSError``: retry."""

    async def while_running(self, task: str, container: str, state: ContainerState) -> None:
        """Run beside a container, also an adopted one. Cancelled when it ends. ``OSError``: retry."""

    def on_not_running(self, task: str, container: str) -> None:
        """Instead of ``while_running``: the container did not start, or has ended. ``OSError``: logged."""

    def on_stop(self, local: LocalTask, status: TaskStatus) -> TaskStatus | None:
        """Return the STOPPED status to report. None holds it back: call ``Agent.look_at`` when ready.

        ``OSError``: the stop is reported with that as its containers' reason, so not as a success.
        """
        return status

    async def before_removal(self, local: LocalTask) -> None:
        """A stopped task's containers and directory are about to be deleted. ``OSError``: retry."""


@dataclass(frozen=True, slots=True)
class HookRunner:
    """Calls ``hooks`` first to last on the way to a start, and last to first after the stop."""

    hooks: Sequence[TaskHooks]

    def before_write(self, local: LocalTask) -> None:
        for hook in self.hooks:
            hook.before_write(local)

    def needs_preparing(self, local: LocalTask) -> bool:
        return any(hook.needs_preparing(local) for hook in self.hooks)

    async def prepare(self, local: LocalTask) -> Given:
        given, needed = Given(), [hook for hook in self.hooks if hook.needs_preparing(local)]
        try:
            for hook in needed:
                if problem := await hook.prepare(local):
                    return Given(problem=problem)
            for hook in needed:
                given = await hook.give(local, given)
        except OSError as error:
            return Given(problem=f"ResourceInitializationError: {error}")
        return given

    def runtime_for(self, task: str) -> Runtime | None:
        return next(filter(None, (hook.runtime_for(task) for hook in self.hooks)), None)

    def before_start(self, local: LocalTask) -> LocalTask:
        for hook in self.hooks:
            local = hook.before_start(local)
        return local

    async def on_network(self, local: LocalTask, container: str, network: Path) -> None:
        for hook in self.hooks:
            await hook.on_network(local, container, network)

    def while_running(self, nursery: trio.Nursery, task: str, container: str, state: ContainerState) -> None:
        for hook in self.hooks:
            if type(hook).while_running is not TaskHooks.while_running:  # idle trio tasks would slow starts
                nursery.start_soon(_while_running, hook, task, container, state)

    def on_not_running(self, task: str, container: str) -> None:
        for hook in self.hooks:
            try:
                hook.on_not_running(task, container)
            except OSError as error:
                _log_failure("on_not_running", task, error)

    def on_stop(self, local: LocalTask, status: TaskStatus) -> TaskStatus | None:
        for hook in reversed(self.hooks):
            try:
                amended = hook.on_stop(local, status)
            except OSError as error:
                _log_failure("on_stop", local.id, error)
                amended = with_reason(status, f"ResourceCleanupError: {error}")
            if amended is None:
                return None
            status = amended
        return status

    async def before_removal(self, local: LocalTask) -> None:
        for hook in reversed(self.hooks):
            try:
                await hook.before_removal(local)
            except ExceptionGroup as group:  # of a nursery
                if all(isinstance(error, OSError) for error in leaves(group)):
                    raise leaves(group)[0] from None
                raise


async def _while_running(hook: TaskHooks, task: str, container: str, state: ContainerState) -> None:
    is_logged = False
    while True:
        try:
            return await hook.while_running(task, container, state)
        except* OSError as errors:
            if not is_logged:
                _log_failure("while_running", task, leaves(errors)[0])
            is_logged = True
        await trio.sleep(RETRY_S)


def _log_failure(hook: str, task: str, error: BaseException) -> None:
    get_logger().error("machine.refused", action=hook, task=task, reason=str(error))


class ClosesPorts(Protocol):
    """What runtimes use of ``agent.net.port_guard.PortGuard``."""

    @property
    def needs_loopback(self) -> bool: ...

    async def close(self, task: str, ports: Set[HostPort]) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """What a runtime asks of its agent."""

    hooks: HookRunner
    awsvpc_environment: Mapping[str, str]
    address: Callable[[], str]
    """Returns where the cluster reaches this machine, if that is known."""
    resolvers: Callable[[], Resolvers]
    restriction: Callable[[], Restrict | None]
    """Returns None if security groups cannot be enforced."""
    is_reserved: Callable[[str], bool]
    """Says whether others may still take an address for that of a task that has ended."""
    is_over: Callable[[str], bool]
    """Says whether a task has given back what it claimed, such as GPUs."""
    on_trouble: Callable[[str], None]
    """Hears why no container can be started at present; "" when they can again."""
    fetch_built: Callable[[str], Awaitable[None]] | None
    """Gets an image that `synod apply` has built from another agent, unless it is here."""
    provide_volumes: ProvideVolumes | None
    """For the ``VOLUME`` of images: see ``cluster.storage.image_volumes``."""
    show_wait: Callable[[str, str], None]
    """Hears why a task's start takes long; "" when that is over."""
    cluster_login: Callable[[LocalTask, str], Awaitable[dict[str, str] | None]] | None
    """Returns the cluster's credentials for an image's registry."""
    on_failed_inspection: Callable[[str], None] | None = None
    """Hears the task."""
    port_guard: Callable[[], ClosesPorts | None] = lambda: None
    """Returns None if dynamic host ports are public."""


STANDALONE = Link(
    hooks=HookRunner(()),
    awsvpc_environment={},
    address=str,
    resolvers=Resolvers,
    restriction=lambda: None,
    is_reserved=lambda _address: False,
    is_over=lambda _task: False,
    on_trouble=lambda _why: None,
    fetch_built=None,
    provide_volumes=None,
    show_wait=lambda _task, _why: None,
    cluster_login=None,
)
"""For a program that uses a runtime without an agent."""
