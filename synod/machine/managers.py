"""The interface of process managers that keep a machine's programs running, and its systemd version."""

import os
import pwd
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from balancer.haproxy import Haproxy
from journal.util.files import exists, is_file
from synod.machine.folder import MachineError, MachineFolder, replace_file
from synod.machine.shutdown import AGENT_STOP_S, UNIT_STOP_S

UNITS = Path("/etc/systemd/system")
USER = "synod"
USERS = {"agent": "root", **{each: f"synod-{each}" for each in ("scheduler", "api", "balancer")}}
"""Only the node runs as ``USER``, which owns the CA's key and the journal."""
TEND = "machine"
"""Stands for `synod machine tend` among the programs: it runs once in ``TEND_S``."""
TEND_S = 60
RESTARTS_MAX = 4
"""A program that is started again so often while a command waits for it has failed."""
SAY_S = 15.0
"""How often a command that waits says what for."""
COMMAND_S_MAX = AGENT_STOP_S + UNIT_STOP_S + 90.0
"""Longer than systemd waits for the slowest units to stop, and for one to start."""
_MARK = "# Written by `synod machine`, which replaces it. For changes use `systemctl edit`."
_USERADD = ("useradd", "--system", "--user-group", "--no-create-home", "--shell", "/usr/sbin/nologin")

UnitsOf = Callable[[str, Sequence[str], MachineFolder], dict[str, str]]
"""Returns a program's unit files by name, for its options. The last is the one to start."""


class Manager(Protocol):
    def start(self, program: str, options: Sequence[str]) -> None:
        """Have a program run, from this installation. One that runs is left alone."""

    def restart(self, program: str, options: Sequence[str]) -> None:
        """As ``start``, but end its present process first."""

    def remove(self, program: str) -> None:
        """Stop a program, and never start it again."""

    def failure(self, program: str) -> str:
        """Say why a program has ended for good, or keeps ending; empty if neither."""

    def log(self, program: str) -> str:
        """Return the command that shows a program's log."""


class Systemd:
    """A unit for each program."""

    def __init__(
        self, folder: MachineFolder, units_of: UnitsOf, say: Callable[[str], None] = lambda _text: None
    ) -> None:
        self._say = say
        self._folder = folder
        self._units_of = units_of
        self._restarts: dict[str, int] = {}

    def start(self, program: str, options: Sequence[str]) -> None:
        self._run("systemctl", "start", self._install(program, options))

    def restart(self, program: str, options: Sequence[str]) -> None:
        self._run("systemctl", "restart", self._install(program, options))

    def remove(self, program: str) -> None:
        for file in sorted(UNITS.glob(f"synod-{program}.*"), reverse=True):  # a timer before its service
            if self._is_ours(file):
                self._run("systemctl", "disable", "--now", file.name)
                with suppress(MachineError):  # else one that had failed stays listed; others are unloaded
                    self._run("systemctl", "reset-failed", file.name)
                file.unlink()
        self._run("systemctl", "daemon-reload")

    def remove_users(self) -> list[str]:
        """Delete the users that ``start`` has added, once their programs are removed; return what failed."""
        units = "".join(file.read_text("utf-8", "replace") for file in UNITS.glob("synod*") if is_file(file))
        failures = []
        for user in sorted({USER, *USERS.values()} - {"root"}):
            try:
                account = pwd.getpwnam(user)
                if account.pw_shell == _USERADD[-1] and f"User={user}" not in units.split():  # else not ours
                    self._disown(account.pw_uid)
                    self._run("userdel", user)
            except KeyError:
                pass
            except (MachineError, OSError) as error:
                failures.append(f"user {user} was not deleted: {error}")
        return failures

    def _disown(self, uid: int) -> None:
        """A mount point stays, and must not belong to whoever gets this number next."""
        for directory in (self._folder.path / name for name in ("node", "balancer", "identity")):
            for path in (directory.resolve(), *directory.rglob("*")) if exists(directory) else ():
                if path.lstat().st_uid == uid:
                    os.lchown(path, 0, 0)

    def failure(self, program: str) -> str:
        said = self._run("systemctl", "show", "--property=ActiveState,NRestarts", f"synod-{program}.service")
        facts = dict(line.partition("=")[::2] for line in said.splitlines())
        if facts.get("ActiveState") == "failed":
            return "its unit has failed"
        restarts = int(facts.get("NRestarts") or 0)  # a unit that is always restarted never counts as failed
        before = self._restarts.setdefault(program, restarts)
        return "it keeps exiting" if restarts - before >= RESTARTS_MAX else ""

    def log(self, program: str) -> str:
        return f"journalctl -u synod-{program}"

    def _install(self, program: str, options: Sequence[str]) -> str:
        user, own = USERS.get(program, USER), self._folder.path / program
        try:
            pwd.getpwnam(user)
        except KeyError:
            self._run(*_USERADD, user)
        if program == "balancer" and exists(own) and own.stat().st_uid != pwd.getpwnam(user).pw_uid:
            self.remove(program)
            Haproxy(own).stop()  # it would go on as the former user, and could not reload
        units = self._units_of(program, options, self._folder)
        for name, text in units.items():
            if exists(UNITS / name) and not self._is_ours(UNITS / name):
                hint = "Disable and remove that unit, or go on by hand: docs/guides/deploy-by-hand.md."
                raise MachineError(f"{UNITS / name} exists, and was not written by this command", hint)
            replace_file(UNITS / name, f"{_MARK}\n{text}\n")
        unit = list(units)[-1]
        self._run("systemctl", "daemon-reload")
        self._run("systemctl", "enable", unit)
        return unit

    def _is_ours(self, file: Path) -> bool:
        return is_file(file) and file.read_bytes().startswith(_MARK.encode())

    def _run(self, *command: str) -> str:
        """Return a command's output. ``systemctl`` waits for its job, and prints nothing meanwhile."""
        line, began, pipe = " ".join(command), time.monotonic(), subprocess.PIPE
        with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                while True:
                    with suppress(subprocess.TimeoutExpired):
                        out, err = process.communicate(timeout=SAY_S)
                        break
                    if time.monotonic() - began >= COMMAND_S_MAX:
                        hint = (
                            "`systemctl list-jobs` shows what systemd waits for. Then run this command again."
                        )
                        raise MachineError(f"`{line}` has not finished after {COMMAND_S_MAX:g} s", hint)
                    self._say(f"waiting for `{line}`")
            finally:
                process.kill()
        if process.returncode:
            raise MachineError(f"`{line}` failed: {err.strip()}")
        return out
