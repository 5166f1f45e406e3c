"""Finds and stops the tasks under a local cluster's directory, which outlive their agents."""

import contextlib
import json
import os
import signal
from collections.abc import Iterable, Sequence
from pathlib import Path

from agent.supervision.boot_notes import note_stop
from journal.model.witness import is_same_history
from journal.util.files import exists
from synod.local.processes import Children, ProcessRef, wait_ended
lazy from agent.dns import handover
lazy from agent.docker.stopping import note_all, stop_all
lazy from agent.net import engine, port_guard, tunnel
lazy from agent.net.network import ENDED_S_MAX, clear

TERM_PATIENCE_S = 5.0
KILL_PATIENCE_S = 10.0


def instance_of(agent: Path) -> str | None:
    """Return the container instance of the agent with this folder; None if it has not made one yet."""
    facts = _facts(agent)
    return str(facts.get("containerInstance")) if facts else None


def has_registered(agent: Path, history: str) -> bool:
    """Say whether the agent with this folder has registered its instance in this history of the journal."""
    facts = _facts(agent)
    return bool(facts.get("registered")) and is_same_history(str(facts.get("history")), history)


def _facts(agent: Path) -> dict[str, object]:
    try:
        return dict(json.loads((agent / "agent.json").read_text()))
    except OSError, ValueError:
        return {}


def containers(agents: Iterable[Path]) -> list[ProcessRef]:
    """Return the first processes of the containers that run under these agents' folders."""
    return list(_recorded(agents, "process.json"))


def running_containers(agents: Iterable[Path]) -> list[Path]:
    """Return the directories of the containers that run under these agents' folders."""
    return list(_recorded(agents, "process.json").values())


def supervisors(agents: Iterable[Path]) -> list[ProcessRef]:
    """Return the supervisors that live under these agents' folders."""
    agents = list(agents)
    logs = (log.name.split(".") for agent in agents for log in sorted(agent.glob("redo/supervisor.*.*")))
    shared = [(ProcessRef.of(int(pid)), start) for _, pid, start, *_ in logs if pid.isdecimal()]
    alive = [ref for ref, start in shared if ref is not None and ref.started.endswith(f":{start}")]
    return [*alive, *_recorded(agents, "supervisor.json")]  # Data of 0.2.0: one for each container


def _recorded(agents: Iterable[Path], name: str) -> dict[ProcessRef, Path]:
    """Return the live processes that files of this name record, each with its container's directory."""
    folders = {}
    for agent in agents:
        base = "tasks/*/[!.]*"  # not .volumes or .job, which tasks write to
        for file in sorted([*agent.glob(f"{base}/{name}"), *agent.glob(f"{base}/restart.*/{name}")]):
            with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
                facts = json.loads(file.read_text())
                ref = ProcessRef(int(facts["pid"]), f"{facts['bootId']}:{facts['startTime']}")
                folders[ref] = agent.joinpath(*file.relative_to(agent).parts[:3])
    return {ref: folder for ref, folder in folders.items() if ref.alive}


def note_tasks(agents: Sequence[tuple[Path, str]]) -> None:
    """Note that all tasks of these stopped agents are about to be stopped. ``agents``: as for ``end_tasks``.

    Call it before anything that they use is stopped: a task that loses its input may exit with 0.
    """
    for container in running_containers(folder for folder, _socket in agents):
        note_stop(str(container))
    for folder, socket in agents:
        if socket and (instance := instance_of(folder)):
            note_all(Path(socket), instance, folder)


def end_tasks(agents: Sequence[tuple[Path, str]], children: Children, term_s: float) -> None:
    """Stop all tasks under these agents' folders; beside each the socket of its Docker engine, or nothing.

    Each stop is noted first, so that the next agent takes no exit code for a task's own result.
    """
    note_tasks(agents)
    folders = [folder for folder, _socket in agents]
    for sig, patience_s in ((signal.SIGTERM, term_s), (signal.SIGKILL, KILL_PATIENCE_S)):
        running = _recorded(folders, "process.json")
        # Without a note, as on a full disk, none must get to exit with 0.
        signals = {ref: sig if note_stop(str(own)) else signal.SIGKILL for ref, own in running.items()}
        for ref, chosen in signals.items():
            with contextlib.suppress(OSError):  # it has just exited
                os.killpg(ref.pid, chosen)
        # Supervisors record each exit, and then leave by themselves.
        wait_ended([*containers(folders), *supervisors(folders)], children, patience_s)
    for folder, socket in agents:
        instance = instance_of(folder)
        if socket and instance:
            stop_all(Path(socket), instance, term_s, folder)


def stop_tasks(agents: Iterable[tuple[Path, str]], children: Children) -> None:
    """As ``end_tasks``, and remove the tasks' networks and their resolver."""
    agents = list(agents)
    end_tasks(agents, children, TERM_PATIENCE_S)
    for folder, _socket in agents:
        with contextlib.suppress(OSError):  # it exits by itself once the directory is gone
            handover.dismiss(folder)
        instance = instance_of(folder)
        if instance and exists(folder / "network.json"):
            with contextlib.suppress(OSError):  # it is not root's, so nothing was made
                tunnel.remove(instance, folder)
                clear(instance, ENDED_S_MAX)
        if instance and exists(folder / "port-guard.json"):
            with contextlib.suppress(OSError):
                port_guard.clear(instance, folder)
        if instance and exists(folder / "docker-rules.json"):
            with contextlib.suppress(OSError):
                engine.clear(instance)
