"""Creates a container's process, which executes its command only once its supervisor releases it.

If the supervisor dies first, the process exits. So no command runs that was not written down.

There are two ways. A copy of the supervisor (``fork``) can take on anything that a definition asks for, but
costs milliseconds, and more with each thread. A container that needs only its environment, directory and
control groups waits in ``dash`` instead, which is spawned without copying anything (``vfork``).
"""

import ctypes  # noqa: F401  (``isolation`` uses it; a forked child must not import)
import os
import re
import resource
import signal
import socket
import subprocess
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple, NoReturn

from agent.supervision import loopback
from agent.supervision.isolation import CHILD_SIGNALS, Refused, enter, execute, join_network, raise_oom_score

FAILED_BYTES_MAX = 1024
NOT_RELEASED = 125
GATE = f"read -r SYNOD_GO || exit {NOT_RELEASED}; unset SYNOD_GO; exec </dev/null; "
SPECIAL = ("user", "limits", "readOnly", "files", "noNewPrivileges", "hasNetwork", "loopbackPorts")
"""What ``isolation.enter`` or ``loopback`` does, and a shell cannot."""
_PASSED_ON = re.compile(
    r"(?!(IFS|OPTIND|PPID|PWD|OLDPWD|LINENO|PS\d|_|SYNOD_GO|LD_\w+)$)[A-Za-z_]\w*", re.ASCII
)
"""Variables that dash neither changes nor is changed by."""

Output = list[int]
"""One open file for both of a process's streams, or one for each."""


class Inherited(NamedTuple):
    """What the supervisor has changed for itself, as it got it from the agent."""

    open_files: tuple[int, int] | None = None
    oom_score_adj: int = 0

    def restore(self, pid: int, spec: dict[str, Any]) -> None:
        if self.open_files is not None:
            resource.prlimit(pid, resource.RLIMIT_NOFILE, self.open_files)
        raise_oom_score(pid, spec, self.oom_score_adj)


class Child:
    """A process at its gate, and after it."""

    def __init__(
        self, pid: int, gate: int, failed: int = -1, process: subprocess.Popen[bytes] | None = None
    ) -> None:
        self.pid, self.gate, self.process = pid, gate, process
        self.failed = failed
        """A pipe on which a forked child says why it cannot execute."""
        self.used: resource.struct_rusage | None = None
        """Once it is reaped: with the descendants that were waited for."""

    def reap(self) -> int:
        """Wait for it; return its exit code, or the negative of a signal."""
        _, status, self.used = os.wait4(self.pid, 0)
        code = os.waitstatus_to_exitcode(status)
        if self.process is not None:  # or it would wait again, for whichever process has that pid then
            self.process.returncode = code
        return code

    def release(self) -> None:
        """Let it execute. Raises ``Refused``."""
        with suppress(BrokenPipeError):  # it was killed, and is waited for like any other
            os.write(self.gate, b"\n")
        why = os.read(self.failed, FAILED_BYTES_MAX) if self.failed >= 0 else b""
        self.close()
        if why:
            code, _, text = why.decode("utf-8", "replace").partition(" ")
            raise Refused(text, int(code))

    def close(self) -> None:
        """Close its pipes. Unless it was released, it exits."""
        for file in (self.gate, self.failed):
            if file >= 0:
                os.close(file)
        self.gate = self.failed = -1


def launch(spec: dict[str, Any], output: Output, network: int | None, inherited: Inherited) -> Child:
    """Create the process, in a session of its own. Raises ``OSError``."""
    waits, gate = os.pipe()
    try:
        child = _spawn(spec, waits, gate, output) or _fork(spec, waits, gate, output, network)
    except BaseException:
        os.close(gate)
        raise
    finally:
        os.close(waits)
    try:
        with suppress(ProcessLookupError, FileNotFoundError):  # a shell that found a syntax error
            inherited.restore(child.pid, spec)
        if child.failed < 0:
            _enter_groups(spec, child.pid)
    except BaseException:
        child.close()
        child.reap()
        raise
    return child


def write_value(path: str, value: bytes) -> None:
    file = os.open(path, os.O_WRONLY)
    try:
        os.write(file, value)
    finally:
        os.close(file)


def _enter_groups(spec: dict[str, Any], pid: int) -> None:
    try:
        for procs in spec.get("cgroups", ()):
            write_value(procs, b"%d" % pid)
    except ProcessLookupError:
        pass
    except OSError as error:
        raise Refused(f"control group: {error.strerror}", 126) from None


