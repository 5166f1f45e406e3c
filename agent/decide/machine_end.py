"""Distinguishes tasks lost with their machine from tasks that exited, and sets shutdown deadlines. PURE.

A task is written down with the boot that it belongs to. When that boot is over, or is about to be, the task
is lost with its machine unless it had ended by itself before. Its exit code alone cannot tell: a program that
saves a checkpoint at SIGTERM exits with 0. So ends are compared with the time at which the shutdown began
(``agent.host.boots``). Likewise, whoever stops tasks in place of their agent first marks each container.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import field, replace

from agent.decide.lifecycle import has_ended, states_of
from agent.decide.model import LEFT, ContainerState, LocalTask, Signalled
from cluster.records import ContainerStatus, LastStatus, TaskStatus
from cluster.records.tasks import MACHINE_RESTARTED, MACHINE_SHUT_DOWN, SYNOD_STOPPED
from cluster.state import At
from journal.util.lazy import dataclass

NOTICE_S_MAX = 3.0
"""For the journal to accept that a task is about to stop. Without a quorum, no balancer will hear of it."""
DRAIN_S_MAX = 30.0
"""For balancers to finish a task's requests. One that has gone down itself never says that it has."""
KILL_AFTER_S = 280.0
"""Whatever its drain steps and stop timeouts are, a task is killed this long after the shutdown began."""
KILL_S_MAX = 10.0
"""For a container to be gone after SIGKILL."""
REPORT_S_MAX = 30.0
"""For checkpoints to be saved and ends to be reported. The next boot does what is left."""
SHUTDOWN_S_MAX = KILL_AFTER_S + KILL_S_MAX + REPORT_S_MAX
SIGTERM_SKEW_S = 0.1
"""Of processes that are signalled one after the other, a task may exit before its witness has noted that."""

EXIT_UNKNOWN = 255
"""What a Docker engine that comes back says of a container whose end it has missed."""
SIGNALLED = (137, 143)

Containers = Mapping[tuple[str, str], ContainerState]


@dataclass(frozen=True, slots=True, kw_only=True)
class BootEnd:
    """What was noted of the end of one boot, by the machine's clock. A power cut leaves nothing."""

    shutdown_at: float | None = None
    """When the init system began to shut down."""
    sigterm_at: Mapping[str, float] = field(default_factory=dict)
    """By runtime, when its witness got SIGTERM. That may have been a shutdown, if nothing better is known."""

    def is_own(self, state: ContainerState, runtime: str) -> bool:
        """Say whether a container that has stopped did so before its machine began to."""
        if state.stopped_at is None:
            return False
        if self.shutdown_at is not None:
            return state.stopped_at < self.shutdown_at
        since_sigterm = state.stopped_at - self.sigterm_at.get(runtime, float("inf"))
        if -SIGTERM_SKEW_S <= since_sigterm <= SHUTDOWN_S_MAX:
            return False
        return state.reason is not None or state.exit_code not in SIGNALLED


