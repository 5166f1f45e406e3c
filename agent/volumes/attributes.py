"""Extended attributes, which include ACLs and file capabilities, as GNU tar's PAX records.

Only the standard library is used: see ``agent.volumes.tree``.
"""

import errno
import os
import re
from collections.abc import Mapping
from urllib.parse import quote, unquote

PREFIX = "SCHILY.xattr."
ACLS = ("system.posix_acl_access", "system.posix_acl_default")
_MACHINE_LABELS = (
    "security.selinux",
    "security.SMACK64",
    "security.apparmor",
    "security.ima",
    "security.evm",
)
"""Each machine's policy assigns its own. Another machine's could grant access, or deny it."""
_NOT_CARRIED = (*_MACHINE_LABELS, "trusted.SGI_")
"""The latter is how XFS stores ACLs, which it lists under their usual names too."""
_PORTABLE = ("user.", "trusted.", "security.", *ACLS)
_ESCAPED = re.compile("[%=\udc80-\udcff]")

Attributes = Mapping[str, bytes]


def read(path: str) -> Attributes:
    """Return the attributes of a file, or of a link itself. Raises ``OSError``."""
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}
    carried = sorted(name for name in names if not name.startswith(_NOT_CARRIED))
    return {name: os.getxattr(path, name, follow_symlinks=False) for name in carried}


def write(path: str, attributes: Attributes, shown: str) -> None:
    """Set attributes, after the file's owner and content: changing those removes its capabilities.

    Those of another kind of file system are left out, or a backup would need that kind for ever. A move's
    checksum still misses them. Raises ``OSError``, which names the file as ``shown``.
    """
    for name in sorted(attributes, key=lambda name: name in ACLS):  # an ACL may take away the right to write
        try:
            os.setxattr(path, name, attributes[name], follow_symlinks=False)
        except OSError as error:
            if error.errno == errno.ENOTSUP and not is_portable(name):
                continue
            needs = (
                "an agent that runs as root" if error.errno == errno.EPERM else "a file system that stores it"
            )
            raise OSError(
                f"cannot set the attribute {name!r} of {shown[:200]!r} ({error.strerror}): it needs {needs}"
            ) from None


def remove_acls(directory: str) -> None:
    """Remove the ACLs that a new directory has inherited, and would pass on to every file."""
    for name in read(directory).keys() & ACLS:
        os.removexattr(directory, name)


def is_portable(name: str) -> bool:
    """Say whether an attribute is not of one kind of file system, as ``system.nfs4_acl`` is."""
    return name.startswith(_PORTABLE)


def is_privileged(name: str) -> bool:
    """Say whether an attribute takes more than a file's owner to set, as a file capability does."""
    return not name.startswith("user.") and name not in ACLS


def to_records(attributes: Attributes) -> dict[str, str]:
    """Return PAX records. ``tarfile`` writes the surrogates as the bytes that they stand for."""

    def escaped(name: str) -> str:
        return _ESCAPED.sub(lambda match: quote(match[0], errors="surrogateescape"), name)

    return {
        PREFIX + escaped(name): value.decode("utf-8", "surrogateescape") for name, value in attributes.items()
    }


def from_records(records: Mapping[str, str]) -> Attributes:
    return {
        unquote(key.removeprefix(PREFIX), errors="surrogateescape"): value.encode("utf-8", "surrogateescape")
        for key, value in records.items()
        if key.startswith(PREFIX)
        if not unquote(key.removeprefix(PREFIX)).startswith(_NOT_CARRIED)
    }
