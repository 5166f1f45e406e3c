"""Having a container's image here: when it is pulled, and one pull for all that wait."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from enum import StrEnum
from http import HTTPStatus
from pathlib import Path
from weakref import WeakValueDictionary

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.docker import pause, spec
from agent.docker.answers import digest_of
from agent.docker.api import UNPACK_S_MAX, DockerApi, DockerError, DockerRefused, DockerTimeout
from agent.docker.credentials import Credentials
from agent.docker.failures import FROM_DAEMON, Failed
from agent.docker.images import Images
from agent.docker.notes import Notes
from agent.docker.spec import Image
from agent.host.task_inputs import login_of
from agent.supervisor import write_json
from cluster.containers.images import is_built
from cluster.records import ContainerDefinition

IMAGES_PULLED_MAX = 10_000
"""Images that the behaviour ``once`` remembers; the oldest are forgotten, and pulled again."""
PAUSES_S = (1.0, 2.0, 4.0, 5.0)
"""Between the tries of a pull that fails for a reason that may pass."""
_MAY_PASS = re.compile(
    r" (?:429|50[0234]) [a-z]|toomanyrequests|timeout|\bEOF\b|connection reset|server misbehaving"
    r"|temporary failure|dial tcp \S+: connect: connection refused",
    re.IGNORECASE,
)
"""In the engine's words: it passes no status of the registry on."""


def may_pass(error: DockerError) -> bool:
    """Say whether a pull failed for the registry's or the network's state, not for the image. PURE."""
    if isinstance(error, DockerRefused):
        return error.status != HTTPStatus.NOT_FOUND and bool(_MAY_PASS.search(str(error)))
    return isinstance(error, DockerTimeout) and error.limit_s < UNPACK_S_MAX  # that is the disk


class Pull(StrEnum):
    """When an image is pulled."""

    DEFAULT = "default"
    """Each time; where that fails, the image that is there will do."""
    ALWAYS = "always"
    """Each time; where that fails, the task does."""
    ONCE = "once"
    """If this agent never pulled it before, or it is not there any more."""
    PREFER_CACHED = "prefer-cached"
    """If it is not there."""


