"""Docker containers not managed by Synod: finds those that write a task's data, and Compose's projects.

Functions raise ``DockerError``.
"""

from collections.abc import Callable, Collection, Container, Iterable, Mapping
from typing import Any

import trio

from agent.decide.model import LocalTask
from agent.decide.outsiders import shared_with, written_by
from agent.decide.volumes import Unfit
from agent.docker import spec
from agent.docker.answers import UNNAMED_VOLUME, data_directory, digest_of
from agent.docker.api import DockerApi
from agent.docker.storage import has_containerd_store
from cluster.records.pins import COMPOSE_PROJECT, SHARES_DATA
from cluster.records.volumes import ComposeContainer

OF_PROJECTS = "com.docker.compose.oneoff=False"
"""A container inherits the project's label from an image that Compose has built, but not this one."""
SERVICE = "com.docker.compose.service"
LOOK_S = 1.0
STOP_S_DEFAULT = 10
REPORTED_MAX = 300
_IDLE = ("created", "exited", "dead")


async def wait_for_writers(
    api: DockerApi, local: LocalTask, container: str, tell: Callable[[str], None]
) -> None:
    """Return when nothing from outside writes to a container's data. ``tell`` hears why not, and then ""."""
    written, told = written_by(local, container), ""
    try:
        while written and (why := await writer_of(api, written)):
            if why != told:
                tell(told := why)
            await trio.sleep(LOOK_S)
    finally:
        if told:
            tell("")


async def writer_of(
    api: DockerApi, written: set[str], but: Container[str] = (), directories: Collection[str] = ()
) -> str:
    """Return what a task with this data would wait for; "" if nothing. ``but``: ids."""
    for outsider, data in await _writers(api, written, directories):
        if outsider["Id"] not in but:
            name = _name(outsider)
            waits = f"waits for container {name}, which is not Synod's and writes to {data}"
            if COMPOSE_PROJECT in (outsider.get("Labels") or {}):
                return f"{waits}: remove it, or replace its project with `synod apply --take-over`"
            stop = f"`docker update --restart no {name}; docker stop {name}`"
            return f"{waits}: {stop}, or label either {SHARES_DATA}"
    return ""


async def writer_names(api: DockerApi, written: set[str], directories: Collection[str]) -> list[str]:
    return [_name(outsider) for outsider, _ in await _writers(api, written, directories)]


async def holders_of(api: DockerApi, volume: str) -> list[str]:
    """Return those that keep the engine from deleting a volume."""
    return sorted(map(_name, _outside(await api.containers_with_volume(volume))))


async def _writers(
    api: DockerApi, written: set[str], directories: Collection[str]
) -> list[tuple[dict[str, Any], str]]:
    """Return each with what it writes to. See ``shared_with``."""
    volumes = [await api.volume(data) or {} for data in sorted(written) if not data.startswith("/")]
    directories = [*directories, *filter(None, map(data_directory, volumes))]
    if directories or any(data.startswith("/") for data in written):
        listed = await api.containers([])  # the engine cannot filter by a bind's source
    else:
        listed = [
            container for name in sorted(written) for container in await api.containers_with_volume(name)
        ]
    return [
        (outsider, data)
        for outsider in _outside(listed)
        if (data := shared_with(written, outsider, directories)) and await _is_live(api, outsider)
    ]


async def _is_live(api: DockerApi, listed: Mapping[str, Any]) -> bool:
    """One that was stopped starts again with its engine, if it has ``restart: always``."""
    if listed["State"] != "exited":
        return listed["State"] not in _IDLE
    inspected = await api.inspect(listed["Id"])
    return (
        inspected is not None and (inspected["HostConfig"].get("RestartPolicy") or {}).get("Name") == "always"
    )


async def compose_containers(api: DockerApi) -> tuple[ComposeContainer, ...]:
    """Return those of Docker Compose's projects. If there are too many, those that run."""
    listed = sorted(
        _outside(await api.containers([OF_PROJECTS])), key=lambda it: (it["State"] in _IDLE, it["Id"])
    )
    del listed[REPORTED_MAX:]
    images = await _images(api, {container["ImageID"] for container in listed})
    return tuple([await _described(api, container, images[container["ImageID"]]) for container in listed])


async def _images(api: DockerApi, ids: Collection[str]) -> dict[str, Mapping[str, Any]]:
    """Return images by id; an empty one if it is gone.

    With containerd's store, an image is missing for a moment while a pull moves its tag. A takeover without
    its digest would run the newer image on the old data.
    """
    images = {image_id: await api.image(image_id) for image_id in ids}
    if None in images.values():
        await trio.sleep(LOOK_S)
    return {image_id: image or await api.image(image_id) or {} for image_id, image in images.items()}


async def _described(
    api: DockerApi, listed: Mapping[str, Any], cached: Mapping[str, Any]
) -> ComposeContainer:
    # The list has an id in place of a tag that has moved.
    image = ((await api.inspect(listed["Id"]) or {}).get("Config") or {}).get("Image") or ""
    try:
        digest = digest_of(spec.Image.parse(image), cached)
        if cached and not digest and has_containerd_store(await api.info()):
            digest = cached["Id"]  # there it loses its digests with its tag, but its id is one
    except Unfit:
        digest = ""
    unnamed = (it for it in listed.get("Mounts") or () if UNNAMED_VOLUME.fullmatch(it.get("Name") or ""))
    return ComposeContainer(
        id=listed["Id"],
        name=_name(listed),
        project=listed["Labels"].get(COMPOSE_PROJECT, ""),
        service=listed["Labels"].get(SERVICE, ""),
        is_running=listed["State"] not in _IDLE,
        image=image,
        image_digest=digest,
        anonymous_volumes={mount["Destination"]: mount["Name"] for mount in unnamed},
    )


async def stop_for_good(api: DockerApi, ids: Iterable[str]) -> None:
    """Stop those of Compose's containers. They stay, with their volumes, as the way back."""
    for listed in _outside(await api.containers([OF_PROJECTS])):
        if listed["Id"] in ids and (inspected := await api.inspect(listed["Id"])):
            await api.update(listed["Id"], {"RestartPolicy": {"Name": "no"}})
            await api.stop(listed["Id"], max(inspected["Config"].get("StopTimeout") or 0, STOP_S_DEFAULT))


def _outside(listed: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    return [container for container in listed if spec.INSTANCE not in (container.get("Labels") or {})]


def _name(listed: Mapping[str, Any]) -> str:
    return str((listed.get("Names") or [listed["Id"][:12]])[0].lstrip("/"))
