"""Distinguishes the effects of a Docker Engine restart on containers from their own exits and failures.

Without live-restore the engine stops them all, with whatever exit code that gives. With it, an engine may
miss an exit code, and one before version 23 never takes up health checks again. An engine does not record
when it last stopped, so an end that no agent saw counts as its doing if it has started again since.
"""

import math
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.machine_end import EXIT_UNKNOWN, SIGNALLED
from agent.decide.model import ContainerState, Phase
from agent.docker import spec
from agent.docker.answers import parse_time
from agent.docker.api import SECOND_NS, DockerApi, DockerError, DockerRefused
from agent.docker.notes import Notes
from journal.util.lazy import dataclass

MISSED = "ContainerVanishedError: it ended while Docker was away, which lost its exit code"
STOPPED = "ContainerVanishedError: Docker was shut down, and has no live-restore"
UNSEEN = "ContainerVanishedError: it ended while its agent was down, and Docker may have stopped it"
_NOTED = {"missedEnd": MISSED, "endWithEngine": STOPPED, "unseenEnd": UNSEEN, "ownEnd": None}
"""Keys of a container's note. Each has the time of the end that it is about."""
ABSENCES_MAX = 16
CHECKS_RESUME_FROM = 23
"""The first version of the engine that checks the health of containers which it has restored."""
CHECK_S_DEFAULT = 30.0
"""The engine's interval and timeout, where an image gives none."""
RETRY_S = 1.0


@dataclass(slots=True)
class _Absence:
    """A gap in the stream of events."""

    since: float
    stops_after: float
    """Containers that ended after this were stopped by the engine. Infinity: it had live-restore."""
    until: float = math.inf


