"""Process file descriptors, also on builds of Python without ``os.pidfd_open``, such as conda-forge's.

Those are compiled against old kernel headers; the kernel that they run on has the calls (Linux 5.3).
"""

import fcntl
import os
import signal
import sys
lazy import ctypes

_SEND_SIGNAL, _OPEN = 424, 434
"""System call numbers: the same on every architecture but Alpha and MIPS."""
_GET_INFO, _INFO_BYTES, _INFO_EXIT = 0xC040FF0B, 64, 8
"""PIDFD_GET_INFO, the first size of its structure, and the bit for the exit status."""


def open_pidfd(pid: int) -> int:
    """Return a descriptor that is immune to pid reuse, and becomes readable when the process exits.

    Raises ``ProcessLookupError``, or another ``OSError`` if the kernel or a seccomp filter refuses the call.
    """
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _call(_OPEN, pid, 0)


def send_signal(pidfd: int, number: int) -> None:
    """Signal the process behind ``pidfd``. Raises ``ProcessLookupError`` if it is gone."""
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(pidfd, number)
    else:
        _call(_SEND_SIGNAL, pidfd, number, 0, 0)


def exit_status(pidfd: int) -> int | None:
    """Return the wait status of a process that its parent has reaped; None before Linux 6.15."""
    try:
        info = fcntl.ioctl(pidfd, _GET_INFO, _INFO_EXIT.to_bytes(8, sys.byteorder).ljust(_INFO_BYTES, b"\0"))
    except OSError:
        return None
    is_known = int.from_bytes(info[:8], sys.byteorder) & _INFO_EXIT
    return int.from_bytes(info[-4:], sys.byteorder) if is_known else None


def _call(*arguments: int) -> int:
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
