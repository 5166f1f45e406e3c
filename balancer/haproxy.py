"""Manages HAProxy: starts it, reloads it without losing a connection, and controls it through its sockets."""

import csv
import fcntl
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import field
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import trio

from balancer.clients import FOLDER, patterns
from balancer.config import FRONTEND, LIST_SUFFIX, MAP_SUFFIX, NO_AUTHORITIES, Config
from balancer.routing import BACKEND
from balancer.slots import Address, Slot
from journal.util.files import exists, replacing
from journal.util.lazy import dataclass

VERSION_MIN = (2, 6)
"""The first with ``fd-hard-limit``."""
COMMANDS_MAX = 40
"""In one line, which has to fit HAProxy's buffer."""
START_S = 10.0
ASK_S = 5.0
ANSWER_BYTES_MAX = 64 * 1024 * 1024
_NO_SERVERS = "1\n"
"""A state file with nothing but its version."""
_STATE_FIELDS = 20
"""Of a server in a state file. Later ones (TLS, the port of checks) would override the new configuration."""
_PROMPT = b"\n> "
_STARTED = 19
"""The place of a process's start in /proc/PID/stat, behind its name."""
_COLUMNS = frozenset(("pxname", "svname", "addr", "status", "check_status", "check_code", "scur"))
_BINARIES = ("/usr/sbin/haproxy", "/usr/local/sbin/haproxy")


class HaproxyError(Exception):
    """It is not there, does not take a configuration, or does not answer; the text says which and why."""


class HaproxyTooOld(HaproxyError):
    """It would refuse every configuration."""


def find_haproxy() -> str:
    """Return the program. Raises ``HaproxyError`` that says how to install it."""
    found = shutil.which("haproxy") or next((path for path in _BINARIES if exists(Path(path))), None)
    if found is None:
        raise HaproxyError("haproxy is not installed; on Debian: apt-get install haproxy")
    if (version := version_of(found)) and version < VERSION_MIN:
        has, needs = (".".join(map(str, each)) for each in (version, VERSION_MIN))
        raise HaproxyTooOld(f"{found} is version {has}, expected {needs} or later")
    return found


def version_of(program: str) -> tuple[int, ...]:
    """Return HAProxy's major and minor version; nothing if it does not say."""
    try:
        return _version_of(program, Path(program).stat().st_ctime_ns)
    except OSError, subprocess.TimeoutExpired:
        return ()


@lru_cache(1)
def _version_of(program: str, _changed_ns: int) -> tuple[int, ...]:
    said = subprocess.run([program, "-v"], capture_output=True, timeout=START_S, check=False).stdout
    version = re.search(rb"version (\d+)\.(\d+)", said)
    return tuple(map(int, version.groups())) if version else ()


@dataclass(slots=True)
class Running:
    """What HAProxy says of itself. All is empty where none runs."""

    structure: str = ""
    ports: set[int] = field(default_factory=set)
    slots: dict[str, list[Slot]] = field(default_factory=dict)
    """By group."""


class Lingering(NamedTuple):
    """A request or connection that a worker from before a reload is still serving."""

    worker: str
    session: str
    group: str
    slot: str