@dataclass
class _Queue:
    """What the containers share that wait for one image."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    began_at: float = float("-inf")
    """When the latest pull that succeeded had begun (monotonic)."""
    given_up_at: float = float("-inf")
    """When a pull last used up its tries."""


@dataclass(eq=False)
class Pulls:
    """``folder`` is the agent's."""

    api: DockerApi
    folder: Path
    notes: Notes
    images: Images
    behaviour: Pull
    credentials: Credentials | None
    fetch_built: Callable[[str], Awaitable[None]] | None
    wall: Callable[[], float]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self._queues = WeakValueDictionary[str, _Queue]()
        """By image, for as long as a container waits for it."""
        self._waiting = Counter[str]()
        """By task: its containers that wait for an image."""

    def is_pulling_for(self, task: str) -> bool:
        return task in self._waiting

    async def provide(self, local: LocalTask, container: ContainerDefinition, held: AsyncExitStack) -> str:
        """Have the container's image here, by the pull behaviour, while ``held``; return what to create the
        container from. That is the digest if the task names one. Raises ``Failed``."""
        self._waiting[local.id] += 1
        try:
            return await self._provide(local, container, held)
        finally:
            self._waiting -= Counter([local.id])

    async def _provide(self, local: LocalTask, container: ContainerDefinition, held: AsyncExitStack) -> str:
        spec.check_fit(container)
        if container.image == pause.REFERENCE:  # `synod doctor` runs it, and no registry has it
            await pause.provide_image(self.api)
            return container.image
        if self.fetch_built is not None and is_built(container.image):
            self.notes.write(local.id, container.name, pullStartedAt=self.wall(), isLocalImage=True)
            await self.fetch_built(container.image)
            self.notes.write(local.id, container.name, pullStoppedAt=self.wall())
            return container.image
        tagged, digest = Image.parse(container.image), local.task.image_digests.get(container.name)
        image, asked_at = Image(tagged.name, digest) if digest else tagged, trio.current_time()
        queue, behaviour = self._queues.setdefault(str(image), _Queue()), self.behaviour
        await held.enter_async_context(self.images.needed(str(image), str(tagged)))
        if digest and behaviour is not Pull.ALWAYS and await self.api.image(str(image)) is None:
            # An image that was tagged here has its digest only under the name that it was pulled by.
            found = await self.api.image(str(tagged)) or {}
            if digest_of(tagged, found) == digest:
                await held.enter_async_context(self.images.needed(found["Id"]))
                return str(found["Id"])  # not its tag, which another pull may move
        async with queue.lock:
            if behaviour in (Pull.ONCE, Pull.PREFER_CACHED):
                was_pulled = behaviour is Pull.PREFER_CACHED or str(image) in self._pulled()
                if was_pulled and await self.api.image(str(image)) is not None:
                    return str(image)
            if queue.began_at <= asked_at:  # else it was pulled for another container while this one waited
                # One try after waiting through all of another's, or the last in line would wait for hours.
                pauses_s = () if queue.given_up_at >= asked_at else PAUSES_S
                await self._pull(local, container, image, queue, pauses_s)
        return str(image)

    async def _pull(
        self,
        local: LocalTask,
        container: ContainerDefinition,
        image: Image,
        queue: _Queue,
        pauses_s: Sequence[float],
    ) -> None:
        where = (local.id, container.name)
        self.notes.write(*where, pullStartedAt=self.wall())
        for pause_s in (*pauses_s, None):
            began_at, failed = trio.current_time(), await self._try(local, container, image)
            if failed is None or not may_pass(failed) or await self._has_stand_in(image):
                break
            if pause_s is None:
                queue.given_up_at = trio.current_time()
            else:
                self.log.warning("image.pull_retried", image=str(image), reason=str(failed))
                await trio.sleep(pause_s)
        self.notes.write(*where, pullStoppedAt=self.wall())
        if failed is None:
            queue.began_at = began_at
            self._remember_pulled(str(image))
            self.log.info("image.pulled", image=str(image))
            return
        if await self._has_stand_in(image):
            self.log.warning("image.cached_used", image=str(image), reason=str(failed))
            # Built or tagged here: no other machine could pull the digest that the engine may have for it.
            is_local = "@" not in str(image) and str(image) not in self._pulled()
            self.notes.write(*where, isLocalImage=is_local)
            return
        if isinstance(failed, DockerTimeout):
            raise Failed(f"DockerTimeoutError: Could not transition to pulled; {failed}")
        raise Failed(f"CannotPullContainerError: {FROM_DAEMON}{failed}")

    async def _try(
        self, local: LocalTask, container: ContainerDefinition, image: Image
    ) -> DockerError | None:
        try:
            auth = login_of(local, container)
            if auth is not None:
                auth["serveraddress"] = image.registry
            elif self.credentials is not None:
                auth = await self.credentials.find(image.registry)
            async with self.images.pulling(str(image)):
                await self.api.pull(image.name, image.tag, auth)
        except (DockerRefused, DockerTimeout) as error:
            return error
        return None

    async def _has_stand_in(self, image: Image) -> bool:
        return self.behaviour is not Pull.ALWAYS and await self.api.image(str(image)) is not None

    def _pulled(self) -> list[str]:
        try:
            return list(json.loads((self.folder / "docker-images.json").read_text("utf-8"))["pulled"])
        except (OSError, ValueError, KeyError):
            return []

    def _remember_pulled(self, image: str) -> None:
        pulled = [each for each in self._pulled() if each != image]
        kept = [*pulled, image][-IMAGES_PULLED_MAX:]
        write_json(str(self.folder / "docker-images.json"), {"pulled": kept})
