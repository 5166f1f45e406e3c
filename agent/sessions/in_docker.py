"""Runs the command of an exec session in a Docker container."""

import signal
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import httpcore
import trio

from agent.docker.api import DockerApi, DockerError, DockerRefused, Frames, NetworkStream
from agent.docker.attached import claim
from agent.docker.notes import Notes
from agent.docker.spec import container_name
from agent.host.folder import container_folder
from agent.sessions.command import NOT_CREATED, CannotRun, Command, Say, Start, Wanted
from agent.sessions.frames import DATA_MAX, Kind
from agent.sessions.processes import POLL_S, end_session, members, signal_process
from cluster.containers.runtimes import ATTACH_LABEL
from journal.util.lazy import dataclass

END_S_MAX = 15.0
CREATED_S_MAX = 5.0


def in_containers(api: DockerApi, agent_folder: Path | None = None) -> Start:
    """Return what runs commands in the containers of an engine. Attaching takes their agent's directory."""

    @asynccontextmanager
    async def start(wanted: Wanted) -> AsyncIterator[Command]:
        try:
            async with (run if wanted.command else attach)(wanted) as command:
                try:
                    yield command
                finally:
                    if not command.has_ended:
                        await command.end()
        except DockerRefused as refused:
            raise CannotRun(f"container {wanted.container} of task {wanted.task}: {refused}") from refused
        except DockerError as error:
            raise CannotRun(str(error)) from error

    @asynccontextmanager
    async def attach(wanted: Wanted) -> AsyncIterator[_InContainer]:
        if agent_folder is None:
            raise CannotRun("containers cannot be attached to here")
        found = await _created(api, agent_folder, wanted)
        refusal = CannotRun(f"container {wanted.container} of task {wanted.task} does not wait for its user")
        if ATTACH_LABEL not in found["Config"]["Labels"]:
            raise refusal
        async with api.attach(found["Id"]) as stream:
            try:
                if not claim(container_folder(agent_folder, wanted.task, wanted.container)):
                    raise refusal
            except OSError as error:
                raise CannotRun(f"cannot attach to task {wanted.task}: {error}") from error
            yield _Attached(
                api, found["Id"], stream, found["Config"]["Tty"], size=(wanted.rows, wanted.columns)
            )

    @asynccontextmanager
    async def run(wanted: Wanted) -> AsyncIterator[_InContainer]:
        config = {
            "AttachStdin": True,
            "AttachStdout": True,
            "AttachStderr": True,
            "Tty": wanted.has_terminal,
            "Cmd": list(wanted.command),
            "Env": [f"TERM={wanted.term}"] if wanted.has_terminal and wanted.term else [],
        }
        if hook := wanted.hook:
            config |= {"User": hook.user, "Privileged": bool(hook.privileged)}
            config |= {"WorkingDir": hook.working_directory, "Env": list(hook.environment)}
        if wanted.has_terminal and wanted.rows and wanted.columns:
            config["ConsoleSize"] = [wanted.rows, wanted.columns]  # engines before 23 are told afterwards
        exec_id = await api.exec_create(container_name(wanted.task, wanted.container), config)
        async with api.exec_attach(exec_id, tty=wanted.has_terminal) as stream:
            command = _InContainer(api, exec_id, stream, wanted.has_terminal)
            await command.resize(wanted.rows, wanted.columns)
            yield command

    return start


async def _created(api: DockerApi, agent_folder: Path, wanted: Wanted) -> dict[str, Any]:
    """Return a container once it exists. Its user asks again if its image takes long."""
    notes = Notes(agent_folder, time.time)
    with trio.move_on_after(CREATED_S_MAX):
        while "refused" not in notes.read(wanted.task, wanted.container):
            if found := await api.inspect(container_name(wanted.task, wanted.container)):
                return found
            await trio.sleep(POLL_S)
    raise CannotRun(f"container {wanted.container} of task {wanted.task} {NOT_CREATED}")