class Session(trio.abc.AsyncResource):
    """A connection to one worker that stays open between commands."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream

    async def aclose(self) -> None:
        await self._stream.aclose()

    async def ask(self, command: str) -> str:
        """Raises ``HaproxyError``, after which the session is of no use."""
        answer = bytearray()
        with suppress(OSError, trio.BrokenResourceError), trio.move_on_after(ASK_S):
            await self._stream.send_all(command.encode() + b"\n")
            while len(answer) <= ANSWER_BYTES_MAX and (data := await self._stream.receive_some()):
                answer += data
                if answer.endswith(_PROMPT):
                    return answer[: -len(_PROMPT)].decode("utf-8", "replace")
        raise HaproxyError(f"HAProxy did not answer `{command}`")


class Haproxy:
    """The HAProxy of one folder, whoever started it. It outlives this program. Raises ``HaproxyError``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._written = ""
        self._admitted: dict[str, frozenset[str]] = {}
        self._unwritten: dict[str, set[str]] = {}
        """Lists of clients that the worker has, and the disk did not take."""

    def runs(self) -> bool:
        """Say whether any of its processes is left: they inherit a lock. A silent one may still serve."""
        try:
            with (self._folder / "haproxy.lock").open() as lock:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except FileNotFoundError:
            pass
        return False

    async def look(self) -> Running:
        if not self.runs():
            return Running()
        info, _, stats = (await self._ask("show info; show stat")).partition("\n# ")
        structure = re.search(r"(?mi)^description: (\w+)", info)
        if structure is None or not stats.endswith("\n\n"):
            raise HaproxyError("HAProxy's response is truncated")
        found = Running(structure[1])
        for row in _rows(stats):
            proxy = row["pxname"]
            group = proxy.removeprefix(BACKEND)
            if proxy.startswith(FRONTEND):
                found.ports.add(int(proxy.removeprefix(FRONTEND)))
            elif proxy.startswith(BACKEND) and row["svname"] != "BACKEND":
                found.slots.setdefault(group, []).append(_slot(row))
        return found

    async def lingering(self) -> list[Lingering]:
        if not self.runs():
            return []
        processes = await self._ask("show proc", "master.sock")
        if "# workers" not in processes:
            raise HaproxyError("HAProxy's master does not list its workers")
        found = []
        for worker in re.findall(r"(?m)^(\d+) +worker", processes.partition("# old workers")[2]):
            told = await self._ask(f"@!{worker} show sess", "master.sock")
            sessions = re.findall(rf"(?m)^(0x\w+): .*? be={BACKEND}(\S+) srv=(\S+)", told)
            found += [Lingering(worker, *session) for session in sessions]
        return found

    # -- the configuration --------------------------------------------------------------------------

    def write(self, config: Config) -> None:
        """Keep the files up to date, for whoever reloads HAProxy by hand. Raises ``OSError``."""
        self._write_clients()
        if config.text != self._written:
            with replacing(self._folder / "haproxy.cfg", temporary=self._folder / "haproxy.new") as new:
                new.write(config.text.encode())
            self._written = config.text

    async def serve(self, config: Config) -> None:
        """Start it, or reload it while old connections go on. Where it refuses, it goes on as it was."""
        self._write_clients()
        servers = self._folder / "servers"
        servers.write_text(_NO_SERVERS)
        for file, content in config.files.items():
            (self._folder / file).write_text(content)
        (self._folder / "haproxy.check").write_text(config.text, "utf-8")
        await self._run("-c", "-f", "haproxy.check")
        self.write(config)
        if self.runs():
            lines = (await self._ask("show servers state")).splitlines()
            servers.write_text("".join(" ".join(line.split()[:_STATE_FIELDS]) + "\n" for line in lines))
            with suppress(HaproxyError):  # the master begins anew, and answers or not
                await self._ask("reload", "master.sock")
        else:
            with (self._folder / "haproxy.lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                master = ("-W", "-S", "unix@master.sock,mode,600")
                await self._run(*master, "-D", "-f", "haproxy.cfg", "-p", "haproxy.pid", keep=[lock.fileno()])
        with trio.move_on_after(START_S):
            while not await self._has(config):
                if not self.runs():
                    raise HaproxyError("HAProxy has exited")
                await trio.sleep(0.02)
            servers.write_text(_NO_SERVERS)
            for path in self._folder.iterdir():
                if path.suffix in (LIST_SUFFIX, MAP_SUFFIX) and path.name not in config.files:
                    path.unlink()
            return
        raise HaproxyError(f"HAProxy did not load its new configuration within {START_S:g} s")

    async def check_certificate(self, file: Path) -> None:
        """Raise unless it can load this one: it would refuse the whole configuration for it."""
        bind = f"bind unix@check.sock ssl crt {file.relative_to(self._folder)}"
        (self._folder / "haproxy.check").write_text(f"global\n{NO_AUTHORITIES}frontend check\n    {bind}\n")
        await self._run("-c", "-f", "haproxy.check")

    async def _has(self, config: Config) -> bool:
        """Say whether the new worker serves, and the master is back, having told the old one to stop."""
        try:
            is_back = "# workers" in await self._ask("show proc", "master.sock")
            return is_back and config.structure in await self._ask("show info")
        except HaproxyError:
            return False

    async def _run(self, *words: str, keep: Sequence[int] = ()) -> None:
        log = self._folder / "haproxy.log"
        with log.open("wb") as output:
            done = await trio.run_process(
                [find_haproxy(), *words],
                stdout=output,
                stderr=subprocess.STDOUT,
                cwd=self._folder,
                env={},
                pass_fds=keep,
                start_new_session=True,
                check=False,
            )
        if done.returncode:
            said = re.findall(r"\[ALERT\].*? : (.*)", log.read_text("utf-8", "replace"))
            raise HaproxyError(f"HAProxy failed: {said[0] if said else f'exit code {done.returncode}'}")

    def stop(self) -> None:
        """End it, at once."""
        deadline = time.monotonic() + START_S
        while self.runs():
            if time.monotonic() > deadline:
                raise HaproxyError(f"HAProxy did not exit within {START_S:g} s")
            with suppress(FileNotFoundError, ProcessLookupError, ValueError):
                os.kill(int((self._folder / "haproxy.pid").read_text()), signal.SIGTERM)
            time.sleep(0.05)

    # -- while it runs ------------------------------------------------------------------------------

    async def change(self, group: str, slots: Sequence[Slot]) -> None:
        """Have these slots closed, or open and up at their addresses. None is closed before all are open."""
        commands: list[str] = []
        for slot in sorted(slots, key=lambda slot: not slot.is_open):
            opening = (f"addr {slot.address[0]} port {slot.address[1]}", "state ready", "health up")
            steps = opening if slot.is_open else ("state maint",)
            commands += [f"set server {BACKEND}{group}/{slot.name} {step}" for step in steps]
        for start in range(0, len(commands), COMMANDS_MAX):
            await self._ask("; ".join(commands[start : start + COMMANDS_MAX]))

    async def admit(self, files: Mapping[str, frozenset[str]]) -> None:
        """Update the lists of clients: on disk for the next worker, and in this one."""
        changed = [file for file, ranges in files.items() if self._admitted.get(file) != ranges]
        loaded = await self._ask("show acl") if changed and self.runs() else ""
        for file in changed:
            before, after = self._admitted.pop(file, None), set(patterns(files[file]))
            self._unwritten[file] = after
            with suppress(OSError):  # no worker is started until it is written
                self._write_clients()
            if f"({file})" in loaded:
                await self._change_patterns(file, None if before is None else set(patterns(before)), after)
            self._admitted[file] = files[file]

    def _write_clients(self) -> None:
        for file, ranges in list(self._unwritten.items()):
            (self._folder / FOLDER).mkdir(exist_ok=True)
            with replacing(self._folder / file, temporary=self._folder / "clients.new") as new:
                new.write("\n".join((*ranges, "")).encode())
            del self._unwritten[file]

    async def _change_patterns(self, file: str, before: set[str] | None, after: set[str]) -> None:
        """A client that both lists admit is never refused. ``before``: None if it is not known."""
        if before is None:
            version = (await self._ask(f"prepare acl {file}")).rpartition(":")[2].strip()
            commands = [*(f"add acl @{version} {file} {it}" for it in after), f"commit acl @{version} {file}"]
        else:
            commands = [f"add acl {file} {it}" for it in after - before]
            commands += (f"del acl {file} {it}" for it in before - after)
        for start in range(0, len(commands), COMMANDS_MAX):
            if error := (await self._ask("; ".join(commands[start : start + COMMANDS_MAX]))).strip():
                raise HaproxyError(f"HAProxy refused a change of {file}: {error[:200]}")

    def keep_clients(self, files: Container[str]) -> None:
        """Delete the other lists, which the configuration no longer names."""
        for path in (self._folder / FOLDER).glob("*"):
            if (file := f"{FOLDER}/{path.name}") not in files:
                self._admitted.pop(file, None)
                path.unlink()

    async def cut(self, group: str, slot: Slot | None, lingering: Sequence[Lingering]) -> None:
        """End what is still under way to a target."""
        if slot is not None:
            await self._ask(f"shutdown sessions server {BACKEND}{group}/{slot.name}")
        for each in lingering:
            await self._ask(f"@!{each.worker} shutdown session {each.session}", "master.sock")

    async def renew(self, file: str, pem: str) -> str:
        """Exchange a certificate, if it is being served; return why that is refused, or ""."""
        if not self.runs() or file not in (known := await self._ask("show ssl cert")):
            return ""
        for unfinished in re.findall(r"(?m)^\*(\S+)", known):
            await self._ask(f"abort ssl cert {unfinished}")
        said = await self._ask(f"set ssl cert {file} <<\n{pem}") + await self._ask(f"commit ssl cert {file}")
        return "" if "Success!" in said else " ".join(said.split())

    async def open_session(self) -> tuple[Session, str]:
        """Return a session with the current worker, and what tells that worker from every other."""
        try:
            with trio.fail_after(ASK_S):
                session = Session(await self._connect("admin.sock"))
        except (OSError, trio.TooSlowError) as error:
            raise HaproxyError(f"HAProxy does not respond: {error}") from None
        try:
            await session.ask("prompt")
            await session.ask("set timeout cli 3600")
            pid = re.findall(r"(?m)^Pid: (\d+)", await session.ask("show info"))[0]
            return session, f"{pid}/{_started(pid)}"
        except BaseException as error:
            await trio.aclose_forcefully(session)
            if isinstance(error, IndexError | OSError):
                raise HaproxyError("HAProxy's worker has exited") from None
            raise

    async def _connect(self, socket: str) -> trio.SocketStream:
        folder = os.open(self._folder, os.O_PATH)  # its own path may be too long for a socket
        try:
            return await trio.open_unix_socket(f"/proc/self/fd/{folder}/{socket}")
        finally:
            os.close(folder)

    async def _ask(self, command: str, socket: str = "admin.sock") -> str:
        try:
            with trio.fail_after(ASK_S):
                async with await self._connect(socket) as stream:
                    await stream.send_all(command.encode() + b"\n")
                    if socket == "master.sock":  # a worker closes by itself when it has answered
                        await stream.send_eof()
                    answer = bytearray()
                    async for data in stream:
                        answer += data
                        if len(answer) > ANSWER_BYTES_MAX:
                            raise HaproxyError(f"HAProxy's response exceeds {ANSWER_BYTES_MAX} bytes")
                    return answer.decode("utf-8", "replace")
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as error:
            why = str(error) or "timed out"
            raise HaproxyError(f"HAProxy does not respond at {self._folder / socket}: {why}") from None


def _started(pid: str) -> int:
    return int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[_STARTED])


def _rows(stats: str) -> Iterator[dict[str, str]]:
    """Yield the few columns that are needed of some 200. Only a line with quotes needs a CSV parser."""
    header, *lines = filter(None, stats.splitlines())
    columns = {name: number for number, name in enumerate(header.split(",")) if name in _COLUMNS}
    needed = max(columns.values()) + 1
    for line in lines:
        cells = next(csv.reader([line])) if '"' in line else line.split(",", needed)
        yield {name: cells[number] for name, number in columns.items()}


def _slot(row: Mapping[str, str]) -> Slot:
    host, _, port = row["addr"].rpartition(":")
    address: Address = (host.strip("[]"), int(port or 0))
    status = row["status"]
    is_open = not status.startswith("MAINT")
    check = row["check_status"].removeprefix("* ")
    code = row.get("check_code") or ""
    return Slot(
        row["svname"], address, is_open, int(row["scur"] or 0), status, f"{check}/{code}" if code else check
    )
