"""The supervisor of one container: a tiny process that outlives the agent.

Run as a script, ``python -I -S supervisor.py FOLDER``, and it imports the standard
library and ``agent.supervision`` only: it must start fast, stay small, and outlive upgrades.
It starts the container's process in a group of its own, copies its output into the log
file, passes signals on, and writes down how it ended. All of it lives in FOLDER:

==================  ===================================================================
``spec.json``       what to run (written by the agent before it starts a supervisor)
``lock``            held for as long as the supervisor lives
``supervisor.json`` a supervisor began: from now on no other one ever will
``process.json``    the container's process, by pid and start time; written before it
                    runs a single instruction of its own
``exit.json``       how it ended; written whole or not at all, and never again
==================  ===================================================================

Where the container has a network of its own, the supervisor is given that as an open file, and is in it, too:
as long as either lives, others of the task can join them there (``network_of``).

Its output goes to the file that ``spec.json`` names, ``log``; older pieces are ``log.1`` and so on. When it
came is in ``log.times``, ``log.1.times`` and so on (``Log.mark``). Output that the agent collects goes to
``spool.<place>`` instead (``Spool``).
Variables that must be in no file (secrets) are in its own environment, behind ``GIVEN``.

Called with ``--beside FOLDER COMMAND…`` it runs a command as if in the container: in its control
groups, with its user, limits, environment and working folder (health checks, ``synod exec``).

So a container starts once at most, whoever crashes when: a second supervisor finds the
lock or ``supervisor.json`` and goes; the process waits for a word from its supervisor
before it executes the command, so without ``process.json`` there is none.

SIGTERM to the supervisor is passed to the container's process group, SIGUSR1 becomes
SIGKILL. Only the supervisor, who is the parent, sends signals by pid: the pid cannot be
somebody else's as long as it has not been waited for.
"""

from __future__ import annotations

import fcntl
import json
import os
import select
import signal
import sys
import time
from typing import Any, NoReturn

if __name__ == "__main__":  # with -I -S, only the standard library is on the path
    sys.path.append(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))  # noqa: PTH100, PTH120

from agent.supervision.isolation import (
    CHILD_SIGNALS,
    CLONE_NEWNET,
    CLONE_NEWNS,
    GIVEN,
    MOUNT_FLAGS,
    MS_BIND,
    MS_RDONLY,
    MS_REC,
    MS_REMOUNT,
    MS_SLAVE,
    Refused,
    enter,
    execute,
    given_variables,
    join_network,
    network_of,
    protect,
    variables_of,
)
from agent.supervision.output import MARK_BYTES, MARK_MS, MARKS_BYTES_MIN, SPOOL, TIMES, Log, Spool, complain
from agent.supervision.state import boot_id, start_time, write_json

__all__ = [
    "CHILD_SIGNALS",
    "CLONE_NEWNET",
    "CLONE_NEWNS",
    "GIVEN",
    "MARKS_BYTES_MIN",
    "MARK_BYTES",
    "MARK_MS",
    "MOUNT_FLAGS",
    "MS_BIND",
    "MS_RDONLY",
    "MS_REC",
    "MS_REMOUNT",
    "MS_SLAVE",
    "NETWORK",
    "READY",
    "SPOOL",
    "TIMES",
    "Log",
    "Spool",
    "boot_id",
    "join_network",
    "network_of",
    "protect",
    "start_time",
    "write_json",
]

LOCK_TRIES = 40
LOCK_RETRY_S = 0.025
END_RETRY_S = 1.0
READ_BYTES = 65536
FAILED_BYTES_MAX = 1024
GROUP_EMPTY_S_MAX = 2.0
"""How long killed processes may take to leave a control group."""
KILLED = 128 + signal.SIGKILL
OUT_OF_MEMORY = "OutOfMemoryError: Container killed due to memory usage"
READY, NETWORK = 3, 4
"""Files that a supervisor is started with: whom to tell that it has got somewhere, and a network."""


def run_child(spec: dict[str, Any], go: int, output: int, failed: int) -> NoReturn:
    """Become the container's process: wait for a word, then execute. Runs in the forked child."""
    try:
        signal.set_wakeup_fd(-1)  # it is the supervisor's pipe
        os.setsid()
        if os.read(go, 1) != b"g":
            os._exit(125)  # the supervisor died before it wrote this process down
        devnull = os.open("/dev/null", os.O_RDONLY)
        os.dup2(devnull, 0)
        os.dup2(output, 1)
        os.dup2(output, 2)
        enter(spec)
        execute(spec["argv"], spec["env"])
    except Refused as refused:
        os.write(failed, f"{refused.code} {refused}".encode()[:FAILED_BYTES_MAX])
    except BaseException as error:
        os.write(failed, f"126 {error!r}".encode()[:FAILED_BYTES_MAX])
    finally:
        os._exit(125)


