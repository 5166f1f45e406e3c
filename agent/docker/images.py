"""Removes images that this agent pulled and that nothing uses any more.

An image is the agent's if one of its pulls brought it to the engine; ``docker-pulled.json`` lists those by
id. What was there before, what the operator has since tagged, and the parent of another image are never
removed. Neither is an image that any container uses, a stopped one or somebody else's. No removal is forced.
"""

import json
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import trio
from structlog.typing import FilteringBoundLogger

from agent.docker.api import BAD_REQUEST, DockerApi, DockerError, DockerRefused
from agent.docker.storage import layers_directory
from agent.repeat import repeat
from agent.supervision.state import write_json
from journal.model.clocks import is_future
from journal.program.clock import Clock
from journal.util.lazy import dataclass

LEDGER = "docker-pulled.json"
KEEP_S_DEFAULT = 7 * 24 * 3600.0
DISK_PERCENT_DEFAULT = 85
COLLECT_S = 60.0
UNUSED_S_MIN = 120.0
"""Even on a full disk an image stays this long: another agent at the engine may be about to use it."""
NOTE_USE_S = 600.0
"""How often the use of an image is written down."""


@dataclass(frozen=True, slots=True)
class ImageLimits:
    keep_s: float = KEEP_S_DEFAULT
    """How long an unused image is kept; 0: however long."""
    disk_percent: int = DISK_PERCENT_DEFAULT
    """Above this use of the engine's disk, unused images go earlier; 100: never."""


class Pulled(NamedTuple):
    tags: Sequence[str]
    """Those that the agent's pulls gave it."""
    used_at: float


def removable(pulled: Mapping[str, Pulled], images: Sequence[Mapping[str, Any]], used: set[str]) -> list[str]:
    """Return the ids of the images that may be removed, least recently used first. PURE."""
    parents = {image.get("ParentId") for image in images}
    found = [
        image["Id"]
        for image in images
        if image["Id"] in pulled and image["Id"] not in used and image["Id"] not in parents
        # With containerd's image store, a digest that was pulled is among the tags.
        if {tag for tag in _names(image, "RepoTags") if "@" not in tag} <= set(pulled[image["Id"]].tags)
    ]
    return sorted(found, key=lambda image_id: pulled[image_id].used_at)


def _names(image: Mapping[str, Any], field: str) -> list[str]:
    return [name for name in image.get(field) or () if not name.startswith("<none>")]


def _short(name: str) -> str:
    """Return a name as the engine lists it."""
    return name.removeprefix("index.").removeprefix("docker.io/").removeprefix("library/")


