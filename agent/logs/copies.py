"""Copies what a container wrote at the engine into ``stdout`` and ``stderr`` of its Mesos sandbox."""

from contextlib import suppress
from pathlib import Path
from weakref import WeakValueDictionary

import msgpack
import trio

from agent.decide.model import LocalTask
from agent.docker.api import DockerApi
from agent.logs.engine import EngineLog, find_log, streams
from agent.mesos.sandbox import STREAMS, home_of
from agent.supervision.output import Copy
from journal.util.files import replacing

CURSOR = "cursor"
"""Beside the sandbox: how far the engine's log was copied."""


class Copies:
    """``folder`` is the agent's. ``bytes_max``: of each file."""

    def __init__(self, api: DockerApi, folder: Path, bytes_max: int) -> None:
        self._api, self._folder, self._bytes_max = api, folder, bytes_max
        self._locks = WeakValueDictionary[str, trio.Lock]()

    async def refresh(self, local: LocalTask) -> None:
        """Append what is new. Raises ``OSError``."""
        if local.is_process:  # its supervisor writes them
            return
        lock = self._locks.setdefault(local.id, trio.Lock())
        async with lock:
            if found := await find_log(self._api, local.id, local.containers[0].name):
                await trio.to_thread.run_sync(
                    self._copy, found[0], home_of(self._folder / "tasks" / local.id)
                )

    def _copy(self, log: EngineLog, home: Path) -> None:
        cursor = None
        with suppress(FileNotFoundError, ValueError):
            cursor = msgpack.unpackb((home / CURSOR).read_bytes())
        for pieces, reached in streams(log, cursor):
            for name, data in zip(STREAMS, pieces, strict=True):
                if data:
                    Copy(str(home / name), self._bytes_max).write(data)
            with replacing(home / CURSOR) as file:
                file.write(msgpack.packb(reached))
