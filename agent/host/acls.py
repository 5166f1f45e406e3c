"""POSIX access control lists, for permissions that one owner and one group cannot express."""

import errno
import os
import struct
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

_ATTRIBUTE, _VERSION = "system.posix_acl_access", 2
_OWNER, _USER, _GROUP, _MASK, _OTHERS = 1, 2, 4, 16, 32
_NOBODY = 0xFFFF_FFFF
"""The id of an entry that names no user."""


class Unsupported(OSError):
    """The file system has no access control lists."""


def close_except_to(directory: Path, users: Collection[int]) -> None:
    """Let only its group and ``users`` pass through a directory. Raises ``OSError``."""
    try:
        os.setxattr(directory, _ATTRIBUTE, _entries(users))
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        if users:
            why = "a task from before still uses it, and without ACLs it cannot be closed until that stops"
            raise Unsupported(error.errno, why, str(directory)) from None
        directory.chmod(0o710)


def has_users(directory: Path) -> bool:
    """Say whether ``close_except_to`` has let users into a directory."""
    with suppress(OSError):
        return _ATTRIBUTE in os.listxattr(directory)
    return False


def _entries(users: Collection[int]) -> bytes:
    """Return the list of mode 0710, and search permission for ``users``, as the kernel takes it."""
    entries = [
        (_OWNER, 0o7, _NOBODY),
        *((_USER, 0o1, user) for user in sorted(users)),
        (_GROUP, 0o1, _NOBODY),
        *([(_MASK, 0o1, _NOBODY)] if users else []),
        (_OTHERS, 0, _NOBODY),
    ]
    return struct.pack("<I", _VERSION) + b"".join(struct.pack("<HHI", *each) for each in entries)
