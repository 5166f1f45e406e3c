"""A process's own ``TMPDIR``: what it spills there counts against its claim, and goes with its task.

The variable names a short link. Programs put sockets there, and a socket's path has at most 107 bytes.
"""

from __future__ import annotations

from contextlib import suppress
from hashlib import sha256
from pathlib import Path

NAME = "tmp"
"""In a container's directory."""
LINKS = Path("/run/synod-tmp")


def link_to(directory: Path) -> str:
    """Return a short path of a directory, or its own where no link can be made."""
    link = _link(directory)
    try:
        LINKS.mkdir(exist_ok=True)
        LINKS.chmod(0o755)  # whatever the umask
        with suppress(FileExistsError):
            link.symlink_to(directory.absolute())
    except OSError:
        return str(directory)
    return str(link)


def remove_link(directory: Path) -> None:
    with suppress(OSError):
        _link(directory).unlink()


def _link(directory: Path) -> Path:
    return LINKS / sha256(bytes(directory.absolute())).hexdigest()[:16]
