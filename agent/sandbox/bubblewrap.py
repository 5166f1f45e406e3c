"""The guard of a sandboxed process: ``python -I -S bubblewrap.py CONFIG COMMAND…``, as root.

To the supervisor it is the container's command. Its one child joins the control groups, becomes the task's
user and executes ``bwrap``, which therefore has no privileges. The guard itself stays outside the groups, so
the sandbox can neither starve it nor have it killed for memory.

The child is the first process of a pid namespace, and dies with the guard: so does everything else in the
sandbox. All mounts are in the guard's own mount namespace, and end with it.

The task's variables come with the prefix ``VARIABLE`` and lose it only inside, since one such as
``LD_PRELOAD`` must affect neither the guard nor ``bwrap``.
"""

import ctypes
import json
import os
import resource
import select
import signal
import sys
lazy from typing import Any, NoReturn

if __name__ == "__main__":  # with -I -S, only the standard library is on the path
    sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))

from agent.sandbox import seccomp
from agent.sandbox.limits import (
    KILLED,
    OPEN_FILES_MAX,
    READ_BYTES,
    SCRATCH,
    SHARED_MEMORY_BYTES,
    TICK_S,
    Meter,
    write_verdict,
)

VARIABLE = "SANDBOXED_"
OWN_PROCESSES = 2
"""Of bwrap, in the task's control group."""
SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc/alternatives", "/etc/ld.so.cache")
"""All that a sandbox sees of the machine."""
STAGE = "/tmp"
"""Covered in the guard's namespace by what is to be mounted: the task's user may not reach the originals."""
NOT_STARTED, NOT_FOUND = 126, 127
ERROR_BYTES_MAX = 300

_CLONE_NEWNS, _CLONE_NEWPID = 0x20000, 0x20000000
_MS_NOSUID, _MS_NODEV, _MS_NOEXEC, _MS_BIND, _MS_REC, _MS_PRIVATE = 2, 4, 8, 4096, 16384, 1 << 18
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)


def main(config: dict[str, Any], command: list[str]) -> int:
    """Run the command in its sandbox; return its exit code."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # it is passed on, once the command runs
    writable = [f"{STAGE}/{number}" for number, mount in enumerate(config["mounts"]) if mount[2]]
    try:
        verdict = _guard(config, command, Meter(config, writable), _stage(config))
    except OSError as error:
        verdict = _not_started(str(error))
    _remove_groups(config["cgroups"])
    if "reason" in verdict:
        write_verdict(config["folder"], verdict)
    return int(verdict["exitCode"])


def _stage(config: dict[str, Any]) -> int:
    """Mount the scratch space and the task's directories below ``STAGE``; return the former, open."""
    _call("unshare", _CLONE_NEWNS | _CLONE_NEWPID)
    _mount(None, "/", None, _MS_REC | _MS_PRIVATE)
    sources = [os.open(source, os.O_PATH | os.O_DIRECTORY) for source, _, _ in config["mounts"]]
    config["folder"] = f"/proc/self/fd/{os.open(config['folder'], os.O_PATH)}"  # it may be below STAGE
    _mount("tmpfs", STAGE, "tmpfs", _MS_NOSUID | _MS_NODEV, "mode=755")
    for number, source in enumerate(sources):
        os.mkdir(f"{STAGE}/{number}")
        _mount(f"/proc/self/fd/{source}", f"{STAGE}/{number}", None, _MS_BIND | _MS_REC)
    os.mkdir(scratch := f"{STAGE}/scratch")
    options = f"mode=700,uid={config['user']},gid={config['user']},size={config['limits']['scratch']}m"
    _mount("tmpfs", scratch, "tmpfs", _MS_NOSUID | _MS_NODEV, options)
    return os.open(scratch, os.O_RDONLY)


def _guard(config: dict[str, Any], command: list[str], meter: Meter, scratch: int) -> dict[str, Any]:
    """Start the sandbox, and copy its output until nothing of it is left; return the verdict."""
    (output, its_output), (status, its_status) = os.pipe(), os.pipe()
    os.fchown(its_output, config["user"], config["user"])  # so that it can open /dev/stdout
    child = os.fork()
    if child == 0:
        os.close(status)
        _become_sandbox(config, command, its_output, its_status)
    os.close(its_output)
    os.close(its_status)
    meter.begin(scratch)
    os.set_blocking(1, False)  # the limits must hold while no supervisor reads
    reason, first, unwritten = None, b"", b""
    while True:
        if unwritten:
            unwritten = _write(unwritten)
        elif select.select([output], [], [], TICK_S)[0]:
            # bwrap holds the pipe open to its end, whatever the command does with its own.
            if not (data := os.read(output, READ_BYTES)):
                break
            first += data[: ERROR_BYTES_MAX - len(first)]
            unwritten = data[: meter.admit(len(data))]
        if reason is None and (reason := meter.exceeded(is_running=True)):
            os.kill(child, signal.SIGKILL)
        if signal.SIGTERM in signal.sigpending() and _terminate(config["cgroups"][0], child):
            signal.sigwait([signal.SIGTERM])
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if reason := reason or meter.exceeded(is_running=False):
        return {"exitCode": KILLED, "reason": reason}
    if code >= 0 and b"exit-code" not in os.read(status, READ_BYTES):  # the command was never executed
        return _not_started(first.decode(errors="replace").strip())
    return {"exitCode": code if code >= 0 else 128 - code}


