"""Passes built images through the agents' store, so that only the layers which a machine lacks are sent.

The engine keeps an image. The store caches each service's last one, apart from all other services: whoever
may deploy one must not get the layers of another by naming their digests.
"""

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from weakref import WeakValueDictionary

import trio

from agent.images.archive import IMAGE_BYTES_MAX, ImageError, Parts, check_layers
from agent.images.store import ImageStore
from agent.store import transfer
from agent.store.bundles import Bundles
from agent.store.manifest import Entry, Manifest
from agent.store.request import IMAGES, Name


class Layers:
    """Of one agent. Methods raise what ``ImageStore`` and ``agent.store.transfer`` do."""

    def __init__(self, images: ImageStore, bundles: Bundles) -> None:
        self.images, self._bundles, self._blobs = images, bundles, bundles.blobs
        self._turns: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    async def receive(self, end: transfer.End, image: str) -> None:
        """Load the image that the other end sends, if it is that image."""
        service = _service(image)
        with ExitStack() as held:
            arriving = partial(self._arriving, image, held)
            manifest = await transfer.receive(end, arriving, partial(self._blobs.add, service))
            paths = (self._blobs.path(service, entry) for entry in manifest.entries)
            config, *layers = (held.enter_context(path.open("rb")) for path in paths)
            try:
                await self.images.load(image, Parts(config, layers))
            except ImageError:  # a layer that was cached may be damaged
                held.close()
                await self._drop(image)
                raise

    async def send(self, end: transfer.End, image: str) -> None:
        with ExitStack() as held:
            async with self._turns.setdefault(image, trio.Lock()):  # the engine packs it once for all who ask
                manifest = await self._cached(image, held) or await self._from_engine(image, held)
            await transfer.send(end, manifest, partial(self._blobs.copy, _service(image)))

    async def _cached(self, image: str, held: ExitStack) -> Manifest | None:
        for name in [it for it in self._bundles.used_at if it.key == IMAGES + image.encode()]:
            held.enter_context(self._bundles.using(name))
            if manifest := await trio.to_thread.run_sync(self._bundles.whole, name):
                return manifest
        return None

    async def _from_engine(self, image: str, held: ExitStack) -> Manifest:
        async with self.images.spooled(partial(self.images.export, image)) as parts:
            manifest = await trio.to_thread.run_sync(parts.manifest)
            async with self._arriving(image, held, manifest) as missing:
                for entry in missing:
                    await trio.to_thread.run_sync(
                        self._blobs.add, _service(image), [entry], parts.open(entry)
                    )
        return manifest

    @asynccontextmanager
    async def _arriving(self, image: str, held: ExitStack, manifest: Manifest) -> AsyncIterator[list[Entry]]:
        entries = manifest.entries
        check_layers(len(entries) - 1)
        if not entries or not all(entry.is_file for entry in entries):
            raise ImageError("expected its configuration and its layers")
        if sum(entry.size for entry in entries) > IMAGE_BYTES_MAX:
            raise ImageError(f"it is larger than {IMAGE_BYTES_MAX >> 30} GiB")
        name = Name(IMAGES + image.encode(), _service(image), manifest.digest)
        held.enter_context(self._bundles.using(name))
        async with self._bundles.arriving(name, manifest, is_kept=False) as missing:
            await self._drop(image)
            yield missing

    async def _drop(self, image: str) -> None:
        """Delete those of its service that are not in use."""
        used_at = self._bundles.used_at
        await self._bundles.drop({name: at for name, at in used_at.items() if name.team == _service(image)})


def _service(image: str) -> str:
    """It stands in for a team in the store. No team has a name with a slash."""
    return image.partition(":")[0]
