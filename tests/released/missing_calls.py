"""Supplies what the first two releases call and conda-forge's Python lacks. They import a copy of this."""

import ctypes
import os
import shutil
import signal

PIDFD_SEND_SIGNAL, PIDFD_OPEN = 424, 434
_libc, _spawn = ctypes.CDLL(None, use_errno=True), os.posix_spawn


def _call(*arguments):
    if (result := _libc.syscall(*map(ctypes.c_long, arguments))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _posix_spawn(path, arguments, environment, **options):
    try:
        return _spawn(path, arguments, environment, **options)
    except NotImplementedError:
        del options["setsid"]
        return _spawn(shutil.which("setsid"), ["setsid", path, *arguments[1:]], environment, **options)


if not hasattr(os, "pidfd_open"):
    os.pidfd_open = lambda pid, flags=0: _call(PIDFD_OPEN, pid, flags)
    signal.pidfd_send_signal = lambda pidfd, number: _call(PIDFD_SEND_SIGNAL, pidfd, number, 0, 0)
os.posix_spawn = _posix_spawn
