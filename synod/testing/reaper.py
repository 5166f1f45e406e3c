"""Runs a command, and ends all processes that it leaves behind, even daemons.

This file is also the program between the caller and the command. As a subreaper it inherits their orphans.
A process group would not do: a daemon leaves it, and the command would lose the terminal.
"""

import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress

import psutil

PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36
GRACE_S = 2.0
"""The time between SIGTERM and SIGKILL."""


def run(command: Sequence[str], environment: Mapping[str, str]) -> int:
    """Return the exit code, as a shell would. Raises ``OSError`` if the command cannot start.

    Call it in the main thread: the command is ended when the calling thread ends.
    """
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as errors:
        try:
            arguments = [sys.executable, "-P", __file__, str(os.getpid()), str(writing), *command]
            reaper = subprocess.Popen(arguments, env=environment, pass_fds=[writing])
        finally:
            os.close(writing)
        try:
            if number := errors.read():
                raise OSError(int(number), os.strerror(int(number)))
            return reaper.wait()
        finally:
            reaper.terminate()
            reaper.wait()


def _end_descendants() -> None:
    ending = signal.SIGTERM
    while descendants := psutil.Process().children(recursive=True):
        for process in descendants[:]:
            try:
                process.send_signal(ending)
            except psutil.Error:  # it has ended, or belongs to another user
                descendants.remove(process)
        if not descendants:
            return
        psutil.wait_procs(descendants, timeout=GRACE_S)
        ending = signal.SIGKILL


def _interrupt(*_: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # a second one must not cut the cleanup short
    raise KeyboardInterrupt


def main(owner: int, errors: int, command: Sequence[str]) -> int:
    signal.signal(signal.SIGTERM, _interrupt)
    for number in signal.SIGINT, signal.SIGHUP, signal.SIGQUIT:  # the terminal sends them to the owner too
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    prctl = ctypes.CDLL(None).prctl
    prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    prctl(PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    try:
        with suppress(KeyboardInterrupt):
            with os.fdopen(errors, "w", encoding="ascii") as pipe:
                try:
                    child = subprocess.Popen(command)
                except OSError as error:
                    pipe.write(str(error.errno))
                    return 1
            while os.getppid() == owner:
                pid, status = os.wait()
                if pid == child.pid:
                    child.returncode = code = os.waitstatus_to_exitcode(status)
                    return code if code >= 0 else 128 - code
        return 128 + signal.SIGTERM
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        _end_descendants()


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]))
