"""What an agent knows of itself and its tasks, as metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

from cluster.records import DesiredStatus, LastStatus
from journal.program.families import gauge, gauge_by

if TYPE_CHECKING:
    from prometheus_client import Metric

    from agent.control.loop import Agent


def metrics_of(agent: Agent) -> Iterator[Metric]:
    """Yield how the agent is, and what it runs."""
    presence = agent.presence
    yield gauge(
        "synod_agent_connected", "1 while the cluster takes the agent for alive.", presence.is_connected
    )
    cpu, memory_mib = presence.room
    yield gauge("synod_agent_cpu_units", "What the machine offers: 1024 a core.", cpu)
    yield gauge("synod_agent_memory_bytes", "What the machine offers.", memory_mib << 20)
    states = Counter({"pending": 0, "running": 0, "stopping": 0, "stopped": 0})
    states.update(_state(agent, task) for task in agent.local)
    yield gauge_by(
        "synod_agent_tasks", "Tasks on this machine; stopped ones while they are kept.", "state", states
    )


def _state(agent: Agent, task: str) -> str:
    reported = agent.reported.get(task)
    last = reported.record.last_status if reported else LastStatus.PENDING
    if last is LastStatus.STOPPED:
        return "stopped"
    if agent.local[task].task.desired_status is DesiredStatus.STOPPED:
        return "stopping"
    return "running" if last is LastStatus.RUNNING else "pending"
