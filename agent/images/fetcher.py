"""Fetches the built images that tasks need from other agents."""

from dataclasses import field
from functools import partial
from weakref import WeakValueDictionary

import trio
from structlog.typing import FilteringBoundLogger

from agent.client.instances import registered
from agent.docker.api import DockerError
from agent.docker.failures import Failed
from agent.images.archive import ImageError
from agent.images.client import Keeper, at_agent
from agent.images.layers import Layers
from agent.images.serve import Operation
from cluster.containers.images import keepers
from journal.client import Journal
from journal.errors import JournalError
from journal.security.access import Access
from journal.util.lazy import dataclass

ASKED_AT_ONCE = 16


@dataclass
class Fetcher:
    """Of one agent."""

    layers: Layers
    journal: Journal
    cluster: str
    instance: str
    access: Access | None
    log: FilteringBoundLogger
    _turns: WeakValueDictionary[str, trio.Lock] = field(default_factory=WeakValueDictionary)

    async def fetch(self, image: str) -> None:
        """Have an image here. Raises ``Failed``, and ``DockerError`` if this machine's engine is away."""
        async with self._turns.setdefault(image, trio.Lock()):
            if await self.layers.images.has(image):
                return
            failures: list[str] = []
            try:
                others = await self._others(image)
            except JournalError as error:
                raise Failed(f"CannotPullContainerError: the journal is unavailable: {error}") from None
            while keeper := await _first_with(image, others, failures):
                try:
                    await self._download(image, keeper)
                except (ImageError, DockerError, OSError) as error:
                    failures.insert(0, f"from instance {keeper.instance}: {error}")
                else:
                    self.log.info("image.fetched", image=image, source=keeper.instance)
                    return
        why = f" ({failures[0]})" if failures else ""
        raise Failed(
            f"CannotPullContainerError: no reachable agent has the built image {image}{why};"
            " `synod apply` builds and sends it again"
        )

    async def _download(self, image: str, keeper: Keeper) -> None:
        try:
            async with keeper.transfer(Operation.GET, image) as end:
                await self.layers.receive(end, image)
        except ImageError as error:
            self.log.info("image.fetching_whole", image=image, source=keeper.instance, reason=str(error))
            await self.layers.images.add(image, partial(keeper.download, image))

    async def _others(self, image: str) -> list[Keeper]:
        instances = await registered(self.journal, self.cluster)
        instances.pop(self.instance, None)
        return [at_agent(self.access, *each) for each in keepers(image, instances.items())]


async def _first_with(image: str, others: list[Keeper], failures: list[str]) -> Keeper | None:
    """Return the first agent to answer that it has an image. Those that have answered leave ``others``."""
    having: list[Keeper] = []
    pending = iter(list(others))

    async def ask() -> None:
        for keeper in pending:
            try:
                if await keeper.has(image):
                    having.append(keeper)
                    nursery.cancel_scope.cancel()
                    return
            except ImageError as error:
                failures.append(str(error))
            others.remove(keeper)

    async with trio.open_nursery() as nursery:
        for _ in range(ASKED_AT_ONCE):
            nursery.start_soon(ask)
    return others.pop(others.index(having[0])) if having else None