def _become_sandbox(config: dict[str, Any], command: list[str], output: int, status: int) -> NoReturn:
    try:
        os.setsid()
        os.dup2(output, 1)
        os.dup2(output, 2)
        _call("unshare", _CLONE_NEWNS)
        _mount("proc", "/proc", "proc", _MS_NOSUID | _MS_NODEV | _MS_NOEXEC)  # bwrap looks its child up there
        options = _options(config, status)
        if any("\0" in word for word in options):  # it would begin another option
            raise ValueError("workingDirectory or a containerPath has a NUL byte")
        words = "".join(f"{word}\0" for word in options)
        arguments = ["bwrap", "--args", _in_memory(os.fsencode(words)), "--", *command]
        _limit_resources(config["limits"]["scratch"] << 20)
        for procs in config["cgroups"]:
            with open(procs, "w", encoding="ascii") as file:
                file.write("0")
        os.chdir("/")
        os.setgroups([])
        os.setgid(config["user"])
        os.setuid(config["user"])
        _call("prctl", _PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))  # a change of user clears it
        os.write(status, b"\n")  # fails if the guard has died before that
        os.set_inheritable(status, True)
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, [])
        os.execve(config["bwrap"], arguments, {})
    except (OSError, ValueError) as error:
        os.write(2, f"{error}\n".encode())
    finally:
        os._exit(NOT_STARTED)


def _options(config: dict[str, Any], status: int) -> list[str]:
    """Return bwrap's options."""
    user = config["user"]
    words = ["--unshare-user", "--unshare-pid", "--unshare-net", "--unshare-ipc", "--unshare-uts"]
    words += ["--unshare-cgroup-try", "--disable-userns", "--new-session", "--hostname", "sandbox"]
    words += ["--json-status-fd", str(status), "--seccomp", _in_memory(seccomp.program(os.uname().machine))]
    for path in filter(os.path.exists, SYSTEM):
        is_link = os.path.islink(path)
        words += ["--symlink", os.readlink(path), path] if is_link else ["--ro-bind", path, path]
    for path in config["hidden"]:
        words += ["--tmpfs", path, "--remount-ro", path]
    for path, text in (
        ("/etc/passwd", f"sandbox:x:{user}:{user}::{SCRATCH}:/bin/sh\n"),
        ("/etc/group", f"sandbox:x:{user}:\n"),
        ("/etc/hosts", "127.0.0.1 localhost sandbox\n"),
    ):
        words += ["--file", _in_memory(text.encode()), path]
    words += ["--proc", "/proc", "--dev", "/dev", "--size", str(SHARED_MEMORY_BYTES), "--tmpfs", "/dev/shm"]
    words += ["--bind", f"{STAGE}/scratch", SCRATCH]
    for number, (_, target, is_writable) in enumerate(config["mounts"]):
        words += ["--bind" if is_writable else "--ro-bind", f"{STAGE}/{number}", target]
    words += ["--remount-ro", "/dev", "--remount-ro", "/", "--chdir", config["cwd"]]
    for name, value in os.environ.items():
        if name.startswith(VARIABLE):
            words += ["--setenv", name.removeprefix(VARIABLE), value]
    return words


def _limit_resources(file_bytes_max: int) -> None:
    for which, most in (
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_RTPRIO, 0),
        (resource.RLIMIT_NICE, 0),
        (resource.RLIMIT_FSIZE, file_bytes_max),
        (resource.RLIMIT_NOFILE, OPEN_FILES_MAX),
    ):
        resource.setrlimit(which, (most, most))


def _terminate(procs: str, child: int) -> bool:
    """Send SIGTERM to the sandbox's processes. False: the command is not among them yet."""
    with open(procs, encoding="ascii") as file:
        pids = {int(pid) for pid in file.read().split()}
    if len(pids) <= OWN_PROCESSES:
        return False
    # Oldest first, also where ids wrap around: a shell whose child ended first would exit before its trap.
    for pid in sorted(pids - {child}, key=lambda each: (each < child, each)):
        try:
            os.kill(pid, signal.SIGTERM)
        except ProcessLookupError:
            pass
    return True


def _remove_groups(groups: list[str]) -> None:
    """Remove the container's control groups and its task's. The agent removes any that remain."""
    for procs in groups:
        try:
            os.rmdir(group := os.path.dirname(procs))
            os.rmdir(os.path.dirname(group))
        except OSError:
            pass


def _not_started(why: str) -> dict[str, Any]:
    code = NOT_FOUND if "execvp" in why and "No such file" in why else NOT_STARTED
    return {"exitCode": code, "reason": f"CannotStartContainerError: {why}", "failedToStart": True}


def _write(data: bytes) -> bytes:
    """Write what the supervisor takes within a tick; return the rest."""
    select.select([], [1], [], TICK_S)
    try:
        return data[os.write(1, data) :]
    except BlockingIOError:
        return data
    except BrokenPipeError:
        return b""


def _in_memory(content: bytes) -> str:
    """Return the number of an open file with this content, for bwrap to read and close."""
    file = os.open(path := f"{STAGE}/file", os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    os.unlink(path)
    os.set_inheritable(file, True)
    os.pwrite(file, content, 0)
    return str(file)


def _mount(source: str | None, target: str, kind: str | None, flags: int, options: str | None = None) -> None:
    names = [None if text is None else os.fsencode(text) for text in (source, target, kind, options)]
    _call("mount", *names[:3], ctypes.c_ulong(flags), names[3])


def _call(name: str, *arguments: object) -> None:
    if getattr(_libc, name)(*arguments) != 0:
        raise OSError(f"{name}: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    os._exit(main(json.loads(sys.argv[1]), sys.argv[2:]))
