"""One container, from its start to its recorded end. Runs in a thread of its own, and blocks freely."""

import errno
import fcntl
import json
import os
import select
import signal
import time
from _thread import start_new_thread
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple

from agent.supervision import loopback
from agent.supervision.isolation import Refused, read_variables
from agent.supervision.launch import Child, Inherited, launch, write_value
from agent.supervision.output import SPOOL, Copy, Log, Spool, complain
from agent.supervision.reasons import after_oom_kill
from agent.supervision.redo import RedoLog
from agent.supervision.state import (
    EXIT_STATUS,
    READ_BYTES,
    START_TIME,
    STATE,
    TERMINATED,
    identify,
    is_alive,
    members_of,
    put_text,
    read_bytes,
    read_json,
    start_time,
    stat_of,
    sync_by,
)
from journal.program.pidfd import exit_status, open_pidfd

LOCK_TRIES = 40
RETRY_S = 0.025
END_RETRY_S = 1.0
POLL_MS = 50
"""How often a process is looked at on a kernel without pidfds."""
GROUP_EMPTY_S_MAX = 2.0
"""How long killed processes may take to leave a control group."""
LEFT_BYTES_MAX = 1 << 24
"""More than a pipe holds: a process that escaped and goes on writing must not delay the end for ever."""
REST_S = 2.0
"""How long what a command has started may outlive it: a ``tee`` has its last lines to write."""
BEGUN = ("supervisor.json", "exit.json")
KILLED = 128 + signal.SIGKILL
SUPERVISOR_KILLED = "ContainerVanishedError: its supervisor was killed; the exit code is unknown"
PIPES = ("output", "errors")
"""The second is only there for a container with ``copies``."""

Pipes = dict[int, Copy | None]
"""Our ends of a container's output, and where each goes besides the log."""


class Shared(NamedTuple):
    """What all containers of one supervisor share."""

    identity: dict[str, Any]
    redo: RedoLog
    inherited: Inherited


def start(
    shared: Shared,
    folder: str,
    held: dict[str, int],
    is_awaited: Callable[[], bool],
    answer: Callable[[], None],
) -> None:
    """Start the container of a folder unless somebody has, and stay until its end is recorded.

    ``held``: its ``network`` and its ``variables``, as open files. ``answer`` is called once it runs.
    """
    with ExitStack() as stack:
        if not _lock(folder, stack) or any(os.path.isfile(f"{folder}/{name}") for name in BEGUN):
            return
        if not is_awaited():  # its agent has given up, seen no lock, and may have reported it as stopped
            return
        text = read_bytes(f"{folder}/spec.json").decode()
        spec = json.loads(text)
        variables = read_variables(held["variables"]) if "variables" in held else {}
        spec["env"].update(variables)
        # Data of 0.2.0: a start time here means a supervisor in its only container's network.
        claim = {
            **shared.identity,
            "startTime": None,
            "shared": shared.identity,
            "variableNames": [*variables],
        }
        for name, file in held.items():
            facts = os.fstat(file)
            claim[name] = (file, facts.st_dev, facts.st_ino)
        files = {f"{folder}/spec.json": text, f"{folder}/supervisor.json": json.dumps(claim)}
        child = None
        try:
            log = _log(spec, stack)
            output: Pipes = {}
            with ExitStack() as handed:
                theirs = []
                for name, copy in _copies(spec).items():
                    ours, other = _open_output(f"{folder}/{name}", stack)
                    handed.callback(os.close, other)
                    output[ours] = copy
                    theirs.append(other)
                child = launch(spec, theirs, held.get("network"), shared.inherited)
                ports = spec.get("loopbackPorts")
                if ports and (listener := loopback.receive_listener(child.failed)) is not None:
                    start_new_thread(loopback.serve, (listener, frozenset(ports), os.dup(theirs[-1])))
            process = {**identify(child.pid), "startedAt": time.time()}
            files[f"{folder}/process.json"] = json.dumps(process)
            for name in ("supervisor", "process"):
                put_text(f"{folder}/{name}.json", files[f"{folder}/{name}.json"])
            shared.redo.commit(files)
            child.release()
        except (OSError, Refused) as error:
            if child is not None:
                child.close()
                child.reap()
            remove_groups(spec)
            write_end(shared.redo, folder, _not_started(error))
            return
        answer()
        code = _watch(child, output, log, folder)
        _finish(shared.redo, folder, spec, {**process, **_used(child, spec)}, code, output, log)


