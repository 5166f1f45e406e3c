"""Restrictions that a confined agent adds to ``cluster.containers.confinement`` at container creation."""

from collections.abc import Mapping
from typing import Any

from agent.decide.volumes import Unfit
from agent.docker.api import DockerApi


async def confined(config: Mapping[str, Any], api: DockerApi) -> dict[str, Any]:
    """Return the body of a create call without setuid programs and device files.

    Raises ``Unfit`` for a volume that exists already and may lead to the host, whatever its name.
    """
    host = config["HostConfig"]
    for bind in host["Binds"]:
        name = bind.partition(":")[0]
        if name.startswith("/"):  # the agent's own directory: a definition's host paths were refused
            continue
        volume = await api.volume(name)
        if volume is not None and (volume.get("Driver") != "local" or volume.get("Options")):
            raise Unfit(
                f"the task is confined, so this instance refuses volume {name}, which exists with a driver or"
                " driver options"
            )
    limits = {"SecurityOpt": ["no-new-privileges"], "CapDrop": [*host.get("CapDrop", ()), "MKNOD"]}
    return {**config, "HostConfig": {**host, **limits}}
