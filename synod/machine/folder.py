"""A machine's directory. Every command looks for it, so this imports little.

=======================  =====================================================================
``machine.json``         its ``Machine``
``endpoints``            ``SYNOD_ENDPOINTS=…``, the environment of its programs; kept current
``short-marks``          the restored histories that it knows to have short revisions; see ``marks``
``identity/PROGRAM/``    each program's identity; on a server also ``operator``
``node/``, ``agent/``    the programs' own directories, and ``balancer/``; see ``disk``
``joining/``             the identity that a pool's machine gets first, until it is in place
``backups/``             snapshots, on a server
``run/``, ``logs/``      without systemd: what runs, and its output
=======================  =====================================================================
"""

import contextlib
import fcntl
import json
import os
from collections.abc import Iterable, Iterator
from pathlib import Path

from journal.model.witness import is_mark
from journal.util.endpoints import is_endpoint
from journal.util.files import exists, write_atomically
from journal.util.text import decode_text
from synod.machine.plan import SERVER, WORKER, Machine

FOLDER_VARIABLE = "SYNOD_MACHINE_DIR"
FOLDER = "/var/lib/synod-machine"
HOW_TO_JOIN = "Run `synod machine create` on the first machine, and `synod join TOKEN` on the others."
_ENDPOINTS = "SYNOD_ENDPOINTS="
_LISTS = ("roles", "wanted", "placement", "providers", "attributes")
_LATER = (
    "copy_to",
    "placement",
    "providers",
    "zone",
    "attributes",
    "gpus",
    "wireguard",
    "no_confine",
    "dynamic_ports",
)
"""Fields that are written only if used. Upgrade from 1.1.0: it refuses a file with an unknown one."""


class MachineError(Exception):
    """A step cannot be taken. ``hint`` says what to do."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint


class MachineFolder:
    """See the module."""

    def __init__(self) -> None:
        self.path = Path(os.environ.get(FOLDER_VARIABLE) or FOLDER).absolute()
        self.file = self.path / "machine.json"
        self.environment = self.path / "endpoints"
        self.short_marks = self.path / "short-marks"

    def read(self) -> Machine:
        try:
            machine = Machine(**json.loads(decode_text(self.file.read_bytes())))
            lists = {name: tuple(getattr(machine, name)) for name in _LISTS}
            machine = Machine(**{**machine._asdict(), **lists})
            for name, value, like in zip(
                Machine._fields, machine, Machine("", "", "", "", False), strict=True
            ):
                if type(value) is not type(like) and (type(value), type(like)) != (int, float):
                    raise TypeError(f"{name} cannot be {value!r}")
            if machine.mark and not is_mark(machine.mark):
                raise ValueError(f"mark cannot be {machine.mark!r}")
            return machine
        except FileNotFoundError:
            raise MachineError("this machine is not part of a cluster", HOW_TO_JOIN) from None
        except (ValueError, TypeError) as error:
            raise MachineError(f"{self.file} is damaged: {error}") from None

    def write(self, machine: Machine) -> Machine:
        fields = {name: value for name, value in machine._asdict().items() if value or name not in _LATER}
        replace_file(self.file, json.dumps(fields, indent=2) + "\n")
        return machine

    def endpoints(self) -> tuple[str, ...]:
        try:
            text = decode_text(self.environment.read_bytes()).strip()
        except ValueError as error:
            raise MachineError(f"{self.environment} is damaged: {error}") from None
        endpoints = tuple(each.strip() for each in text.removeprefix(_ENDPOINTS).split(","))
        if not text.startswith(_ENDPOINTS) or not all(map(is_endpoint, endpoints)):
            raise MachineError(f"{self.environment} is damaged: expected {_ENDPOINTS}HOST:7401,…")
        return endpoints

    def set_endpoints(self, endpoints: Iterable[str]) -> None:
        replace_file(self.environment, f"{_ENDPOINTS}{','.join(dict.fromkeys(endpoints))}\n")

    def identity(self, program: str) -> Path:
        return self.path / "identity" / program

    def has_identity(self, program: str) -> bool:
        return all(exists(self.identity(program) / name) for name in ("identity.pem", "trusted.pem"))

    def speaker(self, machine: Machine) -> Path:
        """Return the identity that commands use here. Only a server has an operator's."""
        roles = machine.roles
        return self.identity("operator" if SERVER in roles else "agent" if WORKER in roles else "balancer")

    @contextlib.contextmanager
    def locked(self, name: str = "lock", *, waits: bool = False) -> Iterator[None]:
        """Keep out other commands that change the machine."""
        for each in (self.path, self.path / "identity"):
            each.mkdir(parents=True, exist_ok=True)
            each.chmod(0o755)  # programs and tasks run as other users
        with (self.path / name).open("w") as lock:
            os.fchmod(lock.fileno(), 0o600)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
            except BlockingIOError:
                raise MachineError("another command is changing this machine", "Wait for it.") from None
            yield


def replace_file(path: Path, text: str) -> None:
    """Write a file that all may read, whole or not at all, unless it has that text."""

    if not exists(path) or path.read_bytes() != text.encode():
        write_atomically(path, text.encode(), 0o644)
        path.chmod(0o644)
