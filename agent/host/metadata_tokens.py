"""The token in a task's metadata URL.

Every user and container of the machine can reach the endpoint, and task ids show in ``/proc``. So a task's
URL also has a token, derived from a key that only the agent can read.
"""

import hmac
import os
from pathlib import Path
from typing import NamedTuple, Self

from agent.supervision.state import read_json, write_json

KEY_FILE = "metadata-key.json"


def token_of(key: str, task: str) -> str:
    return hmac.new(key.encode(), task.encode(), "sha256").hexdigest()[:32]


class MetadataKey(NamedTuple):
    key: str
    earlier: list[str]
    """Data of 1.1.0: the tasks that it started. Their containers have URLs without a token."""

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Return the key in an agent's directory, creating it if there is none. Raises ``OSError``."""
        stored = read_json(folder / KEY_FILE) or {}
        if set(stored) != set(cls._fields):
            stored = {"key": os.urandom(32).hex(), "earlier": [task.name for task in folder.glob("tasks/*")]}
            write_json(str(folder / KEY_FILE), stored, mode_max=0o600)
        return cls(**stored)

    def admits(self, task: str, token: str) -> bool:
        return task in self.earlier or hmac.compare_digest(token.encode(), token_of(self.key, task).encode())