@dataclass
class _InContainer:
    """See ``Command``."""

    api: DockerApi
    id: str
    stream: NetworkStream
    has_terminal: bool
    container: str = ""
    has_ended: bool = False

    async def run(self, say: Say) -> int:
        frames = Frames()
        while data := await self._read():
            if self.has_terminal:
                await say(Kind.OUTPUT, data)
                continue
            for output in frames.feed(data):
                for start in range(0, len(output.data), DATA_MAX):
                    piece = output.data[start : start + DATA_MAX]
                    await say(Kind.ERRORS if output.is_error else Kind.OUTPUT, piece)
        return await self._exit_code()

    async def _exit_code(self) -> int:
        with trio.move_on_after(END_S_MAX):
            while (state := await self.api.exec_inspect(self.id))["Running"]:  # noqa: ASYNC110
                await trio.sleep(POLL_S)
            self.has_ended = True
            if state["ExitCode"] is not None:
                return int(state["ExitCode"])
        return 255  # its output was cut off, as ssh would say

    async def _read(self) -> bytes:
        try:
            return await self.stream.read(DATA_MAX)
        except httpcore.NetworkError as error:
            raise CannotRun(f"the Docker engine closed the connection: {error}") from error

    async def hear(self, data: bytes) -> None:
        with suppress(httpcore.NetworkError, OSError):  # it reads no more
            if data:
                await self.stream.write(data)
            else:
                self.stream.get_extra_info("socket").shutdown(socket.SHUT_WR)

    async def resize(self, rows: int, columns: int) -> None:
        if self.has_terminal and rows and columns:
            with suppress(DockerError):  # it has ended, or the engine; a size is nothing to fail for
                await self.api.exec_resize(self.id, rows, columns)

    async def interrupt(self) -> None:
        try:
            session = 0 if self.has_terminal else await self._session()
        except DockerError:
            return  # the user will try again, or go
        if session:
            for pid in filter(self._is_there, await trio.to_thread.run_sync(members, session)):
                signal_process(pid, signal.SIGINT)

    async def end(self) -> None:
        """End all that is left of it. The engine has no call for that: so its machine must be this one."""
        with trio.move_on_after(END_S_MAX, shield=True):
            if session := await self._session():
                await end_session(session, self._is_there)

    async def _session(self) -> int:
        """Return its first process, whose number its session has; 0 where it has ended, or is not here."""
        while True:
            found = await self.api.exec_inspect(self.id)
            if found["Pid"] or found["ExitCode"] is not None:
                break
            await trio.sleep(POLL_S)  # it is being started, and counts as running already
        self.container = found["ContainerID"]
        pid = int(found["Pid"] or 0)
        return pid if found["Running"] and self._is_there(pid) else 0

    def _is_there(self, pid: int) -> bool:
        """Whether a process of this machine is in the container, and not one of that number elsewhere."""
        try:
            return self.container in Path(f"/proc/{pid}/cgroup").read_text("utf-8", "replace")
        except OSError:
            return False


@dataclass
class _Attached(_InContainer):
    """A container's own command. ``id`` is the container's."""

    size: tuple[int, int] = (0, 0)

    async def run(self, say: Say) -> int:
        if self.has_terminal:  # the engine sets a size only once it runs
            with trio.move_on_after(CREATED_S_MAX), suppress(DockerError):
                while _is_unstarted(await self.api.inspect(self.id)):  # noqa: ASYNC110
                    await trio.sleep(POLL_S)
            await self.resize(*self.size)
        return await super().run(say)

    async def _exit_code(self) -> int:
        code = await self.api.wait(self.id, END_S_MAX)
        self.has_ended = True
        return code

    async def resize(self, rows: int, columns: int) -> None:
        self.size = rows, columns
        if self.has_terminal and rows and columns:
            with suppress(DockerError):
                await self.api.resize(self.id, rows, columns)

    async def interrupt(self) -> None:
        with suppress(DockerError):
            await self.api.kill(self.id, "SIGINT")

    async def end(self) -> None:
        with trio.move_on_after(END_S_MAX, shield=True), suppress(DockerError):
            while _is_unstarted(await self.api.inspect(self.id)):  # noqa: ASYNC110
                await trio.sleep(POLL_S)  # it was allowed to start
            await self.api.kill(self.id, "SIGKILL")


def _is_unstarted(found: dict[str, Any] | None) -> bool:
    return found is not None and found["State"]["Status"] == "created" and not found["State"]["Error"]
