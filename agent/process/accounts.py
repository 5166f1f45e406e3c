"""The unprivileged users of a confined agent's processes.

Each task definition family has a user id of its own, which the machine does not list (``passwd``). One user
for all would let any task read the others' secrets from ``/proc``. The id is a hash of the family, so files
in volumes have the same owner in every revision and on every machine. ``users/<id>`` in the agent's directory
is a link that names the family which took the id first; a family whose hash collides takes the next free one.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

FIRST, COUNT = 0x7000_0000, 0x0FF0_0000
"""Above the ranges that useradd, subuid and systemd allocate, and below 2**31."""


def family_id(agent_folder: Path, family: str) -> int:
    """Return the user and group id of a family. Raises ``OSError``."""
    claims = agent_folder / "users"
    claims.mkdir(mode=0o700, exist_ok=True)
    offset = int.from_bytes(hashlib.sha256(family.encode()).digest()[:8])
    while True:
        number = FIRST + offset % COUNT
        claim = claims / str(number)
        with suppress(FileExistsError):
            claim.symlink_to(family)
        if claim.readlink().name == family:
            return number
        offset += 1


def recorded(agent_folder: Path) -> dict[int, str]:
    """Return the ids that this agent has given out, each with its family. Raises ``OSError``."""
    return {int(claim.name): claim.readlink().name for claim in agent_folder.glob("users/[0-9]*")}


def volume_group(agent_folder: Path, volume: str) -> int:
    """Return the group of the processes that mount a pinned volume. Raises ``OSError``."""
    return family_id(agent_folder, f"volume:{volume}")  # no family has a colon


def reserve(task_folder: Path, group: int) -> None:
    """Let only a family's processes into the directory of its task, which holds logs and variables."""
    os.chown(task_folder, -1, group)
    task_folder.chmod(0o710)
