"""Limits and user of a sandboxed task, common to both runtimes. PURE."""

import hashlib

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from cluster.containers.sandbox import refusal
from cluster.records import Sandbox

FIRST_USER, USERS = 0x6FC0_0000, 0x0040_0000
"""Below the ids of ``agent.process.accounts``."""


def checked_limits(local: LocalTask) -> Sandbox:
    """Return a sandboxed task's limits. Raises ``Unfit``: not every definition went through ``sandboxed``."""
    assert local.definition.sandbox is not None
    if why := refusal(local.definition, local.task.overrides):
        raise Unfit(why)
    return local.definition.sandbox


def user_of(task: str) -> int:
    """Return the user and group id of a sandbox.

    Two tasks get the same one by a chance of one in four million. They would share the kernel's limits per
    user, and nothing else: namespaces keep them apart.
    """
    return FIRST_USER + int.from_bytes(hashlib.sha256(task.encode()).digest()[:8]) % USERS
