"""A process's own ``TMPDIR``: what it spills there counts against its claim, and goes with its task.

The variable names a short link. Programs put sockets there, and a socket's path has at most 107 bytes.
"""

import os
import stat
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

NAME = "tmp"
"""In a container's directory."""
IN_CONTAINER = "/tmp"
"""For a job's task that has a file system of its own."""
LINKS = Path("/run/synod-tmp")


def links() -> Path:
    """Return the directory of this user's links."""
    return Path(f"/var/tmp/synod-{user}") if (user := os.geteuid()) else LINKS


def is_own(directory: Path) -> bool:
    """Create the directory of the links; say whether no other user can change it. Raises ``OSError``."""
    with suppress(FileExistsError):
        directory.mkdir()
        directory.chmod(0o755)  # whatever the umask
    facts = directory.lstat()
    return stat.S_ISDIR(facts.st_mode) and facts.st_uid == os.geteuid() and not facts.st_mode & 0o022


def link_to(directory: Path) -> str:
    """Return a short path of a directory, or its own where no link can be made."""
    link = _link(directory)
    with suppress(OSError):
        if is_own(link.parent):
            with suppress(FileExistsError):
                link.symlink_to(directory.absolute())
            return str(link)
    return str(directory.absolute())


def remove_link(directory: Path) -> None:
    with suppress(OSError):
        _link(directory).unlink()


def _link(directory: Path) -> Path:
    return links() / sha256(bytes(directory.absolute())).hexdigest()[:16]