def _used(child: Child, spec: dict[str, Any]) -> dict[str, Any]:
    """A process's peak includes the supervisor's, from before its exec. A group's includes the file cache."""
    assert child.used is not None
    peak = child.used.ru_maxrss * 1024
    if events := spec.get("memoryEvents"):
        name = "memory.peak" if events.endswith(".events") else "memory.max_usage_in_bytes"
        with suppress(OSError, ValueError):
            peak = min(peak, int(read_bytes(f"{os.path.dirname(events)}/{name}")))
    return {"used": (child.used.ru_utime + child.used.ru_stime, peak)}


def adopt(shared: Shared, folder: str, answer: Callable[[], None]) -> None:
    """Look after a running container whose supervisor was killed. Its process is not a child of this one."""
    with ExitStack() as stack:
        if not _lock(folder, stack) or os.path.exists(f"{folder}/exit.json"):
            return
        spec, process = read_json(f"{folder}/spec.json"), read_json(f"{folder}/process.json")
        if spec is None or process is None:
            return
        handle = _pidfd(process["pid"], stack)
        if not is_alive(process):
            return
        output: Pipes = {}
        for name, copy in _copies(spec).items():
            ours = os.open(f"{folder}/{name}", os.O_RDONLY | os.O_NONBLOCK)
            stack.callback(os.close, ours)
            output[ours] = copy
        log = _log(spec, stack)
        answer()
        _pump(output, log, handle, lambda: not is_alive(process))
        code = _orphans_code(process, handle)
        _end_group(process["pid"], output, log, folder)
        _finish(shared.redo, folder, spec, process, code, output, log)


def _lock(folder: str, stack: ExitStack) -> bool:
    """Take the container's lock; False if another supervisor has it."""
    path = f"{folder}/lock"
    with suppress(OSError):  # it is there, or the file system has only plain files
        os.mkfifo(path, 0o600)
    lock = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
    stack.callback(os.close, lock)
    for _ in range(LOCK_TRIES):
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(RETRY_S)  # an agent looks at the lock for a moment; a supervisor stays
        else:
            stack.callback(_unlock, folder, lock)
            return True
    return False


def _unlock(folder: str, lock: int) -> None:
    if os.path.isfile(f"{folder}/exit.json"):  # pipes would be in the way of whoever copies the directory
        for name in (*PIPES, "lock"):
            with suppress(OSError):
                os.unlink(f"{folder}/{name}")
    fcntl.flock(lock, fcntl.LOCK_UN)  # now, although a child that is being created has a copy


def _log(spec: dict[str, Any], stack: ExitStack) -> Log:
    kind = Spool if spec["log"].endswith(f"/{SPOOL}") else Log
    log = kind(spec["log"], spec["logBytesMax"], spec["logFilesMax"])
    stack.callback(log.close)
    return log


def _copies(spec: dict[str, Any]) -> dict[str, Copy | None]:
    """Return the names of a container's pipes, and where each goes besides the log."""
    if "copies" not in spec:
        return {PIPES[0]: None}
    bytes_max = spec["logBytesMax"] * spec["logFilesMax"]
    return {name: Copy(path, bytes_max) for name, path in zip(PIPES, spec["copies"], strict=True)}


def _open_output(path: str, stack: ExitStack) -> tuple[int, int]:
    """Return both ends of a container's output.

    The container's end is open for reading too. So a supervisor's death is no broken pipe: output waits
    there for the next one.
    """
    try:
        with suppress(FileExistsError):
            os.mkfifo(path, 0o600)
    except PermissionError:  # the file system has only plain files
        ours, theirs = os.pipe()
        os.set_blocking(ours, False)
        stack.callback(os.close, ours)
        return ours, theirs
    ours = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    stack.callback(os.close, ours)
    return ours, os.open(path, os.O_RDWR)


