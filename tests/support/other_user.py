"""Sockets of another user, opened without a second process. Needs root."""

import ctypes
import socket

NOBODY = 65_534
_LIBC = ctypes.CDLL(None)


def socket_of(uid: int, family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM) -> socket.socket:
    """Return a new socket of a user: it belongs to the file system uid of the thread that creates it."""
    before = _LIBC.setfsuid(uid)
    try:
        return socket.socket(family, kind)
    finally:
        _LIBC.setfsuid(before)
