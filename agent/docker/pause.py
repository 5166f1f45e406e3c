"""A container that does nothing but hold what the containers of one task share.

Containers of a task whose ``pidMode`` or ``ipcMode`` is ``task`` join the namespaces of this one: such a
namespace ends with its first process, so that process must outlive each of them. It needs no registry: its
image is one program of some 200 bytes, made here.

It runs from before the first container of its task starts until none of them runs any more; one that is
started again has it started again. Where the engine gave it its address, it also stays while a balancer may
send there: the engine would give that address to the very next container.
"""

import io
import os
import struct
import tarfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import LocalTask
from agent.decide.network import has_own_network
from agent.decide.volumes import Unfit
from agent.docker.answers import network_interfaces
from agent.docker.api import DockerApi, DockerError, DockerRefused
from agent.docker.network import NONE
from agent.docker.spec import INSTANCE, PAUSE, TASK, pause_config, pause_name, shares

IMAGE, TAG = "synod-pause", "2"
REFERENCE, PROGRAM = f"{IMAGE}:{TAG}", "/pause"
RETRY_S = 1.0

Connect = Callable[[str, int], Awaitable[None]]
"""Gives the network of a task, by a process that is in it, its address. Raises ``OSError``."""

_ADDRESS = 0x400000
_HEADERS = 64 + 56
_DATA = struct.pack("<5Q", 1, 0, 0, 0, 1 << 14)
"""It follows the code: ``ignore``, a ``struct sigaction``, and ``term``, a signal set of SIGTERM."""
_X86_64 = bytes.fromhex(
    "b80d000000 bf11000000 488d3530000000 31d2 41ba08000000 0f05"  # rt_sigaction(SIGCHLD, &ignore, NULL, 8)
    "b80e000000 31ff 4883c620 0f05"  # rt_sigprocmask(SIG_BLOCK, &term, NULL, 8)
    "4889f7 31f6 b880000000 0f05 85c0 78f5"  # while (rt_sigtimedwait(&term, NULL, NULL, 8) < 0)
    "b83c000000 31ff 0f05"  # exit(0)
)
_ARM64 = bytes.fromhex(
    "c81080d2 200280d2 01020010 020080d2 030180d2 010000d4"  # the same four calls
    "e81080d2 000080d2 41020010 010000d4"
    "281180d2 e0010010 010080d2 010000d4 80ffffb7"
    "a80b80d2 000080d2 010000d4"
)
PROGRAMS = {"amd64": (62, _X86_64), "arm64": (183, _ARM64)}
"""By the engine's name of a machine: the number that ELF has for it, and the code. Who ignores SIGCHLD has no
zombies, and is the parent of all that lose theirs. The first process of a namespace gets SIGTERM only if
it asks for it, and a shutdown would wait for one that does not exit."""


def program(architecture: str) -> bytes:
    """Return the program, an ELF file. Raises ``Unfit`` for a machine that it is not written for."""
    if architecture not in PROGRAMS:
        raise Unfit(f"pidMode and ipcMode task are not supported on {architecture or 'this machine'}")
    machine, code = PROGRAMS[architecture]
    size = _HEADERS + len(code) + len(_DATA)
    kind = b"\x7fELF" + bytes([2, 1, 1, 0]) + bytes(8)  # 64 bits, little-endian
    executable, readable = 2, 5  # the second: and it may be run
    header = struct.pack(
        "<HHIQQQIHHHHHH", executable, machine, 1, _ADDRESS + _HEADERS, 64, 0, 0, 64, 56, 1, 0, 0, 0
    )
    segment = struct.pack("<IIQQQQQQ", 1, readable, 0, _ADDRESS, _ADDRESS, size, size, 0x10000)
    return kind + header + segment + code + _DATA


