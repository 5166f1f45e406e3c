"""The tasks that run under a local cluster's folder: they outlive their agents, and are stopped here."""

from __future__ import annotations

import contextlib
import json
import signal
from collections.abc import Iterable
from pathlib import Path

from synod.local.processes import Children, ProcessRef, wait_ended

TERM_PATIENCE_S = 5.0
KILL_PATIENCE_S = 10.0


def instance_of(agent: Path) -> str | None:
    """Return the container instance of the agent with this folder; None if it has not made one yet."""
    facts = _facts(agent)
    return str(facts.get("containerInstance")) if facts else None


def has_registered(agent: Path, history: str) -> bool:
    """Say whether the agent with this folder has registered its instance in this history of the journal."""
    facts = _facts(agent)
    return bool(facts.get("registered")) and facts.get("history") == history


def _facts(agent: Path) -> dict[str, object]:
    try:
        return dict(json.loads((agent / "agent.json").read_text()))
    except (OSError, ValueError):
        return {}


def supervisors(agents: Iterable[Path]) -> list[ProcessRef]:
    """Return the supervisors of the tasks that run under these agents' folders."""
    found = []
    for agent in agents:
        for file in sorted(agent.glob("tasks/*/**/supervisor.json")):
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
                facts = json.loads(file.read_text())
                found.append(ProcessRef(int(facts["pid"]), f"{facts['bootId']}:{facts['startTime']}"))
    return [ref for ref in found if ref.alive]


def stop_tasks(agents: Iterable[tuple[Path, str]], children: Children) -> None:
    """Stop all tasks under these agents' folders; beside each the socket of its Docker engine, or nothing."""
    agents = list(agents)
    # A supervisor passes SIGTERM on, and kills its task at SIGUSR1; killed itself, it could not.
    for sig, patience_s in ((signal.SIGTERM, TERM_PATIENCE_S), (signal.SIGUSR1, KILL_PATIENCE_S)):
        left = supervisors(folder for folder, _socket in agents)
        for ref in left:
            ref.signal(sig)
        wait_ended(left, children, patience_s)
    for folder, socket in agents:
        instance = instance_of(folder)
        if socket and instance:
            from agent.docker.runtime import stop_all

            stop_all(Path(socket), instance, TERM_PATIENCE_S)
        if instance and (folder / "network.json").exists():
            from agent.net.network import ENDED_S_MAX, clear

            with contextlib.suppress(OSError):  # it is not root's, so nothing was made
                clear(instance, ENDED_S_MAX)
