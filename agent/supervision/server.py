"""Takes an agent's requests, and gives each container a thread, so that none waits for another's disk.

A request is one packet: JSON with ``folder``, ``adopts`` and ``held`` (names), and open files: a pipe for the
response, then those that ``held`` names. The response is ``RUNS``, ``FULL``, or the pipe's end, after which
the container's folder says what became of it.
"""

import json
import os
import resource
import select
import signal
import socket
import sys
import threading
import time
import traceback
from _thread import start_new_thread
from contextlib import suppress
from typing import Any

from agent.supervision import container
from agent.supervision.boot_notes import note_sigterm
from agent.supervision.launch import Inherited, write_value
from agent.supervision.output import complain
from agent.supervision.redo import CHECKPOINT_S, RedoLog
from agent.supervision.state import identify, read_bytes

RUNS, FULL = b"r", b"f"
OWNER = "supervisor"
"""A supervisor's redo log is named ``supervisor.<pid>.<start time>``."""
CONTAINERS_MAX = 256
"""Of one supervisor; the agent starts another for more. Each thread makes ``fork`` slower."""
FILES_A_CONTAINER, FILES_RESERVED = 14, 16
REQUEST_BYTES_MAX, REQUEST_FILES_MAX = 32768, 3
STACK_BYTES = 512 * 1024
OOM_SCORE_ADJ = -900
IGNORED = signal.valid_signals() - {
    *(signal.SIGKILL, signal.SIGSTOP, signal.SIGCHLD, signal.SIGCONT, signal.SIGPIPE, signal.SIGXFSZ),
    *(signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGABRT, signal.SIGSYS),
}


class Server:
    def __init__(self, shared: container.Shared, containers_max: int) -> None:
        self._shared = shared
        self._containers_max = containers_max
        self._count = 0
        self._changed = threading.Condition()

    def run(self, agent: socket.socket) -> None:
        """Serve until the agent has gone and every container has ended."""
        start_new_thread(self._checkpoint, ())
        while True:
            try:
                data, files, _, _ = socket.recv_fds(agent, REQUEST_BYTES_MAX, REQUEST_FILES_MAX)
            except ConnectionError:
                break
            if not data:
                break
            for file in files:
                os.set_inheritable(file, False)
            self._begin(json.loads(data), files)
        with self._changed:
            self._changed.wait_for(lambda: not self._count)
        self._shared.redo.close()

    def _begin(self, request: dict[str, Any], files: list[int]) -> None:
        with self._changed:
            if self._count < self._containers_max:
                with suppress(RuntimeError):  # the machine allows no more threads
                    start_new_thread(self._supervise, (request, files))
                    self._count += 1
                    return
            else:
                _respond(files[0], FULL)
        for file in files:
            os.close(file)

    def _supervise(self, request: dict[str, Any], files: list[int]) -> None:
        folder = request["folder"]

        def answer() -> None:
            _respond(files[0], RUNS)
            os.close(files.pop(0))

        try:
            if request["adopts"]:
                container.adopt(self._shared, folder, answer)
            else:
                held = dict(zip(request["held"], files[1:], strict=True))
                container.start(self._shared, folder, held, lambda: _has_reader(files[0]), answer)
        except Exception:  # its lock is free again, so the agent sees it as after a supervisor's death
            complain(folder, traceback.format_exc())
        finally:
            for file in files:
                os.close(file)
            with self._changed:
                self._count -= 1
                self._changed.notify()

    def _checkpoint(self) -> None:
        while True:
            time.sleep(CHECKPOINT_S)
            with suppress(OSError):  # the log stays until the next one
                self._shared.redo.retire(self._shared.redo.seal())


def _has_reader(pipe: int) -> bool:
    poll = select.poll()
    poll.register(pipe, select.POLLERR)
    return not poll.poll(0)


def _respond(pipe: int, response: bytes) -> None:
    with suppress(BrokenPipeError):  # the agent was killed: that is no reason to leave the container alone
        os.write(pipe, response)


def serve(root: str) -> None:
    """Be the supervisor of the agent's directory ``root``."""
    if os.getsid(0) != os.getpid():  # not every build of Python can do this in posix_spawn
        os.setsid()
    for number in IGNORED:
        signal.signal(number, lambda *_: None)  # unlike SIG_IGN, a handler is not passed on to programs
    signal.signal(signal.SIGTERM, lambda *_: note_sigterm(root, "process"))
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for name in os.listdir("/proc/self/fd"):
        if int(name) > sys.stderr.fileno():
            with suppress(OSError):  # the listing's own
                os.close(int(name))
    os.chdir("/")
    threading.stack_size(STACK_BYTES)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    files_max = max(soft, min(hard, CONTAINERS_MAX * FILES_A_CONTAINER + FILES_RESERVED))
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, hard))
    inherited = Inherited((soft, hard) if files_max != soft else None, _avoid_oom_killer())
    identity = identify(os.getpid())
    redo = RedoLog(root, f"{OWNER}.{identity['pid']}.{identity['startTime']}")
    containers_max = min(max((files_max - FILES_RESERVED) // FILES_A_CONTAINER, 1), CONTAINERS_MAX)
    with socket.socket(fileno=0) as agent:
        Server(container.Shared(identity, redo, inherited), containers_max).run(agent)


def _avoid_oom_killer() -> int:
    """Have the kernel kill any task before their supervisor; return the former setting."""
    before = 0
    with suppress(OSError):  # only root may
        before = int(read_bytes("/proc/self/oom_score_adj"))
        if before > OOM_SCORE_ADJ:
            write_value("/proc/self/oom_score_adj", b"%d" % OOM_SCORE_ADJ)
    return before
