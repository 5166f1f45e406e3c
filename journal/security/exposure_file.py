"""The file that records whether a data directory may serve the network without an identity."""

from contextlib import suppress
from pathlib import Path

from journal.util.files import exists, write_synced

EXPOSURE = "exposure"
"""The file's name. It holds one of the values below; see ``journal.program.exposure``."""
CLOSED, KEPT_OPEN, KEPT_SHARED = b"closed\n", b"kept open\n", b"kept open to local users\n"


def record_exposure(folder: Path, exposure: bytes = CLOSED) -> None:
    """Write a directory's ``EXPOSURE`` if it changed. On a full disk, a later start does."""
    file = folder / EXPOSURE
    with suppress(OSError):
        if not exists(file) or file.read_bytes() != exposure:
            write_synced(file, exposure, f"{EXPOSURE}.new")
