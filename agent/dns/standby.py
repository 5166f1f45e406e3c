"""The agent's side of ``stand_in``: takes over from the previous stand-in, and keeps its own up to date."""

import os
import socket
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import trio

from agent.dns.handover import QUIT, SERVING, SOCKET, address_of, send_sockets
from agent.dns.updates import Change, Setting, pack
from cluster import keys
from journal.commits import Commit
from journal.types import Revision
from journal.util.lazy import dataclass

LOG = "dns.log"
"""In the agent's directory: a stand-in's standard error."""
POLL_S = 1.0
"""Names are sent as they change; the ``Setting`` is compared this often."""
SEND_S_MAX = 60.0
"""A stand-in that reads nothing for this long is replaced."""


class Predecessor:
    """The connection to the stand-in of an earlier agent; None if there was none."""

    def __init__(self, connection: socket.socket | None) -> None:
        self._connection = connection

    async def exited(self) -> None:
        if self._connection is not None:
            await trio.lowlevel.wait_readable(self._connection)

    def relieve(self) -> None:
        """Have it stop answering, for as long as this agent runs."""
        self._send(SERVING)

    def dismiss(self) -> None:
        self._send(QUIT)
        self.close()

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _send(self, request: bytes) -> None:
        if self._connection is not None:
            with suppress(OSError):  # it has exited
                self._connection.send(request)


@dataclass(eq=False)
class Standby:
    """``records`` returns all below ``names/``; ``note`` has to hear of each change to them."""

    folder: Path
    sockets: Sequence[trio.socket.SocketType]
    predecessor: Predecessor
    setting: Callable[[], Setting]
    records: Callable[[], Mapping[bytes, tuple[bytes, Revision]]]

    def __post_init__(self) -> None:
        self._changed: set[bytes] | None = None
        """Keys that the stand-in lacks; None: all."""
        self._due = trio.Event()

    def note(self, commit: Commit | None) -> None:
        """Take in a commit; None: all records were replaced."""
        if commit is None:
            self._changed = None
        elif self._changed is not None:
            self._changed.update(it.key for it in commit.changes if it.key.startswith(keys.NAMES))
        self.wake()

    def wake(self) -> None:
        self._due.set()

    async def keep(self) -> None:
        """Have a stand-in from the first task on, until cancelled. Raises ``OSError`` when it is lost."""
        self._changed = None
        while not self.setting().has_tasks:  # an agent without tasks spares the memory
            self.predecessor.dismiss()
            await self._wait()
        staged = self.folder / f"{SOCKET}.new"
        try:
            with self._spawn(staged) as connection:
                stream = trio.SocketStream(connection)
                sent = await self._send(stream, None)
                # It now gets the whole update whatever becomes of this process, so it can take over.
                staged.replace(self.folder / SOCKET)
                self.predecessor.dismiss()
                while True:
                    await self._wait()
                    if connection.is_readable():  # it writes nothing
                        raise OSError(f"it has exited: see {self.folder / LOG}")
                    sent = await self._send(stream, sent)
        except trio.BrokenResourceError:
            raise OSError(f"it has exited: see {self.folder / LOG}") from None
        except trio.TooSlowError:
            raise OSError(f"it has read nothing for {SEND_S_MAX:g} s") from None
        finally:
            if not self.setting().has_tasks:  # the last one may have stopped since the last update
                with suppress(OSError):
                    (self.folder / SOCKET).unlink()

    async def _wait(self) -> None:
        with trio.move_on_after(POLL_S):
            await self._due.wait()
        self._due = trio.Event()

    async def _send(self, stream: trio.SocketStream, sent: Setting | None) -> Setting:
        setting, records, changed = self.setting(), self.records(), self._changed
        if changed is None or changed or setting != sent:
            self._changed = set()
            changes: list[Change] = [
                (key, records[key][0] if key in records else None)
                for key in (records if changed is None else changed)
            ]
            with trio.fail_after(SEND_S_MAX):
                await stream.send_all(pack(setting, changes, is_whole=changed is None))
        return setting

    def _spawn(self, staged: Path) -> trio.socket.SocketType:
        """Start a stand-in that listens at ``staged``; return its standard input."""
        ours, theirs = socket.socketpair()
        with ours, theirs, socket.socket(socket.AF_UNIX) as listener:
            staged.unlink(missing_ok=True)
            with address_of(staged) as address:
                listener.bind(address)
            staged.chmod(0o600)  # before anybody can connect: tasks may pass through the directory
            listener.listen()
            send_sockets(ours, [listener.fileno(), *(each.fileno() for each in self.sockets)])
            arguments = [str(self.folder.absolute()), str(staged.stat().st_ino)]
            pid = os.posix_spawn(
                sys.executable,
                [sys.executable, "-P", "-m", "agent.dns.stand_in", *arguments],
                {**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))},
                file_actions=[
                    (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                    (
                        os.POSIX_SPAWN_OPEN,
                        1,
                        self.folder / LOG,
                        os.O_WRONLY | os.O_CREAT | os.O_APPEND,
                        0o600,
                    ),
                    (os.POSIX_SPAWN_DUP2, 1, 2),
                ],
                setpgroup=0,  # Ctrl-C is for the agent
                setsigmask=(),
            )
            threading.Thread(target=_reap, args=(pid,), daemon=True).start()
            return trio.socket.from_stdlib_socket(ours.dup())


def _reap(pid: int) -> None:
    with suppress(ChildProcessError):
        os.waitpid(pid, 0)
