"""The agent's side of a fetch. It never opens a URI itself: ``agent.mesos.fetcher`` does, as the task.

They share three files in ``tasks/<task>/.mesos/fetch/``:

==========  =========================================================================
``order``   the downloads and the limits, as JSON
``alive``   a named pipe that the agent holds open; the fetcher exits when it closes
``result``  the URI that is being fetched, without credentials; then why that failed
==========  =========================================================================

Nothing records a finished fetch. A task that has not started gets a new sandbox, and is fetched again.
"""

import json
import os
import subprocess
import sys
import uuid
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any

import trio

from agent.decide.model import LocalTask
from agent.host import trees
from agent.mesos.sandbox import home_of, sandbox_of
from agent.supervision.container import KILLED
from journal.util.files import exists

BYTES_MAX = 16 << 30
FILES_MAX = 500_000
"""Of all that is fetched and unpacked for one task."""
TIME_S_MAX = 1800.0
FILES = ORDER, ALIVE, RESULT = "order", "alive", "result"
RESULT_BYTES_MAX = 600


class NotFetched(Exception):
    """The text is the container's reason."""

    def __init__(self, what: str, why: str) -> None:
        super().__init__(f"ResourceInitializationError: failed to fetch {what}: {why}")


def has_downloads(local: LocalTask) -> bool:
    return local.definition.mesos_sandbox is not None and bool(local.definition.mesos_sandbox.downloads)


def script(name: str) -> list[str]:
    """Return the command that runs a module of this package, which the agent need not import."""
    return [sys.executable, "-I", "-S", "-X", "utf8", str(Path(__file__).with_name(f"{name}.py"))]


async def discard_earlier(task_folder: Path) -> None:
    """Delete the sandbox of a task that has not started. Raises ``OSError``."""
    if exists(home := home_of(task_folder)):
        aside = home.rename(f"{home}-{uuid.uuid4().hex}")  # its fetcher may still be exiting
        await trio.to_thread.run_sync(trees.remove, aside, abandon_on_cancel=True)


async def fetch(
    local: LocalTask, task_folder: Path, run: Callable[[Path], Awaitable[int]], **more: Any
) -> None:
    """Fill a new sandbox. ``run`` runs the fetcher on a directory, and returns its exit code, as a shell.

    Raises ``NotFetched`` and ``OSError``.
    """
    assert local.definition.mesos_sandbox is not None
    downloads = [
        {"uri": it.uri, "extract": it.extract, "executable": it.executable, "outputFile": it.output_file}
        for it in local.definition.mesos_sandbox.downloads
    ]
    directory = home_of(task_folder) / "fetch"
    directory.mkdir(0o700)
    order = {"downloads": downloads, "bytesMax": BYTES_MAX, "filesMax": FILES_MAX, **more}
    (directory / ORDER).write_text(json.dumps(order))
    (directory / RESULT).touch()
    os.mkfifo(directory / ALIVE)
    for name in FILES:  # a container gets each by a mount, and may be of any user
        (directory / name).chmod(0o666 if name == RESULT else 0o644)
    alive, code = os.open(directory / ALIVE, os.O_RDWR), None
    try:
        with trio.move_on_after(TIME_S_MAX):
            code = await run(directory)
    finally:
        os.close(alive)
    if code == 0:
        return
    with (directory / RESULT).open("rb") as file:
        uri, _, why = file.read(RESULT_BYTES_MAX).decode(errors="replace").partition("\n")
    if code is None:
        why = f"over the limit of {TIME_S_MAX:g} s for a task's files"
    elif code == KILLED:
        why = "the fetcher was killed, probably at the task's memory limit"
    raise NotFetched(uri or "the task's files", why or f"the fetcher exited with code {code}")


async def as_process(
    local: LocalTask, task_folder: Path, spec: Mapping[str, Any], network: int | None
) -> None:
    """Fetch with all that ``spec`` gives a process. ``network``: the task's own, an open file."""

    async def kill(process: trio.Process) -> None:
        process.kill()
        await trio.lowlevel.checkpoint()

    async def run(directory: Path) -> int:
        done = await trio.run_process(
            [*script("fetcher"), str(directory)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={},  # it can copy its own /proc/self/environ into the sandbox
            pass_fds=() if network is None else (network,),
            start_new_session=True,
            deliver_cancel=kill,
            check=False,
        )
        return done.returncode if done.returncode >= 0 else 128 - done.returncode

    in_sandbox = {**spec, "cwd": str(sandbox_of(task_folder)), "isOwnCwd": True}
    await fetch(local, task_folder, run, spec=in_sandbox, network=network)
