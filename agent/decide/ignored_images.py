"""Decides whether an agent runs tasks with an image as plain processes on its machine. PURE.

It does only if it is asked to by name, or if its directory comes from a release in which that was the
default. ``--runtime process`` does not ask for it: that is also what a machine without Docker gets.
"""

from collections.abc import Sequence

from cluster.containers.runtimes import PROCESS

ASKED, KEPT = "asked", "kept"
UNSAFE = (
    "it ignores images and runs their commands on its own machine, as earlier releases did, even without"
    " protections such as disableNetworking; start it with --no-ignore-images (`synod up` has that option"
    " too), or install Docker and run `synod machine upgrade`"
)


def image_setting(option: bool | None, runtimes: Sequence[str], before: str) -> str:
    """Return why an agent ignores images, or "" if it does not. ``before``: the same, of its last start."""
    if option is False or runtimes[0] != PROCESS:
        return ""
    if before == KEPT:
        return KEPT
    return ASKED if option else ""
