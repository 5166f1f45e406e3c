"""Writes the notes by which an agent tells what stopped its tasks (``agent.host.boots``)."""

import os
from contextlib import suppress

from agent.supervision.state import boot_id

SIGTERM_NOTE = "sigterm-"
STOP_NOTE = "stopped-by-synod"


def this_boot() -> str:
    """Return the boot id as systemd's ``%b`` has it."""
    return boot_id().replace("-", "")


def note_sigterm(folder: str, runtime: str) -> None:
    """``folder`` is the agent's. The first signal counts."""
    with suppress(OSError):
        path = f"{folder}/{SIGTERM_NOTE}{runtime}.{this_boot()}"
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))


def note_stop(container_folder: str) -> bool:
    """Record durably that a container is about to be stopped without its agent; return whether it worked."""
    try:
        directory = os.open(container_folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            with suppress(FileExistsError):
                os.close(os.open(STOP_NOTE, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory))
            os.fsync(directory)
        finally:
            os.close(directory)
    except OSError:
        return False
    return True
