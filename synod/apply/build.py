"""Builds images with the `docker` command, and sends them to agents (``cluster.containers.images``).

The command, not the engine's API: it knows .dockerignore, BuildKit, the user's logins and DOCKER_HOST.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

import trio

from agent.images.archive import PIECE_BYTES, ImageError, Parts, parts_of
from agent.images.client import Keeper
from agent.images.serve import Operation
from agent.store import transfer
from agent.store.manifest import Entry, Manifest
from agent.volumes.archive import piped
from agent.volumes.store import Send
from cluster.containers.images import BUILT, COPIES, built_name, content_digest
from journal.util.text import printable
from synod.compose.builds import Build

CALL_S_MAX = 60.0

Announce = Callable[[str, tuple[int, int] | None], None]
"""Gets an instance, with the bytes that it is sent and those of the image. None: it is sent in one piece."""


def no_engine() -> str:
    """Return why this machine cannot build images; empty if it can."""
    if shutil.which("docker") is None:
        return "the docker command is not installed"
    try:
        _docker("version")
    except ImageError as error:
        return str(error)
    return ""


def build_image(project: str, build: Build) -> str:
    """Build an image, with its progress on standard error; return its name. Raises ``ImageError``."""
    own = f"{BUILT}building:{uuid.uuid4().hex}"  # another build may move Compose's tag at any time
    try:
        done = subprocess.run(
            ["docker", "build", f"--tag={own}", f"--tag={build.tag}", *build.options, "--", build.context],
            input=build.dockerfile.encode(),
            stdout=sys.__stderr__,
            env={**os.environ, **build.secrets, "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"},
            check=False,
        )
    except (OSError, ValueError) as error:
        raise ImageError(f"cannot run docker build: {error}") from None
    if done.returncode:
        raise ImageError(f"docker build failed with exit code {done.returncode}")
    [about] = json.loads(_docker("image", "inspect", own))
    platform, layers = f"{about['Os']}/{about['Architecture']}", about["RootFS"].get("Layers") or []
    image = built_name(project, build.service, content_digest(platform, layers, about.get("Config") or {}))
    _docker("tag", own, image)
    _docker("rmi", own)
    return image


def _docker(*arguments: str) -> str:
    try:
        done = subprocess.run(
            ["docker", *arguments], capture_output=True, text=True, timeout=CALL_S_MAX, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ImageError(f"docker {arguments[0]} failed: {error}") from None
    if done.returncode:
        raise ImageError(printable(done.stderr.strip().partition("\n")[0]) or f"docker {arguments[0]} failed")
    return done.stdout


async def send_image(image: str, keepers: Sequence[Keeper], announce: Announce) -> list[str]:
    """Have the first agents that take an image keep it. Return the failures, if there are too few copies.

    Raises ``ImageError`` if there is none.
    """
    copies, failures = 0, []
    with ExitStack() as files:
        upload = _Upload(image, files, announce)
        for keeper in keepers:
            try:
                if not await keeper.has(image, renew=True):
                    await upload.send_to(keeper)
            except ImageError as error:
                failures.append(str(error))
            else:
                copies += 1
            if copies == COPIES:
                return []
    if not copies:
        raise ImageError(f"no agent took the image: {failures[0]}")
    return failures


class _Upload:
    """Of one image."""

    def __init__(self, image: str, files: ExitStack, announce: Announce) -> None:
        self._image, self._files, self._announce = image, files, announce
        self._saved: tuple[Parts, Manifest] | None = None

    async def send_to(self, keeper: Keeper) -> None:
        """Send the layers that an agent lacks; failing that, the whole image."""
        image = self._image
        try:
            parts, manifest = self._saved = self._saved or await self._save()

            def announce(missing: Sequence[Entry]) -> None:
                sent, whole = (sum(entry.size for entry in some) for some in (missing, manifest.blobs))
                self._announce(keeper.instance, (sent, whole))

            async with keeper.transfer(Operation.PUT, image) as end:
                await transfer.send(end, manifest, parts.copy, announce)
        except ImageError, OSError:  # or there is no room for a temporary file
            self._announce(keeper.instance, None)
            await piped(partial(_save, image), partial(keeper.upload, image))

    async def _save(self) -> tuple[Parts, Manifest]:
        with ExitStack() as files:
            file = files.enter_context(tempfile.TemporaryFile())

            async def write(piece: bytes) -> None:
                await trio.lowlevel.checkpoint()
                file.write(piece)

            await _save(self._image, write)
            saved = (parts := parts_of(file)), parts.manifest()
            self._files.push(files.pop_all())
        return saved


async def _save(image: str, send: Send) -> None:
    process = await trio.lowlevel.open_process(["docker", "save", image], stdout=subprocess.PIPE)
    assert process.stdout is not None
    try:
        while piece := await process.stdout.receive_some(PIECE_BYTES):
            await send(bytes(piece))
        if await process.wait():
            raise ImageError(f"docker save failed with exit code {process.returncode}")
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.stdout.aclose()
            await process.wait()
