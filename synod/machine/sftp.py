"""Copies a server's backups to another machine with OpenSSH's ``sftp``, configured as for root."""

import re
import subprocess
from collections.abc import Callable
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from synod.machine.folder import MachineError

TIMEOUT_S = 3_600.0
OPTIONS = ("-oConnectTimeout=30", "-oServerAliveInterval=15")
_PLACE = re.compile(r"sftp:(\w[\w.@-]*):([\w/.][\w/.-]*)", re.ASCII)


class Place(NamedTuple):
    """A directory on another machine."""

    login: str
    """``[USER@]HOST``, or a name in ``~/.ssh/config``."""
    folder: PurePosixPath

    def host(self) -> str:
        """Return the host that ssh connects to."""
        settings = dict(line.partition(" ")[::2] for line in self._run(["ssh", "-G", self.login], ""))
        return settings.get("hostname", "")

    def upload(self, file: Path) -> None:
        """Store a file with its mode, atomically. The directory is created, but not its parents."""
        partial = self.folder / f".{file.name.rpartition('-')[0]}.partial"  # replaces an interrupted one
        self._sftp(
            f"-mkdir {self.folder}",
            f"put -fp {file.name} {partial}",
            f"rename {partial} {self.folder / file.name}",
            cwd=file.parent,
        )

    def delete_oldest(self, pattern: str, keep: int, age: Callable[[str], tuple[bool, str]]) -> None:
        """Delete the files that match a glob, but for the ``keep`` last by the sort key ``age``."""
        listed = map(PurePosixPath, self._sftp(f"ls -1 {self.folder / pattern}"))
        names = [path.name for path in listed if path.match(pattern) and " " not in path.name]
        if old := sorted(names, key=age)[:-keep]:
            self._sftp(*(f"rm {self.folder / name}" for name in old))

    def _sftp(self, *commands: str, cwd: Path | None = None) -> list[str]:
        script = "".join(f"@{command}\n" for command in commands)  # with @ a command is not echoed
        return self._run(["sftp", "-q", "-b", "-", *OPTIONS, self.login], script, cwd)

    def _run(self, words: list[str], script: str, cwd: Path | None = None) -> list[str]:
        hint = f"`sudo sftp {self.login}` must work without a prompt, and may write to {self.folder}."
        try:
            done = subprocess.run(
                words, input=script, cwd=cwd, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            )
        except FileNotFoundError:
            raise MachineError(f"{words[0]} is not installed", "Install openssh-client.") from None
        except subprocess.TimeoutExpired:
            raise MachineError(f"the copy to {self.login} took more than {TIMEOUT_S:g} s", hint) from None
        if done.returncode:
            reason = "; ".join(done.stderr.strip().splitlines()[-2:])
            raise MachineError(f"cannot copy the backup to {self.login}: {reason}", hint)
        return [line.strip() for line in done.stdout.splitlines()]


def parse_place(text: str) -> Place:
    """Raises ``ValueError``."""
    match = _PLACE.fullmatch(text)
    if match is None:
        raise ValueError(
            f"expected sftp:[USER@]HOST:DIR, with letters, digits and . _ - / only, got {text!r}"
        )
    return Place(match[1], PurePosixPath(match[2]))
