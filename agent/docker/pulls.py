"""Image pulls: the pull policy, and one shared pull for all containers that wait for an image."""

import json
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import field
from enum import StrEnum
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import trio
from structlog.typing import FilteringBoundLogger

from agent.decide.model import LocalTask
from agent.docker import pause, spec
from agent.docker.answers import digest_of
from agent.docker.api import UNPACK_S_MAX, DockerApi, DockerError, DockerRefused, DockerTimeout, Progress
from agent.docker.bridges import tenant_of
from agent.docker.credentials import Credentials
from agent.docker.failures import FROM_DAEMON, Failed
from agent.docker.images import Images
from agent.docker.notes import Notes
from agent.docker.private_images import PrivateImages
from agent.docker.spec import Image
from agent.host.task_inputs import login_of
from agent.supervision.state import write_json
from agent.task_hooks import Link
from cluster.containers.images import is_built
from cluster.records import ContainerDefinition
from journal.util.lazy import dataclass

IMAGES_PULLED_MAX = 10_000
"""Images that the behaviour ``once`` remembers; the oldest are forgotten, and pulled again."""
FIRST_SHOWN_S, SHOWN_S = 2.0, 10.0
"""When a pull's progress is first reported, and how often then: each report is a write to the journal."""
PAUSES_S = (1.0, 2.0, 4.0, 5.0)
"""Between the tries of a pull that fails for a reason that may pass."""
_MAY_PASS = re.compile(
    r" (?:429|50[0234]) [a-z]|toomanyrequests|timeout|\bEOF\b|connection reset|server misbehaving"
    r"|temporary failure|dial tcp \S+: connect: connection refused",
    re.IGNORECASE,
)
"""In the engine's words: it passes no status of the registry on."""
_NO_REPOSITORY = "repository does not exist"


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
    watchers: list[Callable[[str], None]] = field(default_factory=list)
    """They hear of its progress."""


class _Wanted(NamedTuple):
    """One container's image."""

    local: LocalTask
    container: ContainerDefinition
    behaviour: Pull
    note: Callable[..., object]
    """Takes what ``Notes.write`` does."""
    show: Callable[[str], None]


