"""Stopping and removing an agent's containers without the agent."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import trio

from agent.docker import spec
from agent.docker.api import DockerApi, DockerAway, DockerRefused
from agent.docker.bridges import CLUSTER
from agent.supervision.boot_notes import note_stop


def _note(folder: Path, labels: Mapping[str, str]) -> bool:
    return note_stop(f"{folder}/tasks/{labels.get(spec.TASK, '')}/{labels.get(spec.CONTAINER, '')}")


def note_all(socket: Path, instance: str, folder: Path) -> None:
    """Note that the running containers of an agent are about to be stopped. ``folder`` is the agent's."""

    async def note() -> None:
        async with DockerApi(socket) as api:
            for each in await api.containers([f"{spec.INSTANCE}={instance}"]):
                if each["State"] == "running" and spec.PAUSE not in each["Labels"]:
                    _note(folder, each["Labels"])

    with suppress(DockerAway):
        trio.run(note)


def stop_all(socket: Path, instance: str, patience_s: float, folder: Path | None = None) -> int:
    """Stop every container of an agent that does not run itself; return how many ran.

    They stay where they are: the agent's next life reports how they ended. An engine that is away
    runs nothing that could be stopped. ``folder``: the agent's, where each stop is noted first.
    """

    async def kill(api: DockerApi, container: str) -> None:
        with suppress(DockerRefused):  # it has ended meanwhile
            await api.kill(container, "SIGKILL")

    async def stop() -> int:
        async with DockerApi(socket) as api:
            found = await api.containers([f"{spec.INSTANCE}={instance}"])
            running = [each for each in found if each["State"] == "running"]
            pauses = [each["Id"] for each in running if spec.PAUSE in each["Labels"]]
            async with trio.open_nursery() as nursery:
                for each in running:
                    if each["Id"] in pauses:
                        continue
                    if folder is None or _note(folder, each["Labels"]):
                        nursery.start_soon(api.stop, each["Id"], patience_s)
                    else:  # an exit with 0 would pass for its success
                        nursery.start_soon(kill, api, each["Id"])
            for pause in pauses:  # what is in its namespace would be killed with it
                await api.stop(pause, 0)
            return len(running) - len(pauses)

    try:
        return trio.run(stop)
    except DockerAway:
        return 0


def remove_all(socket: Path, instance: str, cluster: str = "") -> None:
    """Remove every container and network of an agent that will never run again. Named volumes stay.

    So do the networks that it shares with other agents of its ``cluster``, if they are in use.
    """

    async def remove() -> None:
        async with DockerApi(socket) as api:
            for each in await api.containers([f"{spec.INSTANCE}={instance}"]):
                await api.remove(each["Id"], force=True)
            own = await api.networks([f"{spec.INSTANCE}={instance}"])
            shared = await api.networks([f"{CLUSTER}={cluster}"]) if cluster else []
            for network in (*own, *(each for each in shared if spec.INSTANCE not in each["Labels"])):
                if not await api.is_network_used(network["Name"]):
                    await api.remove_network(network["Id"])

    trio.run(remove)
