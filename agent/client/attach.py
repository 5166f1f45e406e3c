"""Runs a command in a local or remote container, attached to this terminal's input and output."""

import os
import shlex
import signal
import subprocess
import uuid
from collections.abc import Sequence

import trio

from agent.client.places import Place
from agent.client.terminal import sit_at, wanted_here
from agent.serve.listener import AUDIT
from agent.sessions.beside import words_beside
from journal.security.audit import Audit
from journal.security.identity import Identity
from journal.security.policy import Caller
lazy from agent.client.sessions import at_agent
lazy from agent.docker.api import DockerApi
lazy from agent.sessions.in_docker import in_containers
lazy from cluster.state import InstanceView
lazy from journal.security.credentials import Credentials


async def run_at(
    credentials: Credentials,
    instance: InstanceView,
    task: str,
    container: str,
    command: Sequence[str],
    use_tty: bool,
) -> int:
    """Run a command in a container of another machine, by its agent; return its exit code.

    Raises ``CannotRun`` or ``AgentAway``.
    """
    wanted = wanted_here(task, container, tuple(command), has_terminal=use_tty)
    return await sit_at(at_agent(credentials, instance.record.logs, instance.id), wanted)


async def run_in(
    place: Place, who: Identity | None, container: str, command: Sequence[str], use_tty: bool
) -> int:
    """Run a command in a task's container, or beside its process; return its exit code.

    The agent is not asked, so its audit log is written from here. Raises ``CannotRun``.
    """
    audit, caller = Audit(place.folder / AUDIT), Caller(who, f"uid {os.getuid()}")
    about = {"session": uuid.uuid4().hex, "task": place.task, "container": container}
    audit.write("exec.begun", caller, **about, command=shlex.join(command), terminal=use_tty)
    how = "it failed"
    try:
        code = await _run_in(place, container, command, use_tty)
        how = f"exit code {code}"
        return code
    finally:
        audit.write("exec.ended", caller, **about, how=how)


async def _run_in(place: Place, container: str, command: Sequence[str], use_tty: bool) -> int:
    if command and not place.is_docker:
        return await _beside_process(place, container, command)

    async with DockerApi(place.socket) as api:
        wanted = wanted_here(place.task, container, tuple(command), has_terminal=use_tty)
        return await sit_at(in_containers(api, place.folder), wanted)


async def _beside_process(place: Place, container: str, command: Sequence[str]) -> int:
    """It inherits this process's own terminal, and is in its foreground: Ctrl-C is the command's."""
    words = words_beside(place.folder, place.task, container, command)
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)  # the command has its default again
    try:
        code = await trio.to_thread.run_sync(subprocess.call, words)
    finally:
        signal.signal(signal.SIGINT, before)
    return code if code >= 0 else 128 - code