def _pidfd(pid: int, stack: ExitStack) -> int | None:
    try:
        handle = open_pidfd(pid)
    except OSError:
        return None
    stack.callback(os.close, handle)
    return handle


def _watch(child: Child, output: Pipes, log: Log, folder: str) -> int:
    """Copy output until the child has exited; end the rest of its process group; return its exit code."""
    with ExitStack() as stack:
        flags = os.WEXITED | os.WNOHANG | os.WNOWAIT
        _pump(output, log, _pidfd(child.pid, stack), lambda: bool(os.waitid(os.P_PID, child.pid, flags)))
    code = _as_shell(child.reap())
    _end_group(child.pid, output, log, folder, 0.0 if code == KILLED else REST_S)
    return code


def _end_group(group: int, output: Pipes, log: Log, folder: str, rest_s: float = REST_S) -> None:
    """Let the rest of a process group finish, or kill it. Its number is not reused while it has members.

    A shell dies of SIGTERM at once, while the program under it saves its work. That has the stop timeout.
    """
    deadline = time.monotonic() + rest_s
    marks = f"{folder}/{TERMINATED}", f"{folder}/../{TERMINATED}"  # a restart's directory is below the first

    def is_overdue() -> bool:
        return time.monotonic() >= deadline and not any(map(os.path.isfile, marks))

    while (members := members_of(group)) and not is_overdue():
        _pump(output, log, None, lambda: start_time(members[0]) is None or is_overdue())
    _kill_group(group, folder)  # even if none was seen: one may have forked, or lost its first thread
    if members and rest_s:
        left = f"{len(members)} process{'es' * (len(members) > 1)}"
        log.write(f"[synod] killed {left} still running {rest_s:g} s after the command exited\n".encode())


def _pump(output: Pipes, log: Log, handle: int | None, has_exited: Callable[[], bool]) -> None:
    """Copy output until a process has exited."""
    poll = select.poll()
    for pipe in output:
        poll.register(pipe, select.POLLIN)
    if handle is not None:
        poll.register(handle, select.POLLIN)
    while True:
        events = dict(poll.poll(POLL_MS if handle is None else None))
        if has_exited() if handle is None else handle in events:
            return
        for pipe, copy in output.items():
            if pipe in events and _copy(pipe, log, copy) == 0:
                poll.unregister(pipe)


def _copy(output: int, log: Log, copy: Copy | None) -> int | None:
    """Copy one piece of output; return its size, 0 at the end, None if there is none now."""
    try:
        data = os.read(output, READ_BYTES)
    except BlockingIOError:
        return None
    if data:
        log.write(data)
        if copy is not None:
            copy.write(data)
    return len(data)


def _orphans_code(process: dict[str, Any], handle: int | None) -> int | None:
    """Return the exit code of another's child: ``/proc`` has it until that is reaped, then its pidfd."""
    fields = stat_of(process["pid"])
    is_zombie = fields and fields[STATE] == b"Z" and int(fields[START_TIME]) == process["startTime"]
    # Of another user's process, the kernel shows 0 to all but root.
    if is_zombie and (int(fields[EXIT_STATUS]) or os.geteuid() == 0):
        status: int | None = int(fields[EXIT_STATUS])
    else:
        status = exit_status(handle) if handle is not None else None
    return None if status is None else _as_shell(os.waitstatus_to_exitcode(status))


def _as_shell(code: int) -> int:
    return code if code >= 0 else 128 - code


def _kill_group(leader: int, folder: str) -> None:
    try:
        os.killpg(leader, signal.SIGKILL)
    except ProcessLookupError:
        pass
    except OSError as error:  # a process that became another user's
        complain(folder, f"its process group was not killed: {error}")


