"""Reads the logs of tasks on this machine when their agent does not answer.

What the agent has collected comes from its store. The rest is collected as the agent would do it, into a
temporary store. So a line has the same place either way, and a reader can change over in mid-stream.
"""

import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from agent.client.logs import LogReader, LogsAway, LogsRemoved, TeamNames
from agent.client.places import Place, TaskElsewhere, definition_of, find_place
from agent.docker.api import DockerApi
from agent.host.folder import container_folder
from agent.logs import files
from agent.logs.archive import ARCHIVE
from agent.logs.collect import Batches, Collector
from agent.logs.engine import of_engine
from agent.logs.lines import Lines, Wanted
from agent.logs.multiline import Joiner, pattern_of
from agent.logs.store import STORE, About, Key, Store, Stream, folder_of, load
from cluster.query.automaton import PatternInvalid
from cluster.records import ContainerDefinition
from cluster.records.logs import group_of
from cluster.state import ClusterState, TaskView
from journal.security.access import Access
from journal.util.files import exists


def has_files(place: Place) -> bool:
    """Say whether an agent's directory still has a task, or one of its streams."""
    return any(
        exists(container_folder(place.folder, place.task, name).parent)
        or exists(folder_of(place.folder / STORE, (place.task, name)))
        or exists(folder_of(place.folder / ARCHIVE, (place.task, name)))
        for name in place.containers
    )


class FallbackReader(LogReader):
    """Asks agents. A stream on this machine whose agent has failed once is read without it from then on."""

    def __init__(self, access: Access | None, teams: TeamNames) -> None:
        super().__init__(access=access, teams=teams)
        self._direct: dict[Key, _Direct] = {}
        self._engines: dict[Path, DockerApi] = {}
        self._cleanup = AsyncExitStack()

    async def aclose(self) -> None:
        await self._cleanup.aclose()
        await super().aclose()

    async def read(self, state: ClusterState, view: TaskView, container: str, wanted: Wanted) -> Lines:
        key = view.id, container
        if key not in self._direct:
            try:
                return await super().read(state, view, container, wanted)
            except LogsRemoved:
                raise
            except LogsAway as away:
                try:
                    place = find_place(state, view, container)
                except TaskElsewhere:
                    raise away from None
                if exists(folder_of(place.folder / ARCHIVE, key)):  # only an agent converts that format
                    raise
                self._direct[key] = _Direct(place, definition_of(state, view, container), self._engine(place))
                self._cleanup.callback(self._direct[key].close)
        try:
            return await self._direct[key].read(wanted, has_stopped=view.stopped)
        except OSError as error:
            raise LogsAway(f"the log of task {view.id} cannot be read without its agent: {error}") from error

    def _engine(self, place: Place) -> DockerApi | None:
        if place.is_docker and place.socket not in self._engines:
            self._engines[place.socket] = DockerApi(place.socket)
            self._cleanup.push_async_callback(self._engines[place.socket].aclose)
        return self._engines[place.socket] if place.is_docker else None


class _Direct:
    """One stream, read without its agent. It changes nothing in the agent's directory."""

    def __init__(self, place: Place, definition: ContainerDefinition | None, api: DockerApi | None) -> None:
        self._place, self._api = place, api
        self._key = place.task, place.containers[0]
        self._logs = definition.log_configuration if definition and group_of(definition) else None
        self._folder: TemporaryDirectory[str] | None = None
        self._copy: tuple[Store, Collector] | None = None

    def close(self) -> None:
        if self._folder is not None:
            self._folder.cleanup()

    async def read(self, wanted: Wanted, *, has_stopped: bool) -> Lines:
        """Return a page. Raises ``OSError`` and ``LogsRemoved``."""
        if not has_files(self._place):
            raise LogsRemoved(f"{self._place.folder} has no logs of task {self._place.task} any more")
        if self._api is None and self._logs is None:
            return await trio.to_thread.run_sync(files.read, self._place.folder, *self._key, wanted)
        store, collector = self._copy = self._copy or self._begin_copy()
        stored = self._stored()
        if stored is None or not stored.about.is_closed:
            batches = await self._buffer()
            while batches and await collector.copy(batches) and has_stopped:
                pass  # only a pass that finds nothing shows that none broke off
            await collector.close_event(None if has_stopped else round(time.time() * 1000))
            stored = self._stored()  # an agent that runs may have moved lines there meanwhile
        return await trio.to_thread.run_sync(self._page, stored, store, wanted)

    def _stored(self) -> Stream | None:
        return load(folder_of(self._place.folder / STORE, self._key))

    async def _buffer(self) -> Batches | None:
        if self._api is None:
            return partial(files.batches, self._place.folder, *self._key)
        return await of_engine(self._api)(*self._key)

    def _begin_copy(self) -> tuple[Store, Collector]:
        """Return an empty store, and a collector that goes on where the agent's has stopped."""
        self._folder = self._folder or TemporaryDirectory(prefix="synod-logs-")
        store, stored, pattern = Store(Path(self._folder.name)), self._stored(), None
        about = About(group="", name="", task=self._key[0], container=self._key[1], created_ms=0)
        store.create(about)
        store.append(self._key, (), stored.state if stored else None)
        with suppress(PatternInvalid):
            pattern = pattern_of(self._logs.options) if self._logs else None
        joiner = Joiner(pattern) if pattern else None
        return store, Collector(store, about, joiner, threads=trio.CapacityLimiter(1), stored=lambda: None)

    def _page(self, stored: Stream | None, store: Store, wanted: Wanted) -> Lines:
        rest = replace(wanted, after=max(wanted.after, stored.end if stored else 0))
        if wanted.newest:
            page = store.read(self._key, rest)
            return stored.read(wanted) if stored and not page.lines else page
        if stored and wanted.after < stored.end and (page := stored.read(wanted)).lines:
            return replace(page, more=True)
        copy = store.get(self._key)
        if copy and (done := sum(segment.place <= rest.after for segment in copy.segments[1:])):
            store.drop(self._key, done)  # following must not fill the disk
        return store.read(self._key, rest)
