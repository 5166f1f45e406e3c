"""Keeps a machine's programs running where there is no systemd.

What should run is in ``run/PROGRAM.command``, and what does in ``run/PROGRAM.process``. Only the supervisor,
the process that holds ``run/lock``, starts programs. Other commands change the first file and end processes.
A supervisor takes over the programs of one that was killed.
"""

import fcntl
import json
import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf

from journal.util.files import exists
from synod.local.processes import Children, ProcessRef, interrupts_deferred, last_lines, stop_all
from synod.local.state import inherited_environment
from synod.machine.folder import MachineFolder, replace_file
from synod.machine.managers import RESTARTS_MAX, TEND, TEND_S
from synod.machine.plan import PROBE_PORTS

LOOK_S = 0.2
RESTART_S = 2.0
STOP_S = 30.0
LOG_BYTES_MAX = 64 << 20
SYNOD = (sys.executable, "-P", "-m", "synod")
"""-P: the current directory may hold one that is named like a package of ours."""
FINAL = (3, 64)
"""Exit codes after which a node is not started again: its disk has failed, or its options are wrong."""


class Foreground:
    """A ``Manager``."""

    def __init__(self, folder: MachineFolder) -> None:
        self._folder = folder
        self._run, self._logs = folder.path / "run", folder.path / "logs"
        for each in (self._run, self._logs):
            each.mkdir(mode=0o700, exist_ok=True)
        self._children = Children()
        self._is_in_charge = False
        self._started_at: dict[str, float] = {}
        self._unrecorded: dict[str, ProcessRef] = {}
        """Programs that were started while the disk was full."""
        self._seen: dict[str, set[ProcessRef | None]] = {}
        self._lock = os.open(self._run / "lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            self.is_supervisor = True
        except BlockingIOError:
            self.is_supervisor = False

    def start(self, program: str, options: Sequence[str]) -> None:
        replace_file(self._run / f"{program}.command", json.dumps([*SYNOD, program, *options]))
        self._is_in_charge = self.is_supervisor
        if self.is_supervisor and not self._running(program):
            self._spawn(program)

    def restart(self, program: str, options: Sequence[str]) -> None:
        self.remove(program)
        self.start(program, options)

    def remove(self, program: str) -> None:
        (self._run / f"{program}.command").unlink(missing_ok=True)
        if self._running(program):
            self._stop(program)
        else:  # a supervisor that gave up on this process must start the next one
            (self._run / f"{program}.process").unlink(missing_ok=True)

    def failure(self, program: str) -> str:
        seen = self._seen.setdefault(program, set())
        seen.add(self._process(program))
        if self.is_supervisor and not self._running(program):
            why = "it has exited:"
        elif len(seen) > RESTARTS_MAX:
            why = "it keeps exiting:"
        else:
            return ""
        return "\n  ".join([why, *last_lines(self._logs / f"{program}.log")])

    def log(self, program: str) -> str:
        return f"tail {self._logs / program}.log"

    def supervise(self, say: Callable[[str], None]) -> None:
        """Restart what ends, until the machine has left its cluster."""
        given_up = set[ProcessRef | None]()

        def tell(text: str) -> None:
            with suppress(OSError):  # its output may go to the full disk
                say(text)

        while exists(self._folder.file):
            self._record()
            for program in sorted(file.stem for file in self._run.glob("*.command")):
                self._shorten_log(program)
                process = self._process(program)
                code = self._exit_code(process.pid) if process else None
                pause_s = TEND_S if program == TEND else RESTART_S
                is_due = time.monotonic() >= self._started_at.get(program, -inf) + pause_s
                if (process and process.alive) or process in given_up or not is_due:
                    continue
                if program == "node" and code in FINAL:
                    given_up.add(process)
                    tell(f"the node has failed, and is not started again: {self.log(program)}")
                    continue
                if code and program != TEND:
                    tell(f"the {program} exited with code {code}, and is started again: {self.log(program)}")
                try:
                    self._spawn(program)
                except FileNotFoundError:
                    pass  # it has just been removed
                except OSError as error:
                    tell(f"the {program} cannot be started now: {error}")
            time.sleep(LOOK_S)

    def close(self) -> None:
        """Stop the programs, if this process has taken charge of them. Tasks and HAProxy keep running."""
        if self._is_in_charge:
            for program in (TEND, *reversed(PROBE_PORTS)):
                self._stop(program)
        os.close(self._lock)

    def _spawn(self, program: str) -> None:
        command = json.loads((self._run / f"{program}.command").read_text())
        environment = inherited_environment()
        environment["SYNOD_ENDPOINTS"] = ",".join(self._folder.endpoints())
        environment["SYNOD_MACHINE_DIR"] = str(self._folder.path)
        self._started_at[program] = time.monotonic()
        log = self._logs / f"{program}.log"
        with interrupts_deferred():
            self._unrecorded[program] = self._children.spawn(command, log, environment)
            self._record()

    def _record(self) -> None:
        """Write down the processes that other commands do not know of yet, as far as there is room."""
        for program, process in list(self._unrecorded.items()):
            with suppress(OSError):
                replace_file(self._run / f"{program}.process", json.dumps([process.pid, process.started]))
                del self._unrecorded[program]

    def _exit_code(self, pid: int) -> int | None:
        """Collect a child that has ended, also one from before this process became `synod machine start`."""
        if (code := self._children.exit_code(pid)) is not None:
            return code
        with suppress(ChildProcessError):
            ended, status = os.waitpid(pid, os.WNOHANG)
            return os.waitstatus_to_exitcode(status) if ended else None
        return None

    def _process(self, program: str) -> ProcessRef | None:
        if program in self._unrecorded:
            return self._unrecorded[program]
        try:
            return ProcessRef(*json.loads((self._run / f"{program}.process").read_text()))
        except FileNotFoundError:
            return None

    def _running(self, program: str) -> bool:
        return (process := self._process(program)) is not None and process.alive

    def _stop(self, program: str) -> None:
        if process := self._process(program):
            stop_all([process], self._children, patience_s=STOP_S)

    def _shorten_log(self, program: str) -> None:
        """Move a long log to ``.1``. The program appends, so it goes on at the start of the file."""
        log = self._logs / f"{program}.log"
        with suppress(OSError):
            if log.stat().st_size > LOG_BYTES_MAX:
                log.with_suffix(".log.1").write_bytes(log.read_bytes())
                os.truncate(log, 0)
