"""Whether the agents of a local cluster run tasks with an image as plain processes."""

import json
from pathlib import Path

from synod.local.state import State

KEPT = "kept"


def _setting(agent: Path) -> str:
    """Return ``Identity.ignores_images`` of the agent with this directory, without importing the agent."""
    try:
        facts = json.loads((agent / "agent.json").read_text())
        had_processes_first = facts.get("runtime", "process").startswith("process")
        return str(facts.get("ignoresImages", KEPT if had_processes_first else ""))
    except OSError, ValueError, AttributeError:
        return ""


def ignores_images(state: State, cluster: Path) -> bool:
    """Return what ``synod up`` was told, or else what the agents do: they may keep an old default."""
    if state.ignores_images is not None:
        return state.ignores_images
    return any(_setting(cluster / plan.name) for plan in state.agents)


def image_words(state: State, agent: Path) -> list[str]:
    """Return the option for the agent with this directory. New agents of an old cluster are like the rest."""
    if state.ignores_images is not None:
        return ["--ignore-images" if state.ignores_images else "--no-ignore-images"]
    is_old_cluster = any(_setting(agent.parent / plan.name) == KEPT for plan in state.agents)
    return ["--ignore-images"] if is_old_cluster and _setting(agent) != KEPT else []