@dataclass(frozen=True, slots=True, kw_only=True)
class Boots:
    """The boots of one machine."""

    current: str = ""
    ends: Mapping[str, BootEnd] = field(default_factory=dict)
    """By boot. It has the current one during a shutdown."""
    containers: Containers = field(default_factory=dict)
    """Dated by the machine's clock, like ``ends``."""
    stops: Mapping[str, Collection[str]] = field(default_factory=dict)
    """By task, the containers that Synod stopped while no agent was running."""

    @property
    def is_shutting_down(self) -> bool:
        return self.current in self.ends

    def is_past(self, local: LocalTask) -> bool:
        """Say whether the machine was restarted since a task was written down."""
        return local.boot not in ("", self.current)

    def was_stopped(self, local: LocalTask) -> bool:
        """Say whether Synod stopped a container of a task, or its executor, while no agent was running."""
        return (local.executor or local.id) in self.stops

    def is_cut_off(self, local: LocalTask) -> bool:
        """Say whether what ran of a task is gone: with an earlier boot, or because Synod was stopped."""
        return self.is_past(local) or self.was_stopped(local)

    def loss(self, local: LocalTask) -> str | None:
        """Return why a task is lost with its machine; None if it is not, or had ended by itself."""
        with_boot = self._loss_with_boot(local)
        if with_boot == MACHINE_SHUT_DOWN or not self.was_stopped(local):
            return with_boot
        states, stopped = states_of(local, self.containers), self.stops.get(local.id, ())
        others = (c for c in local.containers if c.essential and c.name not in stopped)
        return with_boot if any(has_ended(c, states[c.name]) for c in others) else SYNOD_STOPPED

    def _loss_with_boot(self, local: LocalTask) -> str | None:
        is_past = self.is_past(local)
        if not is_past and not self.is_shutting_down:
            return None
        end = self.ends.get(local.boot or self.current, BootEnd())
        states = states_of(local, self.containers)
        ended = [states[c.name] for c in local.containers if c.essential and has_ended(c, states[c.name])]
        is_known = not is_past or all(map(_has_outcome, ended))
        if is_known and any(end.is_own(state, local.runtime) for state in ended):
            return None
        return MACHINE_RESTARTED if end.shutdown_at is None else MACHINE_SHUT_DOWN


def _has_outcome(state: ContainerState) -> bool:
    return state.failed_to_start or state.exit_code not in (None, EXIT_UNKNOWN)


def as_lost(status: TaskStatus, local: LocalTask, before: TaskStatus | None) -> TaskStatus:
    """Return the status of a task that is lost with its machine.

    It has no exit code, so that no reader takes it for the task's own result. While it still runs, the status
    tells balancers and schedulers that it is about to stop.
    """
    task = local.task
    if status.last_status is LastStatus.STOPPED:
        status = replace(status, containers=tuple(map(_without_exit_code, status.containers)))
    elif before is not None and before.last_status is LastStatus.RUNNING:
        status = replace(before, stop_code=task.stop_code, stopped_reason=task.stopped_reason)
    else:
        return status
    return replace(status, stopping_at=task.stopping_at)


def _without_exit_code(container: ContainerStatus) -> ContainerStatus:
    code = container.exit_code
    reason = None if code in (None, EXIT_UNKNOWN) else f"MachineStopped: it exited with code {code}"
    return replace(container, exit_code=None, reason=container.reason or reason)


@dataclass(frozen=True, slots=True)
class Shutdown:
    """A shutdown that is under way. Its times are monotonic."""

    since: float

    @property
    def kill_at(self) -> float:
        return self.since + KILL_AFTER_S

    def draining(
        self, held: Mapping[str, float], reported: Mapping[str, At[TaskStatus]], announced: Collection[str]
    ) -> dict[str, float]:
        """Return until when tasks run on. ``held``: the same without a shutdown's limits. ``announced``:
        tasks whose stop the tail has brought, so that all their holds are known."""
        until = {task: min(at, self.since + DRAIN_S_MAX) for task, at in held.items()}
        for task, status in reported.items():
            if status.record.last_status is LastStatus.RUNNING and task not in announced:
                until[task] = self.since + NOTICE_S_MAX
        return until

    def awaits(
        self,
        tasks: Iterable[LocalTask],
        containers: Containers,
        signalled: Mapping[tuple[str, str], Signalled],
        now: float,
    ) -> bool:
        """Say whether a container is left that is still worth waiting for."""
        for local in tasks:
            for container in local.containers:
                where = (local.id, container.name)
                if where in containers and containers[where].phase in LEFT:
                    sent = signalled.get(where)
                    timeout_at = sent.terminated_at + container.stop_timeout_s if sent else self.kill_at
                    if now < min(timeout_at, self.kill_at) + KILL_S_MAX:
                        return True
        return False