@dataclass(eq=False)
class Restarts:
    """Follows the engine by its stream of events (``agent.docker.events``)."""

    api: DockerApi
    instance: str
    notes: Notes
    wall: Callable[[], float]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self._absences: deque[_Absence] = deque(maxlen=ABSENCES_MAX)
        self._outlived = math.inf
        """Up to when ends are known to be older than any shutdown of the engine. Infinity: all are."""
        self._forgets_checks = trio.Event()
        self._is_exposed: dict[tuple[str, str], bool] = {}
        """By running container: whether an engine without live-restore has left since it was last seen."""
        self._began_at = self.wall()
        self._had_live_restore = self.notes.had_live_restore()
        """Of the engine that the previous agent saw last. The restart may have been to turn it on."""

    def on_connected(self, info: Mapping[str, Any]) -> None:
        """The stream has begun. ``info``: what its engine says of itself."""
        now = self.wall()
        if self._absences:
            self._absences[-1].until = min(self._absences[-1].until, now)
        self._outlived = math.inf if info.get("LiveRestoreEnabled") else now
        self.notes.note_live_restore(bool(info.get("LiveRestoreEnabled")))
        major = str(info.get("ServerVersion", "")).partition(".")[0]
        if major.isdecimal() and int(major) < CHECKS_RESUME_FROM:
            self._forgets_checks.set()

    def on_lost(self) -> None:
        """The stream has ended, or did not begin."""
        if not self._absences or self._absences[-1].until < math.inf:
            self._absences.append(_Absence(self.wall(), self._outlived))
        if self._outlived < math.inf:
            self._is_exposed = dict.fromkeys(self._is_exposed, True)
        self._outlived = math.inf

    async def judged(self, task: str, container: str, state: ContainerState) -> ContainerState:
        """Return a container's state, with no exit code if that is the engine's doing.

        It is noted for later agents. Raises ``DockerError`` while the engine is shutting down.
        """
        ended_at, where = state.stopped_at, (task, container)
        if state.phase is Phase.RUNNING:
            self._is_exposed[where] = False
        if state.phase is not Phase.STOPPED or state.failed_to_start or ended_at is None:
            return state
        note = self.notes.read(task, container)
        key = next((key for key in _NOTED if note.get(key) == ended_at), None)
        if key is None:
            if ended_at > self._outlived:
                await self.api.ping()
                self._outlived = max(self._outlived, ended_at)
            key = self._cause(state, ended_at) or await self._hidden_cause(where, state, ended_at) or "ownEnd"
            self._is_exposed.pop(where, None)
            with suppress(OSError):  # a full disk must not keep a task from stopping
                self.notes.write(task, container, **{key: ended_at})
        return replace(state, exit_code=None, reason=_NOTED[key]) if _NOTED[key] else state

    def _cause(self, state: ContainerState, ended_at: float) -> str | None:
        for absence in self._absences:
            was_there = (state.started_at or 0.0) < absence.since
            if was_there and state.reason is None and absence.stops_after < ended_at <= absence.until:
                return "endWithEngine"
            if state.exit_code == EXIT_UNKNOWN and absence.since <= ended_at <= absence.until:
                return "missedEnd"
        return None

    async def _hidden_cause(
        self, where: tuple[str, str], state: ContainerState, ended_at: float
    ) -> str | None:
        """Cover what the times of absences miss: the clock was set meanwhile, or no agent was running."""
        if state.reason is not None:
            return None
        if where in self._is_exposed:
            return "endWithEngine" if self._is_exposed[where] else None
        if min(state.started_at or 0.0, ended_at) >= self._began_at:
            return None
        is_signalled = state.exit_code in (*SIGNALLED, EXIT_UNKNOWN)
        if ended_at <= self.wall() - _uptime_s():  # ``agent.decide.machine_end`` explains a signal then
            return None if is_signalled else "unseenEnd"
        # An engine creates its default bridge again at each start, unless containers have outlived it.
        bridge = await self.api.network("bridge")
        if bridge is not None and (parse_time(bridge["Created"]) or 0.0) < ended_at:
            return None
        if self._had_live_restore and (await self.api.info()).get("LiveRestoreEnabled"):
            return "missedEnd" if state.exit_code == EXIT_UNKNOWN and bridge is not None else None
        return "endWithEngine" if is_signalled and bridge is not None else "unseenEnd"

    async def run(self) -> None:
        """Have an old engine check its containers again, for as long as the agent lives."""
        while True:
            await self._forgets_checks.wait()
            self._forgets_checks = trio.Event()
            try:
                listed = await self.api.containers([f"{spec.INSTANCE}={self.instance}"])
                async with trio.open_nursery() as nursery:
                    for each in listed:
                        if each["State"] == "paused" or "health" in each.get("Status", ""):
                            nursery.start_soon(self._resume_checks, each["Id"])
            except* DockerError:
                await trio.sleep(RETRY_S)
                self._forgets_checks.set()

    async def _resume_checks(self, container: str) -> None:
        """If a container's next check does not come, pause it for an instant: unpausing starts its checks."""
        before = await self.api.inspect(container)
        if before is None or not before["State"].get("Health"):
            return
        with suppress(DockerRefused):  # it has ended meanwhile
            if not before["State"]["Paused"]:  # else an agent ended between the two calls below
                check = before["Config"]["Healthcheck"]
                times = (check.get(name, 0) / SECOND_NS for name in ("Interval", "Timeout"))
                await trio.sleep(RETRY_S + sum(seconds or CHECK_S_DEFAULT for seconds in times))
                after = await self.api.inspect(container)
                if after is None or _last_check(after) != _last_check(before):
                    return
            with trio.CancelScope(shield=True):
                with suppress(DockerRefused):
                    await self.api.set_paused(container, True)
                await self.api.set_paused(container, False)
            self.log.info("docker.checks_resumed", container=before["Name"].lstrip("/"))


def _uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _last_check(inspected: Mapping[str, Any]) -> float | None:
    """Return when a container was last checked, or else started."""
    state = inspected["State"]
    log = (state.get("Health") or {}).get("Log")
    return parse_time(log[-1]["End"] if log else state["StartedAt"])
