"""Reads container logs from the agents that store them, on any machine."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress

import httpx
import trio

from agent.client.ask import Agents
from agent.client.reach import AgentAway
from agent.logs.kept import Kept
from agent.logs.lines import Lines, Wanted
from agent.logs.serve import MOVED_PATH, PATH, PUSHED_PATH, STREAMS_PATH
from cluster.records import InstanceStatus
from cluster.state import ClusterState, InstanceView, TaskView
from cluster.storage.log_homes import homes_of, may_hold, was_released
from cluster.update import resolved
from journal.security.access import Access

TIMEOUT_S = 10.0
ASKED_AT_ONCE = 16
_WHOLE = Wanted()

TeamNames = Callable[[], Collection[str] | Awaitable[Collection[str]]]
"""Returns all teams, which decide whose machines are trusted with moved logs. Raises ``LogsAway``."""


class LogsAway(Exception):
    """The log of a task cannot be read, and the text says why."""

    def __init__(self, why: str, *, is_gone: bool = False) -> None:
        super().__init__(why)
        self.is_gone = is_gone
        """Whether it will not come back."""


class LogsRemoved(LogsAway):
    """The task's agent has no such log, or its instance has left the cluster."""

    def __init__(self, why: str) -> None:
        super().__init__(why, is_gone=True)


class ReceiverAway(LogsAway):
    """A machine that may have this moved log has failed. Other logs of the same origin may be elsewhere."""


