"""Keeps a process's dynamic ports on loopback, where the agent cannot have a firewall.

A process chooses its own address, usually all. So a seccomp filter holds each of its ``bind`` calls until a
thread of the supervisor has tied the socket to the device ``lo``. That needs no privileges, and Linux 5.8.

This protects a careless server from the network. It does not hold a process that wants to get out.
"""

import ctypes
import errno
import fcntl
import os
import re
import select
import socket
import struct
import sys
from collections.abc import Collection
from contextlib import ExitStack, suppress

from agent.supervision.isolation import Refused, forbid_new_privileges
from agent.supervision.state import call_libc, read_bytes
from journal.program.pidfd import open_pidfd

_MACHINES = {"x86_64": (0xC000003E, 49, 317), "aarch64": (0xC00000B7, 200, 277)}
"""The audit architecture, and the numbers of ``bind`` and ``seccomp``."""
_PIDFD_GETFD = 438
_SET_MODE_FILTER, _NEW_LISTENER = 1, 8
_LOAD, _IF_EQUAL, _RETURN, _NOTIFY, _ALLOW = 0x20, 0x15, 0x06, 0x7FC00000, 0x7FFF0000
_RECEIVE, _SEND, _IS_PENDING, _CONTINUE = 0xC0502100, 0xC0182101, 0x40082102, 1
_NOTICE = struct.Struct("=QI20xQQQ24x")
"""``seccomp_notif``: its id, the thread, and the arguments of ``bind``."""
_ADDRESSES: dict[int, tuple[int, bytes]] = {
    socket.AF_INET: (4, socket.inet_pton(socket.AF_INET, "127.0.0.1")),
    socket.AF_INET6: (8, socket.inet_pton(socket.AF_INET6, "::ffff:127.0.0.1")),
}
"""By family: where a ``sockaddr`` has its address, and the one at which balancers expect a task."""
_SOCKADDR_BYTES = 24
_IPV6_LOOPBACK = socket.inet_pton(socket.AF_INET6, "::1")
_THREAD_GROUP = re.compile(rb"^Tgid:\s*(\d+)", re.MULTILINE)
_REFUSAL = (
    "[synod] bind was refused: the agent has no firewall, and cannot inspect this process to keep its dynamic"
    " ports on loopback ({}). Name a hostPort, or run the agent as root with nftables\n"
)
"""Without a process's memory, nothing tells a dynamic port from another address."""


def hold_binds(supervisor: int) -> None:
    """Install the filter in this process, and send its listener over a socket. Raises ``Refused``."""
    try:
        if (machine := _MACHINES.get(os.uname().machine)) is None:
            raise OSError(errno.ENOSYS, "this processor is not supported")
        architecture, bind, seccomp = machine
        steps = (
            (_LOAD, 0, 0, 4),
            (_IF_EQUAL, 0, 3, architecture),
            (_LOAD, 0, 0, 0),
            (_IF_EQUAL, 0, 1, bind),
            (_RETURN, 0, 0, _NOTIFY),
            (_RETURN, 0, 0, _ALLOW),
        )
        code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *step) for step in steps))
        program = struct.pack("HP", len(steps), ctypes.addressof(code))
        forbid_new_privileges()
        listener = call_libc("syscall", seccomp, _SET_MODE_FILTER, _NEW_LISTENER, program)
        with socket.socket(fileno=os.dup(supervisor)) as channel:
            socket.send_fds(channel, [b"."], [listener])
        os.close(listener)
    except OSError as error:
        why = f"its dynamic ports cannot be kept on loopback (seccomp: {error.strerror}): name a hostPort"
        raise Refused(why, 126) from None


def receive_listener(child: int) -> int | None:
    """Return what ``hold_binds`` has sent. None: the child has sent something else, which is left there."""
    with socket.socket(fileno=os.dup(child)) as channel:
        if channel.recv(1, socket.MSG_PEEK) != b".":
            return None
        return next(iter(socket.recv_fds(channel, 1, 1, socket.MSG_CMSG_CLOEXEC)[1]), None)


def serve(listener: int, ports: Collection[int], stderr: int) -> None:
    """Decide each ``bind`` until no process has the filter; then close both descriptors.

    ``stderr`` is the container's. The first refusal is explained there, as the caller sees only EACCES.
    """
    poll, is_explained = select.poll(), False
    poll.register(listener, select.POLLIN)
    while poll.poll()[0][1] & select.POLLIN:
        with suppress(OSError):  # the caller was killed
            notice = bytearray(_NOTICE.size)
            fcntl.ioctl(listener, _RECEIVE, notice)
            error, flags = 0, _CONTINUE
            try:
                _restrict(listener, notice, ports)
            except OSError as failure:
                if not is_explained:
                    is_explained = True
                    with suppress(OSError):
                        os.write(stderr, _REFUSAL.format(failure.strerror).encode())
                error, flags = -errno.EACCES, 0
            fcntl.ioctl(listener, _SEND, notice[:8] + struct.pack("=qiI", 0, error, flags))
    os.close(listener)
    os.close(stderr)


def _restrict(listener: int, notice: bytearray, ports: Collection[int]) -> None:
    """Change a waiting ``bind`` to one of ``ports``, so that only loopback reaches it. Raises ``OSError``."""
    _, thread, number, pointer, length = _NOTICE.unpack(notice)
    with ExitStack() as stack:
        memory = os.open(f"/proc/{thread}/mem", os.O_RDWR)
        stack.callback(os.close, memory)
        fcntl.ioctl(listener, _IS_PENDING, notice[:8])  # so the thread's id was not reused
        sockaddr = os.pread(memory, min(length, _SOCKADDR_BYTES), min(pointer, sys.maxsize))
        family, port = int.from_bytes(sockaddr[:2], sys.byteorder), int.from_bytes(sockaddr[2:4], "big")
        if family not in _ADDRESSES or port not in ports:
            return
        offset, loopback = _ADDRESSES[family]
        if sockaddr[offset : offset + len(loopback)] in (loopback, _IPV6_LOOPBACK):
            return
        try:
            _tie_to_loopback(thread, number)
        except OSError:  # Docker's own filter forbids that, so a container's processes get another address
            os.pwrite(memory, loopback, pointer + offset)


def _tie_to_loopback(thread: int, number: int) -> None:
    """``number``: the thread's descriptor of a socket. Raises ``OSError``."""
    group = _THREAD_GROUP.search(read_bytes(f"/proc/{thread}/status"))
    process = open_pidfd(int(group[1]) if group else thread)
    try:
        own = call_libc("syscall", _PIDFD_GETFD, process, number, 0)
    finally:
        os.close(process)
    try:  # a socket object might change the blocking mode, which the two descriptors share
        call_libc("setsockopt", own, socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo", 3)
    finally:
        os.close(own)
