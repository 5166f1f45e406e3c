"""The engine's stream of events.

It tells of each start, end and change of health, so containers are not polled. After every gap in the
stream all that run are looked at.
"""

import itertools
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import trio
from structlog.typing import FilteringBoundLogger

from agent.docker import spec
from agent.docker.api import DockerApi, DockerAway, DockerError, DockerTimeout
from agent.docker.pause import Pauses
from agent.docker.restarts import Restarts
from journal.util.lazy import dataclass

RETRY_S = 1.0
PING_S = 10.0
PINGS_PER_VERSION = 3
"""Without containerd an engine answers pings, and inspections from memory, but not with its version."""
_EVENTS = ("start", "die", "destroy", "health_status")


@dataclass(eq=False)
class Events:
    """``on_trouble`` hears that the engine is away or hangs; "" when it is back."""

    api: DockerApi
    instance: str
    pauses: Pauses
    restarts: Restarts
    on_trouble: Callable[[str], None]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self.is_hung = False
        self._watched: dict[tuple[str, str], trio.Event] = {}
        self._started, self._starts = trio.open_memory_channel[tuple[str, str] | None](float("inf"))
        """Containers that were started; None: starts may have been missed."""

    async def listen(self) -> None:
        filters = {
            "type": ["container"],
            "label": [f"{spec.INSTANCE}={self.instance}"],
            "event": list(_EVENTS),
        }
        is_told = False
        while True:
            try:
                await self.api.events(filters, partial(self._hear, await self.api.info()))
                is_told = False
            except DockerError as error:
                if not is_told:
                    self.log.warning("docker.events_lost", reason=str(error))
                if is_told and isinstance(error, DockerAway):  # twice: not only a stream that broke
                    self.on_trouble("Docker cannot be reached")
                is_told = isinstance(error, DockerAway)
            self.restarts.on_lost()
            await trio.sleep(RETRY_S)

    async def ping(self) -> None:
        """An engine that hangs keeps the stream open, so it looks like one with nothing to tell."""
        for count in itertools.count(1):
            await trio.sleep(PING_S)
            try:
                await (
                    self.api.version() if self.is_hung or not count % PINGS_PER_VERSION else self.api.ping()
                )
            except DockerTimeout:
                self.is_hung = True
                self.on_trouble("Docker does not answer")
            except DockerError:
                pass  # ``listen`` tells of that
            else:
                if self.is_hung:
                    self.is_hung = False
                    self.on_trouble("")

    def next_of(self, where: tuple[str, str]) -> trio.Event:
        """Return what is set when a container of a task may have changed."""
        return self._watched.setdefault(where, trio.Event())

    def wake(self, where: tuple[str, str]) -> None:
        if (waiting := self._watched.pop(where, None)) is not None:
            waiting.set()

    async def started(self) -> tuple[str, str]:
        while (told := await self._starts.receive()) is None:
            try:
                found = await self.api.containers([f"{spec.INSTANCE}={self.instance}"])
            except DockerError:
                self._started.send_nowait(None)
                await trio.sleep(RETRY_S)
                continue
            for each in found:
                if each["State"] == "running":
                    self._tell_start(each["Labels"])
        return told

    def _tell_start(self, labels: Mapping[str, str]) -> None:
        self._started.send_nowait((labels.get(spec.TASK, ""), labels.get(spec.CONTAINER, "")))

    def _hear(self, info: Mapping[str, Any], event: Mapping[str, Any]) -> None:
        """Wake who waits for a container; ``{}``: the stream has just begun, so wake everybody."""
        if not event:
            self.is_hung = False
            self.restarts.on_connected(info)
            self.on_trouble("")
            self._started.send_nowait(None)
            self.pauses.ended("")
            events, self._watched = self._watched, {}
            for each in events.values():
                each.set()
            return
        told = event.get("Actor", {}).get("Attributes", {})
        if event.get("Action") == "start":
            self._tell_start(told)
        elif event.get("Action") == "die":
            self.pauses.ended(told.get(spec.TASK, ""))
        self.wake((told.get(spec.TASK, ""), told.get(spec.CONTAINER, "")))
