"""A node's list of the processes that recently sent it a heartbeat. PURE.

A heartbeat is sent in a Status request and kept only in the node's memory. It is not replicated, so it costs
no commit and needs no leader and no free disk.
"""

from collections.abc import Sequence
from typing import NamedTuple

from journal.util.text import printable

TTL_S = 10.0
"""The time for which a node lists a process after its last heartbeat."""
UNSAFE_TTL_S = 180.0
"""The time for which a node keeps the unsafe settings of an unlisted process, which reports less often."""
API_PROGRAMS = ("api", "blox", "mesos", "marathon")
"""Programs whose identity has the role ``api``."""
PROGRAMS = ("scheduler", "controller", *API_PROGRAMS, "agent", "balancer")
"""Heartbeats of other programs are ignored."""
PROCESSES_MAX = 100
"""Maximum processes listed per program."""
TEXT_CHARACTERS_MAX = 300
ERRORS_MAX = 10
"""Maximum errors listed per process."""
LEVEL_OF_1_0, FIRST_LEVEL = 2, 1
"""Feature levels (which record types a process understands) of release 1.0.0, and of those reporting none."""
LEVEL_OF_1_1 = 3
"""The feature level of release 1.1.0."""
LATEST_LEVEL = 4
"""The feature level of this release. Raise it when adding records that earlier programs would misread."""


class Heartbeat(NamedTuple):
    """A process's report of its own state."""

    program: str
    name: str
    problem: str = ""
    """A description of the process's clock skew; empty if there is none."""
    is_listed: bool = True
    """Whether the node should list the process. The many agents are listed only if they have a problem."""
    errors: tuple[str, ...] = ()
    """The items that the process's control loops fail to reconcile, each with its error."""
    level: int = 0
    """The process's feature level: which record types it understands."""
    unsafe: tuple[str, ...] = ()
    """The process's unsafe settings, each with its remedy."""


class UnsafeSetting(NamedTuple):
    """A setting with which a process gives up a safe default."""

    program: str
    name: str
    text: str


class Heartbeats:
    """The latest heartbeat of each process, on one node. ``now`` is always in monotonic seconds."""

    def __init__(self) -> None:
        self._latest: dict[str, dict[str, tuple[Heartbeat, float]]] = {program: {} for program in PROGRAMS}
        self._unsafe: dict[str, dict[str, tuple[list[str], float]]] = {program: {} for program in PROGRAMS}
        """For each program and name: the unsafe settings, and when to forget them."""

    def receive(self, heartbeat: Heartbeat, now: float) -> None:
        latest = self._latest.get(heartbeat.program)
        if latest is None:
            return
        name = _shortened(heartbeat.name)
        latest.pop(name, None)
        if heartbeat.is_listed:
            errors = tuple(map(_shortened, heartbeat.errors[:ERRORS_MAX]))
            problem, level = _shortened(heartbeat.problem), heartbeat.level or FIRST_LEVEL
            latest[name] = Heartbeat(heartbeat.program, name, problem, True, errors, level), now
        if len(latest) > PROCESSES_MAX:
            del latest[next(iter(latest))]  # the one with the oldest heartbeat
        self._keep_unsafe(heartbeat, name, now)

    def _keep_unsafe(self, heartbeat: Heartbeat, name: str, now: float) -> None:
        unsafe = self._unsafe[heartbeat.program]
        unsafe.pop(name, None)
        if heartbeat.unsafe:
            texts = [_shortened(text) for text in heartbeat.unsafe[:ERRORS_MAX]]
            unsafe[name] = texts, now + (TTL_S if heartbeat.is_listed else UNSAFE_TTL_S)
        if len(unsafe) > PROCESSES_MAX:
            del unsafe[next(iter(unsafe))]

    def unsafe(self, now: float) -> list[UnsafeSetting]:
        """Return the unsafe settings that live processes have reported."""
        return [
            UnsafeSetting(program, name, text)
            for program, of_program in self._unsafe.items()
            for name, (texts, kept_until) in of_program.items()
            if now <= kept_until
            for text in texts
        ]

    def alive(self, now: float) -> list[Heartbeat]:
        latest = (entry for of_program in self._latest.values() for entry in of_program.values())
        return sorted(heartbeat for heartbeat, received_at in latest if now - received_at <= TTL_S)


def abridged(errors: Sequence[str], noun: str = "failing keys") -> tuple[str, ...]:
    """Truncate a process's errors or settings to what a node keeps; the last item counts the omitted ones."""
    if len(errors) > ERRORS_MAX:
        errors = [*errors[: ERRORS_MAX - 1], f"and {len(errors) - ERRORS_MAX + 1} more {noun}"]
    return tuple(map(_shortened, errors))


def _shortened(text: str) -> str:
    return printable(text[:TEXT_CHARACTERS_MAX])
