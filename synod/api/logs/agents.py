"""Asks agents for tasks' lines, for the parts of pushed streams, and to hand over logs."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import httpx
import msgpack
import trio

from agent.client.logs import LogReader, LogsAway
from agent.logs.counting import CountRequest, Counts
from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted, notice, page_of
from agent.logs.pages import Page, Position
from agent.logs.pushed import Push, by_place, event_line
from agent.logs.serve import COUNTS_PATH, MOVED_PATH, PARCELS_PATH, PARTS_PATH, PUSHED_PATH
from agent.logs.store import PUSHED
from cluster.peers import AgentAway, Peer
from cluster.records.events import readable
from cluster.state import ClusterState, InstanceView, TaskView
from journal.security.identity import Role
from synod.api.logs.homes import machine_of
from synod.api.logs.streams import PartView, Source

PROBE_S_MAX = 3.0


class AgentTooOld(LogsAway):
    """The agent does not know the request. Upgrade from 1.1.0: its agents cannot move logs."""


class NotKept(LogsAway):
    """No machine that was considered keeps such logs, or has room for them."""


class LogAgents(LogReader):
    """Methods raise ``LogsAway``."""

    async def probe(self, instance: InstanceView) -> None:
        """Check an agent's identity and that it takes events, before any is sent to its address."""
        with trio.move_on_after(PROBE_S_MAX):
            await self._ask(instance, {})
            return
        raise LogsAway(f"the agent of container instance {instance.id} does not answer")

    async def push(self, instance: InstanceView, part: str, push: Push) -> None:
        await self._ask(instance, {"part": part}, msgpack.packb(push))

    async def read(self, state: ClusterState, view: TaskView, container: str, wanted: Wanted) -> Lines:
        if container != PUSHED:
            return await super().read(state, view, container, wanted)
        assert isinstance(view, PartView)
        instance = machine_of(state, view.cluster, view.instance)
        if instance is None:
            why = notice(0, 0, 0, f"events were lost here: container instance {view.instance} has left")
            line = event_line(view.id, view.since_ms, 0, view.since_ms, why.data)
            return page_of(filter(wanted.fits, [line]), wanted)[0]
        response = await self._ask(instance, {"part": view.id, **wanted.to_query()})
        return _decoded(instance, response, Lines.from_map)

    async def page(self, state: ClusterState, sources: Sequence[Source], wanted: Wanted) -> Lines:
        """Return a page of a stream, out of all its sources."""
        pages = [await self.read(state, each.view, each.container, wanted) for each in sources]
        if len(pages) == 1:
            return pages[0]
        lines = [line for page in pages for line in page.lines]
        for page in (page for page in pages if page.more and page.lines):  # what lies beyond it is not known
            known = Wanted(after=page.lines[0].place) if wanted.newest else Wanted(before=page.next)
            lines = list(filter(known.fits, lines))
        return page_of(by_place(lines, wanted), wanted)[0]

    async def active_groups(self, instance: InstanceView, since_ms: int) -> set[str]:
        response = await self._ask(instance, {"since": str(since_ms)}, path=COUNTS_PATH)
        try:
            return set(response.json())
        except (ValueError, TypeError, RecursionError) as error:
            raise LogsAway(f"the server at {instance.record.logs} is not an agent") from error

    async def count(self, instance: InstanceView, request: CountRequest) -> Counts:
        counts = readable(Counts, (await self._ask(instance, {}, request.pack(), COUNTS_PATH)).content)
        if counts is None or len(counts.matched) != len(request.filters):
            raise LogsAway(f"the server at {instance.record.logs} is not an agent")
        return counts

    async def everything(self, instance: InstanceView) -> list[Kept]:
        """Return the logs of all containers."""
        return _decoded(instance, await self._ask(instance, {}, path=PARCELS_PATH), _streams)

    async def parts(self, instance: InstanceView) -> list[Kept]:
        return _decoded(instance, await self._ask(instance, {"group": ""}), _streams)

    async def stop_intake(self, instance: InstanceView) -> None:
        """Wait until a drained machine stores no more pushed events."""
        await self._ask(instance, {}, path=PARTS_PATH)

    async def read_part(self, instance: InstanceView, part: str, wanted: Wanted) -> Lines:
        """Return a page of pushed events as they are stored."""
        response = await self._ask(instance, {"part": part, **wanted.to_query()}, path=PARTS_PATH)
        return _decoded(instance, response, Lines.from_map)

    async def put_page(self, instance: InstanceView, page: Page, path: str) -> Position:
        response = await self._ask(instance, {}, await trio.to_thread.run_sync(page.pack), path)
        return _decoded(instance, response, lambda it: Position(int(it["end"]), bool(it["is_whole"])))

    async def parcel(self, instance: InstanceView, kept: Kept) -> bytes:
        query = {"cluster": kept.cluster, "task": kept.task, "container": kept.container}
        return (await self._ask(instance, query, path=PARCELS_PATH)).content

    async def deliver(self, instance: InstanceView, kept: Kept, parcel: bytes) -> None:
        await self._ask(instance, {}, msgpack.packb((kept.to_map(), parcel)), MOVED_PATH)

    async def _ask(
        self,
        instance: InstanceView,
        query: Mapping[str, str],
        body: bytes | None = None,
        path: str = PUSHED_PATH,
    ) -> httpx.Response:
        where = f"the agent of container instance {instance.id}"
        peer = Peer(Role.AGENT, instance.id, instance.record.logs)
        try:
            response = await self._agents.ask(peer, path, {"instance": instance.id, **query}, body)
        except AgentAway as error:
            raise LogsAway(f"{where} does not answer at {error}") from error
        if response.status_code == httpx.codes.NOT_FOUND:
            raise AgentTooOld(f"{where} is of an earlier release")
        if response.status_code != httpx.codes.OK:
            kind = NotKept if response.status_code == httpx.codes.INSUFFICIENT_STORAGE else LogsAway
            raise kind(f"{where}: {response.text[:200].strip()}")
        return response


def _decoded[T](instance: InstanceView, response: httpx.Response, decode: Callable[[Any], T]) -> T:
    try:
        return decode(response.json())
    except (ValueError, TypeError, KeyError) as error:
        raise LogsAway(f"the server at {instance.record.logs} is not an agent") from error


def _streams(listing: Any) -> list[Kept]:
    return [Kept.from_map(each) for each in listing["streams"]]