@dataclass(eq=False)
class Pulls:
    """``folder`` is the agent's."""

    api: DockerApi
    folder: Path
    notes: Notes
    images: Images
    behaviour: Pull
    credentials: Credentials | None
    link: Link
    wall: Callable[[], float]
    log: FilteringBoundLogger

    def __post_init__(self) -> None:
        self._queues = WeakValueDictionary[str, _Queue]()
        """By image, for as long as a container waits for it."""
        self._waiting = Counter[str]()
        """By task: its containers that wait for an image."""
        self._private = PrivateImages(self.folder)

    def is_pulling_for(self, task: str) -> bool:
        return task in self._waiting

    async def provide(self, local: LocalTask, container: ContainerDefinition, held: AsyncExitStack) -> str:
        """Have the container's image here, by the pull behaviour, while ``held``; return what to create the
        container from. That is the digest if the task names one. Raises ``Failed``."""
        note, show = (
            partial(self.notes.write, local.id, container.name),
            partial(self.link.show_wait, local.id),
        )
        self._waiting[local.id] += 1
        try:
            behaviour = Pull.ALWAYS if container.always_pulls else self.behaviour
            image = await self._provide_permitted(_Wanted(local, container, behaviour, note, show), held)
            return await self._lasting_name(image, held)
        finally:
            self._waiting -= Counter([local.id])
            show("")

    async def _lasting_name(self, image: str, held: AsyncExitStack) -> str:
        """With containerd's image store, a digest that was not pulled itself resolves only through a tag.

        Another pull may move that before the container is created, so return the id.
        """
        _, _, digest = image.partition("@")
        cached = await self.api.image(image) if digest else None
        if cached and cached["Id"] == digest and not any("@" in tag for tag in cached.get("RepoTags") or ()):
            await held.enter_async_context(self.images.needed(digest))
            return digest
        return image

    async def prepare(
        self,
        local: LocalTask,
        container: ContainerDefinition,
        held: AsyncExitStack,
        show: Callable[[str], None],
        must_pull: bool,
    ) -> str:
        """The same for a task that is yet to be placed. Return the digest; "" if it has none."""
        notes: dict[str, Any] = {}
        must_pull = must_pull and container.name not in local.task.image_digests
        behaviour = Pull.ALWAYS if must_pull else self.behaviour
        image = await self._provide_permitted(_Wanted(local, container, behaviour, notes.update, show), held)
        is_pinned = "@" not in container.image and container.extra.get("versionConsistency") != "disabled"
        if notes.get("isLocalImage") or not is_pinned:
            return ""
        known = local.task.image_digests.get(container.name)
        return known or digest_of(Image.parse(container.image), await self.api.image(image) or {})

    async def _provide_permitted(self, wanted: _Wanted, held: AsyncExitStack) -> str:
        """Provide the image. A tenant gets one that took another's login only if it can pull that itself."""
        image = await self._provide(wanted, held)
        cached = await self.api.image(image) if wanted.local.task.confined else None
        if cached and not self._private.admits(cached["Id"], tenant_of(wanted.local)):
            await self._pull(wanted._replace(behaviour=Pull.ALWAYS), Image.parse(image), _Queue(), PAUSES_S)
        return image

    async def _provide(self, wanted: _Wanted, held: AsyncExitStack) -> str:
        local, container, behaviour, note, show = wanted
        spec.check_fit(container)
        if container.image == pause.REFERENCE:  # `synod doctor` runs it, and no registry has it
            await pause.provide_image(self.api)
            return container.image
        if self.link.fetch_built is not None and is_built(container.image):
            note(pullStartedAt=self.wall(), isLocalImage=True)
            await self.link.fetch_built(container.image)
            note(pullStoppedAt=self.wall())
            return container.image
        tagged, digest = Image.parse(container.image), local.task.image_digests.get(container.name)
        image, asked_at = Image(tagged.name, digest) if digest else tagged, trio.current_time()
        queue = self._queues.setdefault(str(image), _Queue())
        # With `--pull always`, a tenant gets no image without the registry's consent.
        must_ask = local.task.confined and self.behaviour is Pull.ALWAYS
        never_pulls = container.options.never_pulls and not must_ask
        await held.enter_async_context(self.images.needed(str(image), str(tagged)))
        if (
            digest
            and (never_pulls or behaviour is not Pull.ALWAYS)
            and await self.api.image(str(image)) is None
        ):
            # An image that was tagged here has its digest only under the name that it was pulled by.
            found = await self.api.image(str(tagged)) or {}
            if digest_of(tagged, found) == digest:
                await held.enter_async_context(self.images.needed(found["Id"]))
                return str(found["Id"])  # not its tag, which another pull may move
        if never_pulls:
            if await self.api.image(str(image)) is None:
                if digest and await self._hold_untagged(digest, held):
                    note(isLocalImage=not self.images.has_pulled(digest))
                    return digest
                raise Failed(
                    f"CannotPullContainerError: {image} is not on this machine, and pull_policy is never"
                )
            # Each machine may have a build of its own.
            note(isLocalImage=not digest or await self._may_be_built_here(wanted))
            return str(image)
        queue.watchers.append(show)
        try:
            await self._pull_in_turn(wanted, image, queue, asked_at)
        except Failed as failed:
            if not digest or behaviour is Pull.ALWAYS or not await self._hold_untagged(digest, held):
                raise
            self.log.warning("image.cached_used", image=str(image), reason=str(failed))
            note(isLocalImage=_NO_REPOSITORY in str(failed) and not self.images.has_pulled(digest))
            return digest
        finally:
            queue.watchers.remove(show)
        return str(image)

    async def _hold_untagged(self, digest: str, held: AsyncExitStack) -> bool:
        """With containerd's image store, an image whose tag has moved is found only by its id: the digest."""
        await held.enter_async_context(self.images.needed(digest))
        cached = await self.api.image(digest)
        return cached is not None and cached["Id"] == digest and not cached.get("RepoTags")

    async def _pull_in_turn(self, wanted: _Wanted, image: Image, queue: _Queue, asked_at: float) -> None:
        behaviour = wanted.behaviour
        async with queue.lock:
            if behaviour in (Pull.ONCE, Pull.PREFER_CACHED):
                was_pulled = behaviour is Pull.PREFER_CACHED or str(image) in self._pulled()
                if was_pulled and (cached := await self.api.image(str(image))) is not None:
                    if self._is_of_unknown_origin(image, cached):
                        wanted.note(isLocalImage=True)
                    return
            if queue.began_at <= asked_at:  # else it was pulled for another container while this one waited
                # One try after waiting through all of another's, or the last in line would wait for hours.
                pauses_s = () if queue.given_up_at >= asked_at else PAUSES_S
                await self._pull(wanted, image, queue, pauses_s)

    async def _pull(self, wanted: _Wanted, image: Image, queue: _Queue, pauses_s: Sequence[float]) -> None:
        wanted.note(pullStartedAt=self.wall())
        for pause_s in (*pauses_s, None):
            began_at, failed = trio.current_time(), await self._try(wanted, image, queue)
            if failed is None or not may_pass(failed) or await self._has_stand_in(wanted, image):
                break
            if pause_s is None:
                queue.given_up_at = trio.current_time()
            else:
                self.log.warning("image.pull_retried", image=str(image), reason=str(failed))
                await trio.sleep(pause_s)
        wanted.note(pullStoppedAt=self.wall())
        if failed is None:
            queue.began_at = began_at
            self._remember_pulled(str(image))
            self.log.info("image.pulled", image=str(image))
            return
        if await self._has_stand_in(wanted, image):
            self.log.warning("image.cached_used", image=str(image), reason=str(failed))
            # Built or tagged here: no other machine could pull the digest that the engine may have for it.
            is_local = "@" not in str(image) or (
                _NO_REPOSITORY in str(failed) and await self._may_be_built_here(wanted)
            )
            wanted.note(isLocalImage=is_local and str(image) not in self._pulled())
            return
        if isinstance(failed, DockerTimeout):
            raise Failed(f"DockerTimeoutError: Could not transition to pulled; {failed}")
        raise Failed(f"CannotPullContainerError: {FROM_DAEMON}{failed}")

    async def _try(self, wanted: _Wanted, image: Image, queue: _Queue) -> DockerError | None:
        due_at = trio.current_time() + FIRST_SHOWN_S

        def show(progress: Progress) -> None:
            nonlocal due_at
            if trio.current_time() >= due_at:
                due_at = trio.current_time() + SHOWN_S
                for watcher in queue.watchers:
                    watcher(f"pulling {wanted.container.image}: {progress}")

        try:
            auth, is_secret = await self._login(wanted, image)
            async with self.images.pulling(str(image)):
                await self.api.pull(image.name, image.tag, auth, show)
        except (DockerRefused, DockerTimeout) as error:
            return error
        if pulled := await self.api.image(str(image)):
            self._private.note_pull(pulled["Id"], tenant_of(wanted.local), took_secret=is_secret)
        return None

    async def _login(self, wanted: _Wanted, image: Image) -> tuple[dict[str, str] | None, bool]:
        """Return the container's own credentials, or else the machine's, or else the cluster's; and whether
        they are a secret. The machine's are none, since every task here pulls with them."""
        login = login_of(wanted.local, wanted.container)
        if login is None and self.credentials and (of_machine := await self.credentials.find(image.registry)):
            return of_machine, False
        if login is None and self.link.cluster_login is not None:
            login = await self.link.cluster_login(wanted.local, wanted.container.image)
        return login and {**login, "serveraddress": image.registry}, login is not None

    async def _may_be_built_here(self, wanted: _Wanted) -> bool:
        """With containerd's image store, a pinned digest proves no pull: every image has its id as one."""
        tagged = await self.api.image(wanted.container.image)
        return tagged is not None and tagged["Id"] == wanted.local.task.image_digests.get(
            wanted.container.name
        )

    def _is_of_unknown_origin(self, image: Image, cached: Mapping[str, Any]) -> bool:
        """With that store, an image that this agent did not pull may have a digest that no registry has."""
        has_id_as_digest = "@" not in str(image) and digest_of(image, cached) == cached["Id"]
        return has_id_as_digest and not self.images.has_pulled(cached["Id"])

    async def _has_stand_in(self, wanted: _Wanted, image: Image) -> bool:
        return wanted.behaviour is not Pull.ALWAYS and await self.api.image(str(image)) is not None

    def _pulled(self) -> list[str]:
        try:
            return list(json.loads((self.folder / "docker-images.json").read_text("utf-8"))["pulled"])
        except OSError, ValueError, KeyError:
            return []

    def _remember_pulled(self, image: str) -> None:
        pulled = [each for each in self._pulled() if each != image]
        kept = [*pulled, image][-IMAGES_PULLED_MAX:]
        write_json(str(self.folder / "docker-images.json"), {"pulled": kept})
