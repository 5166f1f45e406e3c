"""Has the engine delete what containers wrote as other users, for an agent that is not root.

An archive that is unpacked in a container replaces a directory with a file of the same name. That container
is never started, so this needs no image from a registry.
"""

import tarfile
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path

from structlog.typing import FilteringBoundLogger

from agent.decide.volumes import Unfit
from agent.docker import pause
from agent.docker.api import DockerApi, DockerError

_INSIDE = "/trash"


async def replace_with_file(
    api: DockerApi, instance: str, log: FilteringBoundLogger, directory: Path
) -> None:
    """Leave an empty file in a directory's place, or log why not."""
    name = f"synod-trash-{instance}"
    mount = {"Type": "bind", "Source": str(directory.parent.resolve()), "Target": _INSIDE}
    config = {
        "Image": f"{pause.IMAGE}:{pause.TAG}",
        "Entrypoint": ["/pause"],
        "HostConfig": {"NetworkMode": "none", "Mounts": [mount]},
    }

    async def archive() -> AsyncGenerator[bytes]:
        yield tarfile.TarInfo(directory.name).tobuf() + bytes(2 * tarfile.BLOCKSIZE)

    try:
        await pause.provide_image(api)
        await api.remove(name, force=True)  # a killed agent may have left it
        try:
            async with aclosing(archive()) as tar:
                await api.write_archive(await api.create(name, config), _INSIDE, tar)
        finally:
            await api.remove(name, force=True)
    except (DockerError, Unfit) as error:
        log.warning("trash.not_deleted", directory=str(directory), reason=str(error))