class LogReader(trio.abc.AsyncResource):
    """Asks agents. Close it, or use it as a context. ``access``: as whom to ask; None: plain."""

    def __init__(
        self, timeout_s: float = TIMEOUT_S, access: Access | None = None, *, teams: TeamNames
    ) -> None:
        self._agents = Agents(timeout_s, access)
        self._teams = teams
        self._silent: dict[tuple[str, str], str] | None = None
        """Why receivers have not answered in this round, by cluster and id. None: there are no rounds."""
        self._ahead: dict[tuple[str, str], Lines] = {}

    def begin_round(self) -> None:
        """Until the next round, ask a silent receiver of moved logs only once: that can take a timeout."""
        self._silent = {}

    async def aclose(self) -> None:
        await self._agents.aclose()

    async def read(self, state: ClusterState, view: TaskView, container: str, wanted: Wanted) -> Lines:
        """Return lines of a task's container. Raises ``LogsAway``."""
        if wanted == _WHOLE and (page := self._ahead.pop((view.id, container), None)):
            return page
        instance = state.instance(view.cluster, view.instance)
        if instance is None or was_released(instance):
            return await self._find_moved(state, view, container, wanted)
        if instance.status is InstanceStatus.INACTIVE:
            with suppress(LogsAway):  # if it was removed by force, its agent may still answer
                return await self._find_moved(state, view, container, wanted)
        address = instance.record.logs
        where = f"the agent of container instance {view.instance} on {instance.record.host or 'its machine'}"
        if not address:
            raise LogsAway(f"{where} serves no logs", is_gone=True)
        query = {"task": view.id, "container": container, **wanted.to_query()}
        try:
            response = await self._agents.get(instance, PATH, query)
        except AgentAway as error:
            if instance.status is InstanceStatus.INACTIVE:
                where += " was deregistered, and"
            raise LogsAway(f"{where} does not answer at {error}") from error
        if response.status_code == httpx.codes.NOT_FOUND:
            raise LogsRemoved(f"{where} has no logs of task {view.id} any more")
        return _lines_in(response, where, address)

    async def read_ahead(
        self, state: ClusterState, cluster: str, tasks: Mapping[str, Sequence[str]], containers: Sequence[str]
    ) -> None:
        """Get the small logs of ended tasks, by instance, in one request each. ``read`` then has them."""
        limit, self._ahead = trio.CapacityLimiter(ASKED_AT_ONCE), {}

        async def ask(instance: InstanceView, container: str) -> None:
            query = {"tasks": ",".join(tasks[instance.id]), "container": container}
            with suppress(
                AgentAway, ValueError, TypeError, KeyError, AttributeError
            ):  # ``read`` will say why
                async with limit:
                    logs = (await self._agents.get(instance, PATH, query)).json()["logs"]
                pages = {task: Lines.from_map(page) for task, page in logs.items()}
                self._ahead |= {
                    (task, container): pages[task] for task in tasks[instance.id] if task in pages
                }

        async with trio.open_nursery() as nursery:
            for instance in filter(None, (state.instance(cluster, name) for name in tasks)):
                for container in containers if instance.connected and instance.record.logs else ():
                    nursery.start_soon(ask, instance, container)

    async def read_moved(
        self, cluster: str, task: str, container: str, wanted: Wanted, home: InstanceView
    ) -> Lines | None:
        """Return lines of a log that was moved to ``home``; None if it is not there. Raises ``LogsAway``."""
        where = f"the agent of container instance {home.id}"
        if not home.connected:
            raise LogsAway(f"{where} is disconnected")
        if self._silent and (why := self._silent.get((home.cluster, home.id))):
            raise LogsAway(why)
        query = {"instance": home.id, "cluster": cluster, "task": task, "container": container}
        try:
            response = await self._agents.get(home, MOVED_PATH, query | wanted.to_query())
        except AgentAway as error:
            why = f"{where} does not answer at {error}"
            if self._silent is not None:
                self._silent[home.cluster, home.id] = why
            raise LogsAway(why) from error
        if response.status_code == httpx.codes.GONE:
            return None
        return _lines_in(response, where, home.record.logs)

    async def _find_moved(self, state: ClusterState, view: TaskView, container: str, wanted: Wanted) -> Lines:
        """Ask the likeliest machine, and then all others. Any copy will do: only whole ones are served."""
        homes = homes_of(state, await resolved(self._teams()), view.cluster, view.id)
        limit = trio.CapacityLimiter(ASKED_AT_ONCE)
        pages: list[Lines] = []
        failures: list[str] = []

        async def ask(home: InstanceView, search: trio.CancelScope) -> None:
            try:
                async with limit:
                    if page := await self.read_moved(view.cluster, view.id, container, wanted, home):
                        pages.append(page)
                        search.cancel()
            except LogsAway as away:
                failures.append(str(away))

        for some in (homes[:1], homes[1:]):
            async with trio.open_nursery() as nursery:
                for home in some:
                    nursery.start_soon(ask, home, nursery.cancel_scope)
            if pages:
                return pages[0]
        machine = f"container instance {view.instance}" if view.instance else "the machine"
        left = f"{machine} of task {view.id} is not registered any more"
        if failures:  # no record says that the log did not go there
            raise ReceiverAway(f"{left}; another may have its log, but {min(failures)}")
        raise LogsRemoved(f"{left}, and no other has its log")

    async def kept(
        self,
        state: ClusterState,
        group: str = "",
        prefix: str = "",
        *,
        pushed_too: bool = False,
        answered: set[tuple[str, str]] | None = None,
    ) -> list[tuple[InstanceView, Kept]]:
        """Return the streams that agents store, wherever they are: of a group ("": of all), with names
        that begin with ``prefix``. What an agent has that is away is not among them.

        ``answered`` gets the cluster and id of each instance that listed its pushed events.
        """
        found: list[tuple[InstanceView, Kept]] = []
        limit = trio.CapacityLimiter(ASKED_AT_ONCE)
        query = {"group": group, "prefix": prefix}

        async def ask(instance: InstanceView, path: str) -> None:
            with suppress(AgentAway, ValueError, TypeError, KeyError):
                async with limit:
                    response = await self._agents.get(instance, path, {**query, "instance": instance.id})
                if response.status_code == httpx.codes.OK:
                    found.extend((instance, Kept.from_map(each)) for each in response.json()["streams"])
                    if answered is not None and path == PUSHED_PATH:
                        answered.add((instance.cluster, instance.id))

        async with trio.open_nursery() as nursery:
            for cluster in state.cluster_names():
                for instance in state.instances(cluster):
                    if instance.record.logs and not was_released(instance):
                        nursery.start_soon(ask, instance, STREAMS_PATH)
                        if pushed_too:
                            nursery.start_soon(ask, instance, PUSHED_PATH)
        teams = await resolved(self._teams())
        return sorted(_once_each(teams, found), key=lambda each: (each[1].name, each[1].ended_ms))


def _once_each(
    teams: Collection[str], listed: list[tuple[InstanceView, Kept]]
) -> list[tuple[InstanceView, Kept]]:
    """Leave out moved logs whose original or another copy is listed, and those that are out of place."""
    originals = [(instance, kept) for instance, kept in listed if not kept.cluster]
    moved = {
        (kept.cluster, kept.task, kept.container): (instance, kept)
        for instance, kept in listed
        if kept.cluster and may_hold(teams, instance.cluster, kept.cluster)
    }
    for instance, kept in originals:
        moved.pop((instance.cluster, kept.task, kept.container), None)
    return [*originals, *moved.values()]


def _lines_in(response: httpx.Response, where: str, address: str) -> Lines:
    if response.status_code != httpx.codes.OK:
        raise LogsAway(f"{where}: {response.text[:200].strip()}")
    try:
        return Lines.from_map(response.json())
    except (ValueError, TypeError, KeyError) as error:
        raise LogsAway(f"the server at {address} is not an agent") from error
