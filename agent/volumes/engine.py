"""Pinned volumes at a Docker engine.

An agent that runs as root beside the engine copies a volume's directory itself. Otherwise a container does
(``agent.volumes.helper``), so owners are always the ones that containers see.

A volume's labels say which cluster it belongs to. Docker cannot label one that exists, so such a one is
claimed by an empty volume beside it: of two agents that create that, the first one's labels stay.
"""

import hashlib
import os
import socket
import uuid
from collections.abc import Collection, Iterator, Mapping, Set
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.docker import outsiders, spec
from agent.docker.answers import UNNAMED_VOLUME, data_directory
from agent.docker.api import DockerApi, DockerError, DockerRefused
from agent.volumes import archive, helper, tree
from agent.volumes.mounts import ID_CHARACTERS, id_at, mount_points
from agent.volumes.store import Export, Found, Receive, Send, StoreUnavailable, VolumeError, flush
from cluster.records import DockerVolume

CLUSTER, ID = spec.LABEL + "cluster", spec.LABEL + "volume-id"
CLAIMS = spec.LABEL + "claims"


class EngineStore:
    """See ``Store``. ``cluster``: agents of other clusters may use the same engine."""

    def __init__(self, api: DockerApi, cluster: str, instance: str) -> None:
        self._api = api
        self._cluster = cluster
        self._instance = instance

    async def survey(self) -> tuple[str, dict[str, Found]]:
        with _as_volume_error():
            info, listed = await self._api.info(), await self._api.volumes()
        # Machines that were cloned from one image have the same engine id.
        store = hashlib.sha256(repr([info.get(key) for key in ("ID", "Name", "DockerRootDir")]).encode())
        try:
            return store.hexdigest()[:32], await trio.to_thread.run_sync(self._named, listed)
        except OSError as error:
            raise VolumeError(str(error)) from None

    def _named(self, listed: list[dict[str, Any]]) -> dict[str, Found]:
        by_name, points, found = {each["Name"]: each for each in listed}, mount_points(), {}
        for name, volume in by_name.items():
            labels = _labels(volume)
            if UNNAMED_VOLUME.fullmatch(name) or CLAIMS in labels:
                continue
            owner = {**_labels(by_name.get(_claim(name), {})), **labels}.get(CLUSTER)
            portable = volume.get("Driver") == "local" and not volume.get("Options")
            own_id = labels.get(ID, "")[:ID_CHARACTERS]
            found[name] = Found(
                # A driver mounts and unmounts the data by itself.
                id=id_at(own_id, Path(volume["Mountpoint"]), points) if portable else own_id,
                labels=labels,
                foreign=spec.TASK in labels or owner not in (None, self._cluster),
                is_claimed=owner == self._cluster,
                portable=portable,
                directory=volume["Mountpoint"] if portable else "",
            )
        return found

    async def create(self, name: str, configuration: DockerVolume, runtime: str = "") -> None:
        body = {
            "Name": name,
            "Driver": configuration.driver or "local",
            "DriverOpts": dict(configuration.driver_opts),
            "Labels": {**configuration.labels, CLUSTER: self._cluster, ID: uuid.uuid4().hex},
        }
        with _as_volume_error():
            await self._api.create_volume(body)

    async def claim(self, names: Set[str]) -> None:
        with _as_volume_error():
            listed = {each["Name"]: _labels(each) for each in await self._api.volumes()}
            for name in sorted(names & listed.keys()):
                if CLUSTER in listed[name] or spec.TASK in listed[name] or _claim(name) in listed:
                    continue
                users = await self._api.containers_with_volume(name)
                if all(_labels(each).get(spec.INSTANCE, self._instance) == self._instance for each in users):
                    labels = {CLUSTER: self._cluster, CLAIMS: name}
                    await self._api.create_volume({"Name": _claim(name), "Labels": labels})

    async def ignore(self, name: str, is_ignored: bool) -> None:
        await trio.lowlevel.checkpoint()  # only an agent with both runtimes has another place for the name

    async def refusal(self, name: str, local: LocalTask) -> str:
        await trio.lowlevel.checkpoint()
        return ""

    async def directory(self, name: str) -> str:
        """Return where the engine keeps a volume's data; "" if a driver mounts it, or it does not exist."""
        with _as_volume_error():
            return data_directory(await self._api.volume(name) or {})

    async def users(self, name: str) -> list[str]:
        with _as_volume_error():
            mounting = await self._api.containers_with_volume(name)
            writers = await outsiders.writer_names(self._api, {name}, ())
        running = (container for container in mounting if container["State"] not in _IDLE)
        names = {*writers, *(container["Names"][0].lstrip("/") for container in running)}
        return sorted(names - {helper.name_of(name)})

    async def writers_into(self, directories: Collection[str]) -> list[str]:
        """Return the containers from outside Synod that write to a volume which is not the engine's."""
        with _as_volume_error():
            return await outsiders.writer_names(self._api, set(), directories)

    async def holders(self, name: str) -> set[str]:
        with _as_volume_error():
            found = await self._api.containers_with_volume(name)
        return {_labels(each).get(spec.TASK, "") for each in found} - {""}

    async def of_task(self, task: str, name: str) -> Export | None:
        volume = spec.volume_name(task, name)
        with _as_volume_error():
            return partial(self.export, volume) if await self._api.volume(volume) else None

    async def export(self, name: str, send: Send, *, top_only: bool = False) -> None:
        with _as_volume_error():
            if data := await self._own_path(name):
                await archive.pack(data, send, top_only=top_only)
            else:
                await helper.run(self._api, name, tree.PACK_TOP if top_only else tree.PACK, send=send)

    async def fill(self, name: str, receive: Receive) -> None:
        with _as_volume_error():
            if data := await self._own_path(name):
                await archive.unpack(data, receive)
            else:
                await helper.run(self._api, name, tree.UNPACK, receive=receive)
            volume = await self._api.volume(name) or {}
        await flush(volume.get("Mountpoint", ""))

    async def remove(self, name: str) -> None:
        with _as_volume_error():
            await self._api.remove(helper.name_of(name), force=True)
            await self._api.remove_volume(name)
            await self._api.remove_volume(_claim(name))

    async def _own_path(self, name: str) -> Path | None:
        """Return a volume's directory, if the agent sees it as root in a container does."""
        if (volume := await self._api.volume(name)) is None:  # mounting would create it
            raise VolumeError("it does not exist")
        directory = data_directory(volume)
        if os.geteuid() != 0 or not os.access(directory, os.W_OK):
            return None
        info = await self._api.info()
        is_remapped = not {"name=userns", "name=rootless"}.isdisjoint(info.get("SecurityOptions") or ())
        return Path(directory) if info.get("Name") == socket.gethostname() and not is_remapped else None


_IDLE = ("created", "exited", "dead")


def _labels(volume: Mapping[str, Any]) -> Mapping[str, str]:
    return volume.get("Labels") or {}


def _claim(name: str) -> str:
    return f"synod-claim-{hashlib.sha256(name.encode()).hexdigest()[:32]}"


@contextmanager
def _as_volume_error() -> Iterator[None]:
    try:
        yield
    except (DockerRefused, Unfit) as error:
        raise VolumeError(f"Docker: {error}") from None
    except DockerError as error:
        raise StoreUnavailable(str(error)) from None