def _finish(
    redo: RedoLog,
    folder: str,
    spec: dict[str, Any],
    process: dict[str, Any],
    code: int | None,
    output: Pipes,
    log: Log,
) -> None:
    """Kill what is left of a container, copy its last output, and record its end."""
    end: dict[str, Any] = {"exitCode": code, "startedAt": process["startedAt"], "used": process.get("used")}
    if code is None:
        end["reason"] = SUPERVISOR_KILLED
    elif (reason := after_oom_kill(code)) and killed_for_memory(spec):
        end["reason"] = reason
    remove_groups(spec)
    for pipe, copy in output.items():
        left = LEFT_BYTES_MAX
        while left > 0 and (copied := _copy(pipe, log, copy)):
            left -= copied
    write_end(redo, folder, {**end, "stoppedAt": time.time()}, log)


def _not_started(error: OSError | Refused) -> dict[str, Any]:
    why, code = (error, error.code) if isinstance(error, Refused) else (error.strerror, 126)
    reason = f"CannotStartContainerError: {why}"
    return {"exitCode": code, "reason": reason, "failedToStart": True, "stoppedAt": time.time()}


def write_end(redo: RedoLog, folder: str, end: dict[str, Any], log: Log | None = None) -> None:
    """Write down how it ended, however long the disk is full: an exit code is not lost for that."""
    path, text = f"{folder}/exit.json", json.dumps(end)
    while True:
        if log is not None:
            log.write(b"")  # the notice of lost output, if one is due
        try:
            put_text(path, text)
            redo.commit({path: text})
        except FileNotFoundError:
            return  # its directory was deleted: nobody will ask
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT) and _write_end_in_place(folder, end):
                return
            complain(folder, f"its exit status cannot be written yet: {error}")
            time.sleep(END_RETRY_S)
        else:
            return


def _write_end_in_place(folder: str, end: dict[str, Any]) -> bool:
    """Write ``exit.json`` into the block and inode of a file that is no longer needed; say if that worked.

    Until its end is recorded a task cannot be removed, and its files may be what fills the disk.
    """
    try:
        claim = read_json(f"{folder}/supervisor.json")
        donor = f"{folder}/spec.json" if claim is None else f"{folder}/supervisor.json"
        # Until the rename, the agent may read the file as what it was.
        identity = {name: claim.get(name) for name in ("pid", "startTime", "bootId")} if claim else {}
        with open(donor, "r+b") as file:
            file.write(json.dumps({**identity, **end}).encode())
            file.truncate()
            os.fsync(file.fileno())
        os.replace(donor, f"{folder}/exit.json")
        sync_by(os.fsync, folder)
    except OSError:  # a file system that copies on write
        return False
    return True


def killed_for_memory(spec: dict[str, Any]) -> bool:
    """Say whether the kernel killed a process of the container's group because its memory was used up."""
    events = spec.get("memoryEvents")
    if not events:
        return False
    try:
        lines = read_bytes(events).splitlines()
    except OSError:
        return False
    return any(line.startswith(b"oom_kill ") and int(line.split()[1]) for line in lines)


def remove_groups(spec: dict[str, Any]) -> None:
    """Remove the container's control groups, and its task's if no other is left.

    What is still in them is killed: it has left its process group.
    """
    deadline = time.monotonic() + GROUP_EMPTY_S_MAX
    for procs in spec.get("cgroups", ()):
        with suppress(OSError):  # or it could fork as fast as it is killed
            write_value(f"{os.path.dirname(procs)}/pids.max", b"0")
    for procs in spec.get("cgroups", ()):
        group = os.path.dirname(procs)
        while not _remove(group) and _kill_all(procs) and time.monotonic() < deadline:
            time.sleep(RETRY_S)
        if not _remove(os.path.dirname(group)) and _remove(group):  # its last process has just left
            _remove(os.path.dirname(group))


def _remove(group: str) -> bool:
    try:
        os.rmdir(group)
    except OSError:
        return False
    return True


def _kill_all(procs: str) -> bool:
    """Kill the processes of a control group; say whether there were any."""
    try:
        pids = read_bytes(procs).split()
    except OSError:
        return False
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(int(pid), signal.SIGKILL)
    return bool(pids)