def _spawn(spec: dict[str, Any], waits: int, gate: int, output: Output) -> Child | None:
    """Return a shell that waits; None if the command would see a difference, or cannot be executed."""
    argv, env, dash = spec["argv"], spec["env"], _dash()
    if dash is None or any(map(spec.get, SPECIAL)) or not all(map(_PASSED_ON.fullmatch, env)):
        return None
    try:
        program = _program(argv[0], env.get("PATH", "%"), spec["cwd"])
        if program is None:
            return None
        is_script = len(argv) > 2 and argv[1] == "-c" and not argv[2].startswith(("-", "+"))
        if is_script and os.path.samefile(program, dash):  # it can wait by itself
            words = [argv[0], "-c", GATE + argv[2], *argv[3:]]
        elif _is_executable(program):
            words = ["sh", "-c", GATE + 'unset PWD; exec "$@"', "sh", *argv]
        else:
            return None
        process = subprocess.Popen(
            words,
            executable=dash,
            stdin=waits,
            stdout=output[0],
            stderr=output[-1],
            cwd=spec["cwd"],
            env=env,
            start_new_session=True,
        )
    except OSError, ValueError:
        return None  # the other way says what is wrong
    return Child(process.pid, gate, process=process)


@cache
def _dash() -> str | None:
    return next((path for path in ("/bin/dash", "/usr/bin/dash") if os.access(path, os.X_OK)), None)


def _program(name: str, search: str, cwd: str) -> str | None:
    """Return the file that dash would execute; None if there is none, or it might find another."""
    if "%" in search or name.startswith("-"):
        return None
    for folder in ("",) if "/" in name else search.split(":"):
        path = os.path.join(cwd, folder, name)
        if os.access(path, os.X_OK):
            return path if os.path.isfile(path) else None
    return None


def _is_executable(program: str) -> bool:
    """Say whether the kernel will take a file: a program for this machine, or a script for one."""
    head = _head(program)
    if head.startswith(b"#!") and (words := head[2:].partition(b"\n")[0].strip(b" \t").split(b" ")):
        head = _head(words[0]) if words[0].startswith(b"/") and os.access(words[0], os.X_OK) else b""
    own = _own_head()
    return head[:6] == own[:6] and head[18:20] == own[18:20]  # ELF: magic, class, byte order; machine


@cache
def _own_head() -> bytes:
    return _head("/proc/self/exe")


def _head(path: str | bytes) -> bytes:
    file = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return os.read(file, 256)
    finally:
        os.close(file)


def _fork(spec: dict[str, Any], waits: int, gate: int, output: Output, network: int | None) -> Child:
    failed, fails = [end.detach() for end in socket.socketpair()] if spec.get("loopbackPorts") else os.pipe()
    try:
        pid = os.fork()
        if pid == 0:
            _run_child(spec, waits, output, fails, network)
    except BaseException:
        os.close(failed)
        raise
    finally:
        os.close(fails)
    return Child(pid, gate, failed)


def _run_child(
    spec: dict[str, Any], waits: int, output: Output, failed: int, network: int | None
) -> NoReturn:
    """Become the container's process: wait for the word, then execute."""
    try:
        for number in CHILD_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        os.setsid()
        if network is not None:
            try:
                join_network(network)
            except OSError as error:
                raise Refused(f"network: {error.strerror}", 126) from None
        os.dup2(waits, 0)
        os.dup2(output[0], 1)
        os.dup2(output[-1], 2)
        failed = failed if failed == 3 else os.dup2(failed, 3, inheritable=False)
        for file in map(int, os.listdir("/proc/self/fd")):  # other containers' locks and gates
            if file > failed:
                with suppress(OSError):  # the listing's own
                    os.close(file)
        if spec.get("loopbackPorts"):
            loopback.hold_binds(failed)
        if os.read(0, 1):
            os.dup2(os.open("/dev/null", os.O_RDONLY), 0)
            enter(spec)
            execute(spec["argv"], spec["env"])
    except Refused as refused:
        os.write(failed, f"{refused.code} {refused}".encode()[:FAILED_BYTES_MAX])
    except BaseException as error:
        os.write(failed, f"126 {error!r}".encode()[:FAILED_BYTES_MAX])
    finally:
        os._exit(NOT_RELEASED)
