"""The system call filter of a sandboxed process, as a classic BPF program.

Namespaces and an unprivileged user deny most. This denies what they leave open: the kernel's keyrings and
log, the interfaces that most kernel exploits begin with, and socket families such as vsock, which lead out of
a network namespace. It is a dozen comparisons, so it needs no libseccomp on the machine.
"""

import errno
import struct

_IO_URING = (425, 426, 427)
MACHINES = {
    # The audit architecture; socket; add_key, request_key, keyctl, syslog, bpf, perf_event_open, userfaultfd.
    "x86_64": (0xC000003E, 41, (248, 249, 250, 103, 321, 298, 323, *_IO_URING)),
    "aarch64": (0xC00000B7, 198, (217, 218, 219, 116, 280, 241, 282, *_IO_URING)),
}
_FAMILIES = (1, 2, 10, 16)
"""Unix, IPv4, IPv6 and netlink."""
_X32 = 0x40000000
"""Calls from this number on are those of another ABI."""
_LOAD, _IF_EQUAL, _IF_AT_LEAST, _RETURN = 0x20, 0x15, 0x35, 0x06
_NUMBER, _ARCHITECTURE, _FIRST_ARGUMENT = 0, 4, 16
_ALLOW, _DENY = 0x7FFF0000, 0x00050000 | errno.EPERM


def program(machine: str) -> bytes:
    """Return the filter for one of ``MACHINES``. Calls of any other architecture are denied."""
    architecture, socket, denied = MACHINES[machine]
    steps = [_step(_LOAD, _ARCHITECTURE), _unless(architecture, _DENY), _step(_LOAD, _NUMBER)]
    steps.append(_step(_IF_AT_LEAST, _X32, if_false=1) + _step(_RETURN, _DENY))
    steps += [_when(number, _DENY) for number in denied]
    steps += [_unless(socket, _ALLOW), _step(_LOAD, _FIRST_ARGUMENT)]
    steps += [_when(family, _ALLOW) for family in _FAMILIES]
    return b"".join([*steps, _step(_RETURN, _DENY)])


def _when(value: int, action: int) -> bytes:
    return _step(_IF_EQUAL, value, if_false=1) + _step(_RETURN, action)


def _unless(value: int, action: int) -> bytes:
    return _step(_IF_EQUAL, value, if_true=1) + _step(_RETURN, action)


def _step(code: int, value: int, *, if_true: int = 0, if_false: int = 0) -> bytes:
    """``if_true``, ``if_false``: how many steps a comparison skips."""
    return struct.pack("=HBBI", code, if_true, if_false, value)