def beside(folder: str, argv: list[str]) -> NoReturn:
    """Run a command as if in the container, with this process's own input and output."""
    with open(f"{folder}/spec.json", encoding="utf-8") as file:  # noqa: PTH123
        spec = json.load(file)
    try:
        if spec.get("hasNetwork"):
            namespace = network_of(folder)
            if namespace is None:
                raise Refused("the container does not run", 126)
            join_network(namespace)
        enter(spec)
        own = {**spec["env"], **variables_of(folder)}
        execute(argv, {**own, **({"TERM": os.environ["TERM"]} if "TERM" in os.environ else {})})
    except Refused as refused:
        print(refused, file=sys.stderr)
        sys.exit(refused.code)


def supervise(folder: str, ready: int, network: int | None = None) -> None:
    """Start the container of a folder and stay until it has ended."""
    with open(f"{folder}/spec.json", encoding="utf-8") as file:  # noqa: PTH123
        spec = json.load(file)
    if os.path.exists(f"{folder}/supervisor.json"):  # noqa: PTH110
        return
    spec["env"].update(given_variables(os.environ.items()))
    if network is not None:
        try:
            join_network(network)
        except OSError as error:
            write_end(folder, not_started(f"CannotStartContainerError: network: {error.strerror}", 126))
            return
        os.close(network)
    # Signals are caught before anyone can know this pid.
    wake_out, wake_in = os.pipe()
    os.set_blocking(wake_in, False)
    os.set_blocking(wake_out, False)
    signal.set_wakeup_fd(wake_in, warn_on_full_buffer=False)
    for number in (signal.SIGTERM, signal.SIGUSR1, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    write_json(
        f"{folder}/supervisor.json",
        {"pid": os.getpid(), "startTime": start_time(os.getpid()), "bootId": boot_id()},
    )
    kind = Spool if spec["log"].endswith(f"/{SPOOL}") else Log
    log = kind(spec["log"], spec["logBytesMax"], spec["logFilesMax"])
    go_out, go_in = os.pipe()
    output, child_output = os.pipe()
    failed, child_failed = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(go_in)
        os.close(failed)
        run_child(spec, go_out, child_output, child_failed)
    os.close(go_out)
    os.close(child_output)
    os.close(child_failed)
    started_at = time.time()
    process = {"pid": child, "startTime": start_time(child), "bootId": boot_id(), "startedAt": started_at}
    try:
        write_json(f"{folder}/process.json", process)
    except OSError as error:
        os.close(go_in)  # without the word the child ends
        os.waitpid(child, 0)
        write_end(folder, not_started(f"CannotStartContainerError: {error.strerror}", 126))
        return
    os.write(go_in, b"g")
    os.close(go_in)
    refused = os.read(failed, FAILED_BYTES_MAX)  # ends at once when the command is executed
    if refused:
        os.waitpid(child, 0)
        exit_code, _, why = refused.decode("utf-8", "replace").partition(" ")
        write_end(folder, not_started(f"CannotStartContainerError: {why}", int(exit_code)))
        remove_groups(spec)
        return
    os.close(failed)
    try:
        os.write(ready, b"r")
    except BrokenPipeError:
        pass  # the agent that waited for it was killed: that is no reason to leave the container alone
    os.close(ready)

    code = pump(child, output, wake_out, log, spec)
    end: dict[str, Any] = {"exitCode": code, "startedAt": started_at, "stoppedAt": time.time()}
    if code == KILLED and killed_for_memory(spec):
        end["reason"] = OUT_OF_MEMORY
    remove_groups(spec)
    write_end(folder, end, log)


def not_started(reason: str, code: int) -> dict[str, Any]:
    return {"exitCode": code, "reason": reason, "failedToStart": True, "stoppedAt": time.time()}


def write_end(folder: str, end: dict[str, Any], log: Log | None = None) -> None:
    """Write down how it ended, however long the disk is full: an exit code is not lost for that."""
    while True:
        if log is not None:
            log.write(b"")  # the notice of lost output, if one is due
        try:
            write_json(f"{folder}/exit.json", end)
        except FileNotFoundError:
            return  # its directory was deleted: nobody will ask
        except OSError as error:
            complain(f"its exit status cannot be written yet: {error}")
            time.sleep(END_RETRY_S)
        else:
            return


def killed_for_memory(spec: dict[str, Any]) -> bool:
    """Say whether the kernel killed a process of the container's group because its memory was used up."""
    events = spec.get("memoryEvents")
    if not events:
        return False
    try:
        with open(events, encoding="ascii") as file:  # noqa: PTH123
            counts = dict(line.split() for line in file if len(line.split()) == 2)
    except OSError:
        return False
    return int(counts.get("oom_kill", 0)) > 0


def kill_groups(spec: dict[str, Any]) -> None:
    """Kill all that is left in the container's control groups: also what left its process group."""
    deadline = time.monotonic() + GROUP_EMPTY_S_MAX
    for procs in spec.get("cgroups", ()):
        while time.monotonic() < deadline:
            try:
                with open(procs, encoding="ascii") as file:  # noqa: PTH123
                    pids = file.read().split()
            except OSError:
                break
            if not pids:
                break
            for pid in pids:
                try:
                    os.kill(int(pid), signal.SIGKILL)
                except ProcessLookupError:
                    pass
            time.sleep(LOCK_RETRY_S)


def remove_groups(spec: dict[str, Any]) -> None:
    """Remove the container's control groups, and its task's where no other is left."""
    for procs in spec.get("cgroups", ()):
        group = os.path.dirname(procs)  # noqa: PTH120
        for folder in (group, os.path.dirname(group)):  # noqa: PTH120
            try:
                os.rmdir(folder)  # noqa: PTH106
            except OSError:
                break


def pump(child: int, output: int, wake: int, log: Log, spec: dict[str, Any]) -> int:
    """Copy output and pass signals on until the child has ended; return its exit code.

    Whatever of its process group and control groups is left then is killed, as with a container.
    """
    os.set_blocking(output, False)
    poll = select.poll()
    poll.register(wake, select.POLLIN)
    poll.register(output, select.POLLIN)
    is_open = True
    while True:
        events = dict(poll.poll())
        if output in events:
            is_open = _copy(output, log)
            if not is_open:
                poll.unregister(output)
        if wake in events:
            for number in os.read(wake, 4096):
                if number == signal.SIGTERM:
                    _signal_group(child, signal.SIGTERM)
                elif number == signal.SIGUSR1:
                    _signal_group(child, signal.SIGKILL)
            # WNOWAIT: until it is waited for, its pid, which is its group's, stays its own.
            if os.waitid(os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None:
                break
    _signal_group(child, signal.SIGKILL)
    _, status = os.waitpid(child, 0)
    kill_groups(spec)
    if is_open:
        while _copy(output, log, until_empty=True):
            pass
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


def _copy(output: int, log: Log, *, until_empty: bool = False) -> bool:
    """Copy one piece of output; False at its end (or, ``until_empty``, when there is none now)."""
    try:
        data = os.read(output, READ_BYTES)
    except BlockingIOError:
        return not until_empty
    if data:
        log.write(data)
    return bool(data)


def _signal_group(child: int, number: int) -> None:
    try:
        os.killpg(child, number)
    except ProcessLookupError:
        pass
    except OSError as error:  # a process that became another user's
        print(f"signal {number} was not sent: {error}", file=sys.stderr, flush=True)


def main(folder: str, network: int | None) -> None:
    lock = os.open(f"{folder}/lock", os.O_RDWR | os.O_CREAT, 0o644)
    for _ in range(LOCK_TRIES):
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            time.sleep(LOCK_RETRY_S)  # an agent looks at the lock for a moment; a supervisor stays
    else:
        return
    supervise(folder, READY, network)


if __name__ == "__main__":
    if sys.argv[1] == "--beside":
        beside(sys.argv[2], sys.argv[3:])
    if os.getsid(0) != os.getpid():  # not every build of Python can do this in posix_spawn
        os.setsid()
    given = (READY, NETWORK) if "--network" in sys.argv[2:] else (READY,)
    for inherited in given:
        os.set_inheritable(inherited, False)
    os.closerange(given[-1] + 1, os.sysconf("SC_OPEN_MAX"))
    main(sys.argv[1], NETWORK if NETWORK in given else None)
