"""The container of ``synod run -i``, which starts only once its user is attached: so no output is lost.

Whoever attaches says so by a file in the container's directory. That may be the command itself, on the
agent's machine.
"""

from pathlib import Path

import trio

from agent.docker.failures import Failed
from journal.util.files import exists

MARK = "attached"
ATTACH_S_MAX = 60.0
POLL_S = 0.05


def claim(folder: Path) -> bool:
    """Let a container start. False if somebody else has done that."""
    try:
        folder.mkdir(exist_ok=True)
        (folder / MARK).touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


async def until_claimed(folder: Path) -> None:
    """Raises ``Failed`` if its user is gone."""
    with trio.move_on_after(ATTACH_S_MAX):
        while not exists(folder / MARK):  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return
    raise Failed(f"CannotStartContainerError: nobody attached to it within {ATTACH_S_MAX:g} s")
