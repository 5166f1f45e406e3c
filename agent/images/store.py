"""The built images in this machine's engine."""

import shutil
import tempfile
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from pathlib import Path
from urllib.parse import quote

import trio

from agent.docker.api import DockerApi, DockerRefused
from agent.images.archive import ImageError, Parts, checked, parts_of
from agent.volumes.store import Send
from cluster.containers.images import is_built

BUILDS_KEPT = 5
"""Of one service, for rollbacks, beside those that containers use."""
FREE_BYTES_MIN = 256 << 20
"""What receiving an image leaves free of the agent's disk."""


def outdated(tagged_at: Mapping[str, float], used: Collection[str]) -> list[str]:
    """Return the images that are not used, and not among the latest of their service. PURE."""
    builds = defaultdict(list)
    for image in sorted(tagged_at, key=lambda image: -tagged_at[image]):
        builds[image.partition(":")[0]].append(image)
    return [image for images in builds.values() for image in images[BUILDS_KEPT:] if image not in used]


class ImageStore:
    """``folder`` is the agent's. Methods raise ``DockerError``."""

    def __init__(self, api: DockerApi, folder: Path) -> None:
        self._api, self._folder = api, folder
        self._renewals = folder / "renewed-images"
        """An empty file for each: the containerd store does not note when a tag is given again."""

    async def has(self, image: str) -> bool:
        return await self._api.image(image) is not None

    async def renew(self, image: str) -> bool:
        """Have an image count as the latest of its service; return whether it is here."""
        if is_here := await self.has(image):
            await self._api.tag_image(image, *image.split(":"))
            with suppress(OSError):  # on a full disk, the engine's time has to do
                self._renewals.mkdir(exist_ok=True)
                self._renewal(image).touch()
        return is_here

    async def export(self, image: str, send: Send) -> None:
        await self._api.save_image(image, send)

    @asynccontextmanager
    async def spooled(self, download: Callable[[Send], Awaitable[None]]) -> AsyncIterator[Parts]:
        """Enter with the parts of what ``download`` sends. Also raises ``ImageError`` and ``OSError``."""
        with tempfile.TemporaryFile(dir=self._folder) as file:

            def write(piece: bytes) -> None:
                if shutil.disk_usage(self._folder).free < FREE_BYTES_MIN:
                    raise ImageError(f"the agent's disk has less than {FREE_BYTES_MIN >> 20} MiB free")
                file.write(piece)

            await download(lambda piece: trio.to_thread.run_sync(write, piece))
            yield await trio.to_thread.run_sync(parts_of, file)

    async def add(self, image: str, download: Callable[[Send], Awaitable[None]]) -> None:
        """Load what ``download`` sends, which `docker save` wrote. Raises the same."""
        async with self.spooled(download) as parts:
            await self.load(image, parts)

    async def load(self, image: str, parts: Parts) -> None:
        """Give parts to the engine, if they are that image. Raises the same."""
        archive = checked(parts, image)
        first = await trio.to_thread.run_sync(next, archive, b"")

        async def pieces() -> AsyncIterator[bytes]:
            yield first
            while piece := await trio.to_thread.run_sync(next, archive, b""):
                yield piece

        await self._api.load_image(pieces())
        if not await self.renew(image):
            raise ImageError("the engine did not load it")

    async def collect(self) -> None:
        """Remove the images that are outdated."""
        tags = {tag: it["Id"] for it in await self._api.images() for tag in it.get("RepoTags") or ()}
        tagged_at = {}
        for image in filter(is_built, tags):
            about = await self._api.image(image) or {}
            with suppress(KeyError, TypeError, ValueError):  # an image without that time stays
                tagged_at[image] = datetime.fromisoformat(about["Metadata"]["LastTagTime"]).timestamp()
                with suppress(OSError):
                    tagged_at[image] = max(tagged_at[image], self._renewal(image).stat().st_mtime)
        if outdated(tagged_at, ()):
            used = {container["ImageID"] for container in await self._api.containers([])}
            for image in outdated(tagged_at, {tag for tag in tags if tags[tag] in used}):
                with suppress(DockerRefused):
                    await self._api.remove_image(image)
                    with suppress(OSError):
                        self._renewal(image).unlink()

    def _renewal(self, image: str) -> Path:
        return self._renewals / quote(image, safe="")