class Pauses:
    """The pause containers of one agent's tasks."""

    def __init__(
        self, api: DockerApi, instance: str, connect: Connect | None, is_reserved: Callable[[str], bool]
    ) -> None:
        """``connect``: gives a task's network its address; None: the engine does."""
        self.is_reserved = is_reserved
        self._kept: dict[str, str] = {}
        """By task that has ended: the reserved address that its pause keeps."""
        self._api = api
        self._instance = instance
        self._connect = connect
        self._locks: dict[str, trio.Lock] = {}
        """By task: who starts a container holds it, so that its pause is not let go before."""
        self._tell, self._told = trio.open_memory_channel[str](float("inf"))

    @asynccontextmanager
    async def hold(self, local: LocalTask) -> AsyncIterator[None]:
        """Have a task's pause run, and not be let go, while a container of it is made and started.

        Does nothing for a task whose containers share nothing. Raises ``Unfit``.
        """
        if not shares(local.definition):
            yield
            return
        async with self._locks.setdefault(local.id, trio.Lock()):
            name = pause_name(local.id)
            if await self._api.inspect(name) is None:
                await provide_image(self._api)
                mode = "bridge" if self._connect is None else NONE
                config = pause_config(local, self._instance, REFERENCE, mode)
                try:
                    await self._api.create(name, config)
                except DockerRefused as refused:
                    raise Unfit(f"the task's pause container: {refused}") from None
            await self._api.start(name)
            if self._connect is not None and has_own_network(local.definition):
                found = await self._api.inspect(name)
                if found is not None and found["HostConfig"]["NetworkMode"] == NONE:
                    await self._connect(local.id, int(found["State"]["Pid"]))
            yield

    def ended(self, task: str) -> None:
        """Take note that a container of a task has ended; "": that any may have."""
        if not task or task in self._locks:
            self._tell.send_nowait(task)

    async def run(self) -> None:
        """Let go of the pauses of tasks of which nothing else runs, for as long as the agent lives."""
        while True:
            task = await self._next()
            try:
                for each in [task] if task else await self._running():
                    await self._let_go(each)
            except DockerError:
                await trio.sleep(RETRY_S)
                self._tell.send_nowait(task)

    async def _next(self) -> str:
        """Wait for a task of which a container has ended, or whose address was released."""
        while True:
            for task, address in self._kept.items():
                if not self.is_reserved(address):
                    del self._kept[task]
                    return task
            with trio.move_on_after(RETRY_S if self._kept else float("inf")):
                return await self._told.receive()

    async def remove(self, local: LocalTask) -> None:
        """Remove a task's pause."""
        if shares(local.definition):
            await self._api.remove(pause_name(local.id), force=True)
            self._locks.pop(local.id, None)

    async def _running(self) -> list[str]:
        found = await self._api.containers([f"{INSTANCE}={self._instance}", PAUSE])
        return [each["Labels"][TASK] for each in found if each["State"] == "running"]

    async def _let_go(self, task: str) -> None:
        async with self._locks.setdefault(task, trio.Lock()):
            found = await self._api.containers([f"{INSTANCE}={self._instance}", f"{TASK}={task}"])
            for each in found:
                # The list may lag behind the event that told of an end.
                if PAUSE not in each["Labels"] and await self._runs(each["Id"]):
                    return
            for interface in network_interfaces(await self._api.inspect(pause_name(task)) or {}):
                if self.is_reserved(interface.private_ipv4_address):
                    self._kept[task] = interface.private_ipv4_address
                    return
            await self._api.stop(pause_name(task), 0)

    async def _runs(self, container: str) -> bool:
        found = await self._api.inspect(container)
        return found is not None and bool(found["State"]["Running"])


def open_network(pause: Mapping[str, Any]) -> int | None:
    """Return the network namespace of an inspected container, an open file; None if it is not to be seen.

    Its pid may be another process's here: the engine need not share the agent's pid namespace.
    """
    process = Path(f"/proc/{pause['State']['Pid']}")
    try:
        is_pause = pause["Id"] in (process / "cgroup").read_text()
        return os.open(process / "ns/net", os.O_RDONLY | os.O_CLOEXEC) if is_pause else None
    except FileNotFoundError, ProcessLookupError:
        return None


async def provide_image(api: DockerApi) -> None:
    """Have the image at an engine. Raises ``Unfit``."""
    if await api.image(REFERENCE) is None:
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            content = program(str((await api.version()).get("Arch", "")))
            entry = tarfile.TarInfo("pause")
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        await api.import_image(packed.getvalue(), IMAGE, TAG)
