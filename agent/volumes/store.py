"""The interface of the stores that hold the data of pinned volumes."""

import ctypes
import os
from collections.abc import Awaitable, Callable, Mapping, Set
from dataclasses import field
from typing import Protocol

import trio

from agent.decide.model import LocalTask
from cluster.records import DockerVolume
from journal.util.lazy import dataclass

Send = Callable[[bytes], Awaitable[None]]
Receive = Callable[[], Awaitable[bytes]]
"""Returns the next piece of a stream, and b"" at its end."""
Export = Callable[[Send], Awaitable[None]]


class VolumeError(Exception):
    """What was asked of a volume was not done; the text says why."""


class StoreUnavailable(VolumeError):
    """The store cannot be reached at present. ``at_hand``: its volumes that can be mounted all the same."""

    def __init__(self, why: str, at_hand: Mapping[str, Found] | None = None) -> None:
        super().__init__(why)
        self.at_hand = at_hand or {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A volume in a store."""

    id: str = ""
    """See ``VolumeCopy``."""
    labels: Mapping[str, str] = field(default_factory=dict)
    foreign: bool = False
    """It belongs to another cluster, or to one task."""
    is_claimed: bool = True
    """It is known to be this cluster's: an agent of the cluster created or claimed it."""
    portable: bool = True
    """Its data is the store's own, not that of a driver or a device."""
    store: str = ""
    """See ``VolumeCopy``."""
    directory: str = field(default="", compare=False)
    """Where its data is, if the store has it itself. The agent may be unable to open it."""


class Store(Protocol):
    """Every method may raise ``VolumeError``. Streams are those of ``agent.volumes.archive``."""

    async def survey(self) -> tuple[str, dict[str, Found]]:
        """Return what identifies this store, and its named volumes."""
        ...

    async def create(self, name: str, configuration: DockerVolume, runtime: str = "") -> None:
        """Create an empty volume, with an id of its own. ``runtime``: of the task that it is for."""
        ...

    async def refusal(self, name: str, local: LocalTask) -> str:
        """Return why a task cannot mount a volume that is there; "" if it can."""
        ...

    async def claim(self, names: Set[str]) -> None:
        """Make these volumes the cluster's own, if they are no cluster's and no other instance uses them."""
        ...

    async def ignore(self, name: str, is_ignored: bool) -> None:
        """Have a Docker volume that is not the cluster's count as absent, durably; or count again."""
        ...

    async def users(self, name: str) -> list[str]:
        """Return the running containers that mount a volume, whoever started them, as far as it knows.

        Those from outside Synod also count if they write to it by its path, or would after a reboot.
        """
        ...

    async def holders(self, name: str) -> set[str]:
        """Return the tasks whose containers refer to a volume, whether or not they run."""
        ...

    async def of_task(self, task: str, name: str) -> Export | None:
        """Return what exports a task-scoped volume; None if there is none."""
        ...

    async def export(self, name: str, send: Send, *, top_only: bool = False) -> None:
        """Send a volume's content; with ``top_only``, only its own directory's entry."""
        ...

    async def fill(self, name: str, receive: Receive) -> None:
        """Unpack a stream into an empty volume. When this returns, it is on the disk."""
        ...

    async def remove(self, name: str) -> None:
        """Delete a volume and its data. Idempotent."""
        ...


async def flush(path: str) -> None:
    """Write to the disk what the file system of ``path`` has in memory. Raises ``VolumeError``."""

    def run() -> None:
        try:
            handle = os.open(path, os.O_RDONLY)
        except OSError:  # an agent that is not root cannot open Docker's directories
            os.sync()
            return
        try:
            if ctypes.CDLL(None, use_errno=True).syncfs(handle):
                raise VolumeError(f"cannot sync {path}: {os.strerror(ctypes.get_errno())}")
        finally:
            os.close(handle)

    await trio.to_thread.run_sync(run)
