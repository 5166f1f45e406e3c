"""Copies a Docker volume that the agent cannot open, by running ``agent.volumes.tree`` in a container.

The engine's own archive calls drop ACLs and most extended attributes. The container needs no image from a
registry and no path of the agent's machine: it is sent a copy of this Python (``agent.mesos.kit``).
"""

import io
import json
import socket
import tarfile
import tempfile
from collections.abc import AsyncIterator
from contextlib import suppress

import httpcore
import trio

from agent.docker import pause
from agent.docker.api import CALL_S_MAX, DockerApi, DockerError, Frames, NetworkStream
from agent.mesos import fetching
from agent.volumes import tree
from agent.volumes.store import Receive, Send, VolumeError
from journal.program.process import leaves

INSIDE = "/.synod"
READ_BYTES = 1 << 20
ERROR_BYTES_MAX = 1000


def name_of(volume: str) -> str:
    return f"synod-volume-{volume}"


async def run(
    api: DockerApi, volume: str, action: str, *, receive: Receive | None = None, send: Send | None = None
) -> None:
    """Run ``tree.main`` on a volume. Raises ``VolumeError``, ``DockerError`` and ``Unfit``."""
    await api.remove(name_of(volume), force=True)  # a killed agent may have left it
    await pause.provide_image(api)
    command, kit = await _build_kit()
    mount = {"Type": "volume", "Source": volume, "Target": f"/{tree.TOP}", "VolumeOptions": {"NoCopy": True}}
    config = {
        "Image": pause.REFERENCE,
        "Entrypoint": [*command, action],
        "OpenStdin": True,
        "StdinOnce": True,
        "HostConfig": {
            "NetworkMode": "none",
            "Mounts": [mount | {"ReadOnly": action != tree.UNPACK}],
            "CapAdd": ["SYS_ADMIN"],  # without it, the attributes ``trusted.*`` are not even listed
            "LogConfig": {"Type": "none"},
        },
    }
    try:
        await _run_in(api, await api.create(name_of(volume), config), kit, receive, send)
    finally:
        with trio.move_on_after(CALL_S_MAX, shield=True), suppress(DockerError):
            await api.remove(name_of(volume), force=True)


async def _build_kit() -> tuple[list[str], bytes]:
    """Return the command that runs ``tree.main``, and the archive of what it needs."""

    def archive_of(directory: str) -> bytes:
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
            tar.add(directory, f"{INSIDE}/kit", filter=lambda entry: entry.replace(uid=0, gid=0, deep=False))
        return packed.getvalue()

    try:
        with tempfile.TemporaryDirectory(prefix="synod-kit-") as directory:
            command = [*fetching.script("kit"), directory, INSIDE, tree.__name__]
            done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
            if done.returncode:
                raise OSError(_last_line(done.stderr))
            return json.loads(done.stdout), await trio.to_thread.run_sync(archive_of, directory)
    except OSError as error:
        raise VolumeError(f"the program that copies it cannot be prepared: {error}") from None


async def _run_in(
    api: DockerApi, container: str, kit: bytes, receive: Receive | None, send: Send | None
) -> None:
    async def whole_kit() -> AsyncIterator[bytes]:
        yield kit

    await api.write_archive(container, "/", whole_kit())
    async with api.attach(container) as stream:
        await api.start(container)
        try:
            async with trio.open_nursery() as nursery:
                if receive is not None:
                    nursery.start_soon(_write, stream, receive)
                errors = await _read(stream, send)
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise leaves(group)[0] from None
    if code := await api.wait(container, CALL_S_MAX):
        raise VolumeError(_last_line(errors) or f"the container that copies it exited with {code}")


async def _write(stream: NetworkStream, receive: Receive) -> None:
    with suppress(httpcore.NetworkError, OSError):  # the program has failed, and its output says why
        while piece := await receive():
            await stream.write(piece)
        stream.get_extra_info("socket").shutdown(socket.SHUT_WR)


async def _read(stream: NetworkStream, send: Send | None) -> bytes:
    """Pass on the container's output, and return the end of its errors."""
    frames, errors = Frames(), b""
    try:
        while data := await stream.read(READ_BYTES):
            outputs = frames.feed(data)
            errors = (errors + b"".join(it.data for it in outputs if it.is_error))[-ERROR_BYTES_MAX:]
            if send is not None:
                await send(b"".join(it.data for it in outputs if not it.is_error))
    except httpcore.NetworkError as error:
        raise VolumeError(_last_line(errors) or f"Docker closed the connection: {error}") from None
    return errors


def _last_line(output: bytes) -> str:
    return output.decode(errors="replace").strip().rpartition("\n")[2][:ERROR_BYTES_MAX]
