"""The parent of a worker and of all that its tests orphan: ``python reaper.py ARGUMENTS OF PYTHON``.

The kernel adds a process's CPU time to whoever collects it. So ``timing`` sees detached clusters too.
"""

import ctypes
import os
import signal
import sys

VARIABLE = "TESTS_REAPER_PID"
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36


def main():
    prctl = ctypes.CDLL(None).prctl
    prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    os.environ[VARIABLE] = str(os.getpid())
    if (worker := os.fork()) == 0:
        prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        pid, status = os.wait()
        if pid == worker:
            return os.waitstatus_to_exitcode(status)


if __name__ == "__main__":
    sys.exit(main())