class Images:
    """The images of one agent. ``folder`` is the agent's."""

    def __init__(
        self, api: DockerApi, folder: Path, *, wall: Callable[[], float], log: FilteringBoundLogger
    ) -> None:
        self._api = api
        self._path = folder / LEDGER
        self._wall = wall
        self._log = log
        self._lock = trio.Lock()
        self._needed = Counter[str]()
        self._under_way = set[str]()
        self._pulled: dict[str, Pulled] = {}
        self._begun: dict[str, dict[str, list[str]]] = {}
        """Pulls whose outcome is not noted yet, by name: the tags of the images before them, by id."""
        with suppress(OSError, ValueError, TypeError, KeyError, AttributeError):  # what is not listed stays
            ledger = json.loads(self._path.read_text("utf-8"))
            self._pulled = {
                key: Pulled(list(tags), float(at)) for key, (tags, at) in ledger["images"].items()
            }
            self._begun = {name: dict(before) for name, before in ledger.get("begun", {}).items()}

    def has_pulled(self, image_id: str) -> bool:
        return image_id in self._pulled

    @asynccontextmanager
    async def needed(self, *names: str) -> AsyncIterator[None]:
        """Keep the images of these names while a container is on its way to being created."""
        self._needed.update(names)
        try:
            async with self._lock:  # a removal that is under way ends first
                pass
            yield
        finally:
            self._needed -= Counter(names)

    @asynccontextmanager
    async def pulling(self, name: str) -> AsyncIterator[None]:
        """Note the image that a pull within this block brings, unless it was here and not the agent's.

        The pull is noted first: the engine may finish it although this agent dies or gives up.
        """
        self._under_way.add(name)
        try:
            await self._settle(name)
            self._begun[name] = {each["Id"]: _names(each, "RepoTags") for each in await self._api.images()}
            self._save()
            try:
                yield
            except DockerRefused:
                self._begun.pop(name, None)
                self._save()
                raise
            await self._settle(name)
        finally:
            self._under_way.discard(name)

    async def _settle(self, name: str) -> None:
        """Note what the last pull of a name has brought."""
        before = self._begun.get(name)
        if before is None:
            return
        image = await self._named(name)
        if self._begun.get(name) is not before:
            return  # it was settled meanwhile
        known = self._pulled.get(image["Id"]) if image else None
        # One that was built here has no digest.
        if image and (known is not None or (image["Id"] not in before and _names(image, "RepoDigests"))):
            tags = {tag for tag in _names(image, "RepoTags") if _short(tag) == _short(name)}
            added = tags - set(before.get(image["Id"], ()))
            self._pulled[image["Id"]] = Pulled(sorted({*added, *(known.tags if known else ())}), self._wall())
        del self._begun[name]
        self._save()

    async def _named(self, name: str) -> dict[str, Any] | None:
        """Return the image of a name that a task has given, which may be malformed."""
        try:
            return await self._api.image(name)
        except DockerRefused as refused:
            if refused.status != BAD_REQUEST:
                raise
        return None

    async def run(self, limits: ImageLimits, clock: Clock) -> None:
        """Collect until cancelled, by the checked time instead of the machine's."""
        self._wall = clock.now
        await clock.certain.wait()
        log = partial(self._log.warning, "images.not_collected")
        await repeat(partial(self.collect, limits), COLLECT_S, (DockerError, OSError), log)

    async def collect(self, limits: ImageLimits, is_short: Callable[[], bool] = lambda: False) -> None:
        """Remove what is too old, and more while the disk is too full, or short. Raises ``DockerError``."""
        for name in list(self._begun):
            if name not in self._under_way:
                await self._settle(name)
        if not self._pulled:
            return
        root = layers_directory(await self._api.info())

        def is_full() -> bool:
            return limits.disk_percent < 100 and (is_short() or _percent_used(root) > limits.disk_percent)

        before, refused = dict(self._pulled), set[str]()
        try:
            while await self._remove_one(limits, is_full, refused):
                pass
        finally:
            if self._pulled != before:
                self._save()

    async def _remove_one(self, limits: ImageLimits, is_full: Callable[[], bool], refused: set[str]) -> bool:
        """Remove the least recently used image if it is due; say whether to look for another."""
        async with self._lock:
            now, known = self._wall(), set(self._pulled)
            used = {found["Id"] for name in list(self._needed) if (found := await self._named(name))}
            used.update(container["ImageID"] for container in await self._api.containers([]))
            images = {image["Id"]: image for image in await self._api.images()}
            for image_id in known - images.keys():
                del self._pulled[image_id]
            for image_id, (_, used_at) in self._pulled.items():
                if (image_id in used and now >= used_at) or is_future(used_at - NOTE_USE_S, now):
                    # Noted ahead: so it is not written every round, and never counts as too old.
                    self._pulled[image_id] = self._pulled[image_id]._replace(used_at=now + NOTE_USE_S)
            for image_id in removable(self._pulled, list(images.values()), used | refused)[:1]:
                unused_s = now - self._pulled[image_id].used_at
                is_old = 0 < limits.keep_s <= unused_s
                if is_old or (unused_s >= UNUSED_S_MIN and is_full()):
                    await self._remove(images[image_id], "unused" if is_old else "disk pressure")
                    refused.add(image_id)  # if it is still there, it is not tried again in this round
                    return True
        return False

    async def _remove(self, image: Mapping[str, Any], why: str) -> None:
        """Remove an image name by name: by its id alone that would have to be forced."""
        names = [*_names(image, "RepoTags"), *_names(image, "RepoDigests")]
        try:
            for name in (*names, image["Id"]):
                found = await self._api.image(name)
                if found is not None and found["Id"] == image["Id"]:  # a tag may have moved
                    await self._api.remove_image(name)
        except DockerRefused as error:
            self._log.warning("image.not_removed", image=(*names, image["Id"])[0], reason=str(error))
        else:
            self._log.info("image.removed", image=(*names, image["Id"])[0], why=why)

    def _save(self) -> None:
        write_json(str(self._path), {"images": self._pulled, "begun": self._begun})


def _percent_used(root: str) -> float:
    """Return how full the engine's disk is; 0 if it cannot be seen from here."""
    try:
        usage = shutil.disk_usage(root)
    except OSError:
        return 0.0
    return 100 * usage.used / max(usage.used + usage.free, 1)
