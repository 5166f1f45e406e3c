"""Records when this process got SIGTERM, which may have been a machine shutdown (``agent.host.boots``)."""

from __future__ import annotations

import os
from contextlib import suppress

from agent.supervision.state import boot_id

SIGTERM_NOTE = "sigterm-"


def this_boot() -> str:
    """Return the boot id as systemd's ``%b`` has it."""
    return boot_id().replace("-", "")


def note_sigterm(folder: str, runtime: str) -> None:
    """``folder`` is the agent's. The first signal counts."""
    with suppress(OSError):
        path = f"{folder}/{SIGTERM_NOTE}{runtime}.{this_boot()}"
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
